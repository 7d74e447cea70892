// Package client is the Go client of leasemq, a message broker and job queue. A consumer holds each message under a
// lease. If the consumer dies or does not ack the message in time, another consumer gets it.
//
// A newcomer needs five types:
//
//   - A [Client] is the connection to a broker.
//   - A [Producer] sends messages to topics.
//   - A [Message] is what it sends: a body, and options such as a delay.
//   - A [Handler] is your function that does the work. [Client.Work] calls it for each message.
//   - A [Delivery] is a message as the handler receives it.
//
// The next four sections lead through them. Most other types are the options and results of single calls.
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
// and LEASEMQ_PASSWORD_FILE, if they are set. A service that must start while the broker is down sets
// Options.ConnectInBackground, and calls [Client.Ping] in its readiness probe.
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
// [Client.Work] calls a [Handler] for each message, and renews the lease while the handler runs. If the process dies,
// another worker gets the message at once. [Client.WorkBatch] does the same for batches. A [Consumer] also runs
// assigned queues.
//
//	err = c.Work(ctx, "billing", "orders", func(ctx context.Context, d *client.Delivery) error {
//		body, err := d.Body()
//		if err != nil {
//			return err
//		}
//		return charge(ctx, body) // ctx is cancelled if the lease is lost
//	}, client.Handlers(8))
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
// Work creates a missing group with the profile "jobs". A lease can then be renewed for 24 hours, and a message is also
// dead after 25 failures, which take about 18 hours. A group without a profile or a limit retries forever.
//
// # Use a delivery
//
// A [Delivery] has the message's body, ID and properties, and the number of the attempt. A long job can report
// [Delivery.Progress], and store a checkpoint for its next attempt with [Delivery.SaveCheckpoint].
//
// A message can be delivered twice, for example if a worker dies just before its ack. Its ID is the same in every
// attempt, so store the ID with the result and check for it first. Delivery.Token is higher in each attempt, which lets
// a database refuse the writes of a worker that has lost its lease.
//
// The package task builds on handlers, and runs typed functions as jobs. The package clienttest tests a handler without a
// broker, and broker/brokertest with one.
//
// # Wait for a job, or cancel it
//
// A handler can attach a result to its ack with [Delivery.SetResult], and stream output with [Delivery.Emit]. The sender
// gets them from [Client.Wait] or [Client.Follow]. A [JobRef] names the job, by its id or by its unique key:
//
//	job := client.JobRef{ID: sent.ID}
//	end, err := c.Wait(ctx, job)        // its ending and its result
//	view, err := c.InspectJob(ctx, job) // its state now
//	_, err = c.CancelJob(ctx, job)
//
// # Order
//
// By default, messages run concurrently and in no guaranteed order. In an ordered group (ConsumerOptions.Ordered),
// messages with the same Message.OrderKey run one at a time, in order. [Consumer.RunAssigned] assigns each queue of the
// topic to one consumer, which handles the queue in order.
//
// # Pop, extend and ack
//
// Use these calls only if [Client.Work] does not fit, because they leave renewals to you.
//
// A [Session] is a consumer's registration in a group. The client sends its heartbeats. If they stop, the broker ends
// all leases of the session. Heartbeats do not extend a lease, which also ends after its invisible time. Without the
// error checks, a session works like this:
//
//	s, err := c.Register(ctx, "audit", client.RegisterOptions{Create: true})
//	defer s.Close(ctx)
//	batch, err := s.Pop(ctx, client.PopOptions{Topic: "orders", Invisible: 10 * time.Second, Await: time.Second})
//	for _, d := range batch.Deliveries {
//		err = s.Extend(ctx, d, time.Minute) // the work needs more than 10 s
//		_, err = s.Ack(ctx, d)              // the work is done
//	}
//
// [Session.Extend] renews one lease, and [Session.ChangeInvisible] extends, shortens or ends many in one call.
// [Session.Release], [Session.Fail] and [Session.Reject] end a lease without an ack. Once another consumer has the
// message, these calls and [Session.Ack] fail with [ErrStale].
//
// By default, a group allows three renewals per attempt, and a fourth fails with [ErrRenewLimit] (RENEW_LIMIT). For
// longer jobs, ask for more time in each renewal, set GroupOptions.MaxRenewals, or remove the limit:
//
//	leasemq group update audit --max-renewals -1
//
// # Find and change jobs
//
//   - One message in all groups: [Client.FindJob] returns its [MessageStatus], and [Client.ShowAttempts] its [AttemptHistory].
//   - Stored messages: [Client.Peek] reads them without a lease.
//   - Delayed: [Client.Reschedule] and [Producer.Recall] take a [DelayedID].
//   - Suspended: [Client.SuspendedJobs] lists them, [Client.ListSteps] shows each [Step], and [Client.Signal] sends a signal.
//   - Retrying: [Client.RetryingJobs] lists them, and [Client.RetryNow] ends their wait.
//   - Dead: [Client.DeadLetters] lists each [DeadLetter] that matches a [DeadQuery], and [Client.RetryDead] retries them.
//
// # Monitor and administer
//
//   - Load: [Client.Backlog] counts each group's ready, leased and dead messages, for dashboards and autoscaling.
//     [Client.Tasks] and [Client.Timeline] give more detail.
//   - Topics: [Client.CreateTopicWith] takes [TopicOptions], and [Client.ListTopics] returns each [TopicInfo].
//   - Groups: [Client.CreateGroupWith] takes [GroupOptions], and [Client.ShowGroup] returns a [GroupInfo].
//     [Client.Sessions] lists the consumers.
//   - What a group reads: [Client.Subscribe], [Client.SetFilter], and [Client.ResetGroup] to a [Position].
//   - Recurring messages: [Client.PutSchedule] stores a [Schedule].
//
// The package admin has the rest of what the leasemq command does: users, clusters, leases, pauses and deletions.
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
// # Further reading
//
// docs/reference/go-client.md explains every name of this package by its purpose.
//
// All types are safe for concurrent use, unless their documentation says otherwise.
//
// The manual starts with docs/tutorial-go.md and docs/workers.md. The folders examples/hello (a Session) and
// examples/worker (Work) hold complete programs.
package client
