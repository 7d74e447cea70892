package client

import "context"

// WorkOption changes the options of the consumer that Client.Work runs. Any function of this type is one:
//
//	func(o *client.ConsumerOptions) { o.ProgressTimeout = time.Minute }
type WorkOption func(*ConsumerOptions)

// Handlers sets the number of handlers that run concurrently, from 1 to 4,096. Default: 1.
func Handlers(n int) WorkOption { return func(o *ConsumerOptions) { o.Workers = n } }

// Work calls h for each of group's jobs in topic until ctx ends, and then shuts down gracefully. It renews the lease while
// h runs. If this process dies, another worker gets its jobs at once, and a short outage of the network repeats none of
// them; see ConsumerOptions.Will for the conditions.
//
// Work creates the topic and the group if they are missing. A new group gets the profile "jobs": an attempt may take 24
// hours, and a job is dead after 25 failures.
//
// Work is Consumer.Run with the options Create, Profile and Will, and returns the same errors. If the shutdown has to
// wait for handlers, Work logs that; see ConsumerOptions.FinishWithin.
func (c *Client) Work(ctx context.Context, group, topic string, h Handler, opts ...WorkOption) error {
	o := ConsumerOptions{Create: true, Profile: "jobs", Will: true}
	for _, change := range opts {
		change(&o)
	}
	consumer := c.Consumer(group, topic, o)
	consumer.logsShutdown = true
	return consumer.Run(ctx, h)
}
