// Package client is the Go client of leasemq, a message broker and job queue. A consumer holds each message under a
// lease. If the consumer dies or does not ack the message in time, another consumer gets it.
//
// # Connect
//
// The command "leasemq broker" starts a broker at 127.0.0.1:7650. One [Client] is enough for a process. It reconnects
// automatically until it is closed.
//
//	c, err := client.Dial(ctx, "127.0.0.1:7650", client.Options{})
//	if err != nil {
//		return err
//	}
//	defer c.Close()
//
// [Options] configures TLS and the login. By default, the client logs in with the environment variables LEASEMQ_USER
// and LEASEMQ_PASSWORD_FILE, if they are set.
//
// # Send
//
//	p := c.Producer(client.ProducerOptions{Create: true}) // create missing topics
//	sent, err := p.Send(ctx, &client.Message{Topic: "orders", Body: body})
//
// A nil error means that the broker has stored the message. [Producer.SendBatch] and [Producer.SendAsync] are many
// times faster than a loop over Send. A [Message] can also have a delay, and a unique key that prevents duplicates.
//
// # Work
//
// A [Consumer] calls a [Handler] for each message, and renews the lease while the handler runs:
//
//	worker := c.Consumer("billing", "orders", client.ConsumerOptions{Workers: 8, Create: true, Profile: "jobs"})
//	err = worker.Run(ctx, func(ctx context.Context, d *client.Delivery) error {
//		body, err := d.Body()
//		if err != nil {
//			return err
//		}
//		return charge(ctx, body) // ctx is cancelled if the lease is lost
//	})
//
// Every group gets all messages of the topic, and the consumers of one group, here "billing", share them. The handler's
// return value decides the outcome:
//
//	nil                       the message is done
//	ErrDuplicate              the message is done, and is counted as a duplicate
//	ErrPostpone(time.Minute)  the message is delivered again after that time; no failure is counted
//	ErrReject("reason")       the message is dead, and stays so until an operator retries it
//	another error, or panic   the attempt has failed, and the message is retried after a growing wait
//
// With the profile "jobs", a message is also dead after 25 failures, which take about 18 hours. A group without a
// profile or a limit retries forever.
//
// A message can be delivered twice, for example if a worker dies just before its ack. Its ID is the same in every
// attempt, so store the ID with the result and check for it first. Delivery.Token is higher in each attempt, which lets
// a database refuse the writes of a worker that has lost its lease.
//
// Programs that schedule their own work can call Pop and Ack on a [Session] instead.
//
// The package task builds on handlers, and runs typed functions as jobs. The package clienttest tests a handler without a
// broker.
//
// # Results
//
// A handler can attach a result to its ack with [Delivery.SetResult], and stream output with [Delivery.Emit]. The sender
// gets them from [Client.Wait] or [Client.Follow].
//
// # Order
//
// By default, messages run concurrently and in no guaranteed order. In an ordered group (ConsumerOptions.Ordered),
// messages with the same Message.OrderKey run one at a time, in order. [Consumer.RunAssigned] assigns each queue of the
// topic to one consumer, which handles the queue in order.
//
// # Inspect and administer
//
// [Client.Backlog] counts each group's ready, leased and dead messages, for dashboards and autoscaling.
// [Client.FindMessage] reports the state of one message. [Client.DeadLetters] lists dead messages, and
// [Client.RetryDead] retries them. [Client.CreateTopicWith], [Client.CreateGroupWith] and related methods do what the
// commands "leasemq topic" and "leasemq group" do.
//
// # Errors
//
// Test errors with errors.Is, for example against [ErrTopicNotFound]. Use errors.As with a [*StatusError] to get the
// broker's status and explanation.
//
// A call waits for a connection as long as its context allows. If the connection breaks during a call, the client
// proceeds as follows:
//
//   - It retries a send for ProducerOptions.RetryFor (2 min), and the broker stores the message once. After that time,
//     the send fails with [ErrOutcomeUnknown]: the message may or may not be stored.
//   - It does not retry administrative changes, Recall or Reschedule. They fail with ErrOutcomeUnknown.
//   - It retries all other calls, including pops and acks, until the context ends.
//
// All types are safe for concurrent use, unless their documentation says otherwise.
//
// The manual starts with docs/concepts.md and docs/workers.md, and examples/worker is a complete program.
package client
