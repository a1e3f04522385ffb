// Enqueue a dibs job on PostgreSQL with nothing but lib/pq, wait for it, and print its result as JSON.
//
//	DATABASE_URL='postgresql://localhost/shop?sslmode=disable' ./run_job tasks.greet '{"name": "Ada"}'
//
// Unlike psql, lib/pq requires TLS unless the URL has sslmode=disable.
package main

import (
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/lib/pq"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) < 2 {
		log.Fatal("usage: run_job TASK [JSON-OBJECT]")
	}
	task, arguments := os.Args[1], "{}"
	if len(os.Args) > 2 {
		arguments = os.Args[2]
	}

	connector, err := pq.NewConnector(os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	// dibs warns of a task that no worker has registered.
	db := sql.OpenDB(pq.ConnectorWithNoticeHandler(connector, func(notice *pq.Error) { log.Print(notice.Message) }))
	defer db.Close()

	var id string
	if err := db.QueryRow("SELECT dibs.dibs_enqueue($1, $2)", task, arguments).Scan(&id); err != nil {
		log.Fatal(err)
	}
	result, err := waitForResult(db, id)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(result)
}

// waitForResult polls outside a transaction: a worker sees the job only after the commit.
func waitForResult(db *sql.DB, id string) (string, error) {
	const query = "SELECT status, result, concat_ws(': ', status, reason, error) FROM dibs.dibs_job($1)"
	for {
		var status, failure string
		var result sql.NullString
		err := db.QueryRow(query, id).Scan(&status, &result, &failure)
		switch {
		case errors.Is(err, sql.ErrNoRows):
			return "", fmt.Errorf("job %s is unknown", id)
		case err != nil:
			return "", err
		case status == "done":
			return result.String, nil
		case status != "unfinished":
			return "", fmt.Errorf("job %s is %s", id, failure)
		}
		time.Sleep(200 * time.Millisecond)
	}
}
