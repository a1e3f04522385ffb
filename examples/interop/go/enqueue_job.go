// Enqueue a dibs job with nothing but amqp091-go.
//
//	./enqueue_job default tasks.resize '"a.png"' 200
//
// The arguments are the queue, the task's name and the task's arguments as JSON. The queue is there once a dibs
// worker or producer has used it.
package main

import (
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"os"

	"github.com/rabbitmq/amqp091-go"
)

func main() {
	queue, task := os.Args[1], os.Args[2]
	args := []json.RawMessage{}
	for _, arg := range os.Args[3:] {
		args = append(args, json.RawMessage(arg))
	}
	run(func(s session) error {
		body, err := json.Marshal(map[string]any{"args": args, "kwargs": map[string]any{}})
		if err != nil {
			return err
		}
		id := make([]byte, 16)
		if _, err := rand.Read(id); err != nil {
			return err
		}
		return s.store(queue, amqp091.Publishing{
			Type:        task,
			MessageId:   hex.EncodeToString(id),
			ContentType: "application/json",
			Body:        body,
		})
	})
}
