// Package client is the Go client of leasemq, a message broker whose consumers take messages under leases: a consumer
// holds a message for a limited time. If it does not ack the message by then, another one gets it.
//
// # Connect
//
// A broker is started with "leasemq broker --data DIR" and listens at 127.0.0.1:7650. One Client for each process is
// enough; it connects again by itself until Close.
//
//	c, err := client.Dial(ctx, "127.0.0.1:7650", client.Options{})
//	if err != nil {
//		return err
//	}
//	defer c.Close()
//
// A broker that has users wants a log-in: Options.Login, or LEASEMQ_USER and LEASEMQ_PASSWORD_FILE in the environment.
//
// # Send
//
//	p := c.Producer(client.ProducerOptions{Create: true}) // Create: make a missing topic
//	sent, err := p.Send(ctx, &client.Message{Topic: "orders", Key: "4711", Body: body})
//
// With a nil error the message is on the broker's disk. ErrOutcomeUnknown says that it may be stored or not.
// Producer.SendBatch and Producer.SendAsync are many times faster than one Send after the other. Message.Delay has a
// message delivered later.
//
// A topic has 8 queues unless it was made with another number, and order is kept within a queue: single messages come
// out of order. Those with the same Message.Key go to one queue. If all are to come in the order in which they were
// sent, make the topic with one queue (Client.CreateTopic).
//
// # Work
//
// A Consumer calls a function for each message, renews the lease while it works, and acks the message when it returns
// nil:
//
//	worker := c.Consumer("billing", "orders", client.ConsumerOptions{Workers: 8, Create: true, Profile: "jobs"})
//	err = worker.Run(ctx, func(ctx context.Context, d *client.Delivery) error {
//		body, err := d.Body()
//		if err != nil {
//			return err
//		}
//		return charge(ctx, body) // ctx ends when somebody else may get the message
//	})
//
// Consumers of one group ("billing") share the messages of the topic, and each group gets all of them. What the
// function returns says what becomes of the message:
//
//	nil                       done: the group never gets it again
//	ErrPostpone(time.Minute)  it comes again after that time; no failure is counted
//	ErrDuplicate              done, and counted as work that was found done already
//	ErrReject("why")          a dead letter: the group keeps it, and nobody gets it until somebody retries it
//	any other error, a panic  it comes again, after a wait that grows with each failure; the failure is logged
//
// With the profile "jobs" a message is a dead letter, too, when 25 attempts have failed, which takes 18 hours.
//
// A message can come twice, for instance when a worker dies after its work and before its ack. Delivery.ID stays the
// same then: keep it with the result, and look for it before the work. Delivery.Token grows with each delivery of a
// message: a store that keeps the highest one beside the result can refuse the writes of a worker that was too late.
//
// Consumer.RunAssigned calls the same function for groups whose queues belong to one consumer at a time: the messages
// of each queue one after the other, in their order.
//
// Session, with Pop and Ack, is for programs that schedule their work by themselves.
//
// # Look and administer
//
// Client.Backlog tells what each group has still to do, for a dashboard or to start more workers, and
// Client.MeasureGroup how long its work takes and how its attempts end.
// Client.DeadLetters lists messages that a group has given up, and Client.RetryDead has it try again.
// Client.CreateTopicWith, Client.CreateGroupWith and their like do what "leasemq topic" and "leasemq group" do.
//
// # Keep and log
//
// MessageID and DelayedID have a text form, which fmt, log/slog and encoding/json write, and ParseMessageID and
// ParseDelayedID read.
//
// # Errors
//
// errors.Is finds the errors of this package (ErrTopicNotFound, ErrStale ...) in what calls return. errors.As with a
// *StatusError gives the broker's own words, and the limit that was passed.
//
// Calls wait for a connection as long as their context lets them, and go on by themselves over a new connection when
// theirs was lost:
//
//	Send, SendBatch, SendAsync     sent again for 2 min (ProducerOptions.RetryFor), stored once; then ErrOutcomeUnknown
//	changes of topics and groups,  not made again: ErrOutcomeUnknown
//	and leases, Recall, Reschedule
//	everything else                made again until the context ends: acks and pops may be repeated
//
// # Read on
//
// client/example_test.go has examples that run as they are, and examples/worker is a whole program. docs/GUIDE.md tells
// how to choose lease times, how soon another worker takes over, how to do work once, and how to come from RocketMQ or
// SQS. How the client works inside is said in link.go and consumer_run.go.
//
// All types may be used by any number of goroutines, unless they say otherwise.
package client
