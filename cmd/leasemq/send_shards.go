package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

const shardsUsage = "`LIST` of shards to send to instead of --addr, such as a=host1:7650,b=host2:7650"

func checkShardsFlag(c *cobra.Command, list string) error {
	if c.Flags().Changed("shards") && (list == "" || c.Flags().Changed("addr")) {
		return errors.New("--shards needs a list such as a=host1:7650,b=host2:7650, and replaces --addr")
	}
	return nil
}

// sendTarget is the broker or the shards to which the send command sends.
type sendTarget struct {
	sends   *client.SendGroup
	clients map[string]*client.Client // by shard; a single broker has the name ""
	advisor *client.Client            // a connected one, which answers the questions about the topic
}

func (a *app) dialSendTarget(ctx context.Context, f *sendFlags) (*sendTarget, error) {
	o := f.producerOptions(a.timeout)
	if f.shards == "" {
		c, err := a.dial(ctx)
		if err != nil {
			return nil, err
		}
		return &sendTarget{sends: c.Producer(o).NewSendGroup(), clients: map[string]*client.Client{"": c}, advisor: c}, nil
	}
	shards, err := a.dialShards(ctx, "--shards", f.shards)
	if err != nil {
		return nil, err
	}
	t := &sendTarget{sends: shards.Producer(o).NewSendGroup(), clients: map[string]*client.Client{}}
	for _, name := range shards.Names() {
		t.clients[name] = shards.Client(name)
		if difference := clienthook.Of(t.clients[name]).ListDifference(); difference != "" {
			a.note("leasemq: %s; run leasemq shard check", difference)
		}
	}
	answering, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	if t.advisor, err = t.firstToAnswer(answering); err != nil {
		t.abort()
		return nil, fmt.Errorf("no shard has answered within %v (--timeout): %w", a.timeout, err)
	}
	return t, nil
}

// dialShards connects to a list of shards. argument names the place of the list on the command line.
func (a *app) dialShards(ctx context.Context, argument, list string) (*client.Shards, error) {
	secured, err := a.tls()
	if err != nil {
		return nil, err
	}
	shards, err := askingForPassword(ctx, a, func(ctx context.Context) (*client.Shards, error) {
		return client.DialShards(ctx, list, a.clientOptions(secured, a.clientInfo()))
	})
	if _, isRefusal := errors.AsType[*client.StatusError](err); errors.Is(err, client.ErrInvalid) && !isRefusal {
		return nil, usageError{fmt.Errorf("%s: %w", argument, err)}
	}
	return shards, err
}

// firstToAnswer returns the client that first answers a ping, or the last error.
func (t *sendTarget) firstToAnswer(ctx context.Context) (_ *client.Client, err error) {
	type answer struct {
		from *client.Client
		err  error
	}
	answers := make(chan answer, len(t.clients))
	for _, c := range t.clients {
		go func() { answers <- answer{c, c.Ping(ctx)} }()
	}
	for range t.clients {
		next := <-answers
		if err = next.err; err == nil {
			return next.from, nil
		}
	}
	return nil, err
}

// abort closes the connections at once, and so ends the unanswered sends.
func (t *sendTarget) abort() {
	for _, c := range t.clients {
		clienthook.Of(c).Abort()
	}
}
