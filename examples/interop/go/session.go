// The connection code that the three programs share. Build it with one of them: go build send.go session.go
package main

import (
	"context"
	"fmt"
	"os"

	"github.com/rabbitmq/amqp091-go"
)

const plainQueue = "task_queue"

// A session is one channel to the server that AMQP_URL names.
type session struct{ *amqp091.Channel }

// run gives a session to the program, and exits with 1 if anything fails.
func run(program func(session) error) {
	if err := withSession(program); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func withSession(program func(session) error) error {
	address, isSet := os.LookupEnv("AMQP_URL")
	if !isSet {
		address = "amqp://localhost"
	}
	server, err := amqp091.Dial(address)
	if err != nil {
		return err
	}
	defer server.Close()
	channel, err := server.Channel()
	if err != nil {
		return err
	}
	return program(session{channel})
}

// declare creates the durable queue of raw messages, unless it exists.
func (s session) declare(isQuorum bool) error {
	form := amqp091.Table{}
	if isQuorum {
		form["x-queue-type"] = "quorum"
	}
	_, err := s.QueueDeclare(plainQueue, true, false, false, false, form)
	return err
}

// store publishes the session's only message, persistent and mandatory, and waits for the confirm.
func (s session) store(queue string, message amqp091.Publishing) error {
	if err := s.Confirm(false); err != nil {
		return err
	}
	returned := s.NotifyReturn(make(chan amqp091.Return, 1))
	confirmed := s.NotifyPublish(make(chan amqp091.Confirmation, 1))
	message.DeliveryMode = amqp091.Persistent
	if err := s.PublishWithContext(context.Background(), "", queue, true, false, message); err != nil {
		return err
	}
	if !(<-confirmed).Ack {
		return fmt.Errorf("the server refused the message for %s", queue)
	}
	if len(returned) > 0 { // an unroutable message comes back before its confirm
		return fmt.Errorf("there is no queue %s", queue)
	}
	return nil
}
