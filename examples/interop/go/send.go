// Publish one raw message to task_queue with amqp091-go alone.
//
//	./send [--quorum] Pune........
package main

import (
	"flag"
	"strings"

	"github.com/rabbitmq/amqp091-go"
)

func main() {
	isQuorum := flag.Bool("quorum", false, "declare the queue with x-queue-type=quorum")
	flag.Parse()
	text := strings.Join(flag.Args(), " ")
	run(func(s session) error {
		if err := s.declare(*isQuorum); err != nil {
			return err
		}
		return s.store(plainQueue, amqp091.Publishing{ContentType: "text/plain", Body: []byte(text)})
	})
}
