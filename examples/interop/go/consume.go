// Take raw messages from task_queue with amqp091-go alone, one at a time. Each dot takes a second.
//
//	./consume [--quorum]
package main

import (
	"errors"
	"flag"
	"fmt"
	"time"
)

var isQuorum = flag.Bool("quorum", false, "declare the queue with x-queue-type=quorum")

func main() {
	flag.Parse()
	run(consume)
}

func consume(s session) error {
	const prefetch, autoAck = 1, false
	if err := s.Qos(prefetch, 0, false); err != nil {
		return err
	}
	if err := s.declare(*isQuorum); err != nil {
		return err
	}
	deliveries, err := s.Consume(plainQueue, "", autoAck, false, false, false, nil)
	if err != nil {
		return err
	}
	fmt.Println("consuming", plainQueue)
	for delivery := range deliveries {
		process(string(delivery.Body))
		if err := delivery.Ack(false); err != nil {
			return err
		}
	}
	return errors.New("the server ended the subscription")
}

func process(text string) {
	fmt.Println("started", text)
	for _, character := range text {
		if character == '.' {
			time.Sleep(time.Second)
		}
	}
	fmt.Println("finished", text)
}
