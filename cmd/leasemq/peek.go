package main

import (
	"bufio"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

type peekFlags struct {
	topic  string
	queue  int
	offset uint64
	max    int
}

func (a *app) peekCommand() *cobra.Command {
	var f peekFlags
	c := &cobra.Command{
		Use:   "peek --topic T",
		Short: "Look at messages without taking them",
		Long: `Prints the messages of a topic, the oldest first: queue, a colon, offset, a tab, and body. With --queue, and of a topic
that has one queue, it is offset, a tab, and body. Nothing is leased, and no group's position changes. Standard error says
how many messages there are besides.
-o json prints each message as a JSON object on a line of its own.`,
		Args: noArguments,
		PreRunE: func(*cobra.Command, []string) error {
			if f.max < 1 || f.max > protocol.MaxPeekMessages {
				return usageError{fmt.Errorf("--max %d: 1 to %d are possible; --offset shows what is behind them", f.max, protocol.MaxPeekMessages)}
			}
			return nil
		},
		RunE: a.asks(func(ctx context.Context, c *client.Client, _ []string) error { return a.runPeek(ctx, c, &f) }),
	}
	flags := c.Flags()
	flags.StringVar(&f.topic, "topic", "", "topic to look at")
	flags.IntVar(&f.queue, "queue", -1, "queue to look at; -1 is all of them")
	flags.Uint64Var(&f.offset, "offset", 0, "offset to begin with, in each queue")
	flags.IntVar(&f.max, "max", 16, "messages at most in all, 1 to 256")
	c.MarkFlagRequired("topic")
	return c
}

func (a *app) runPeek(ctx context.Context, c *client.Client, f *peekFlags) error {
	queue, queues := f.queue, 1
	if queue < 0 {
		topics, err := c.ListTopics(ctx)
		if err != nil {
			return err
		}
		for _, t := range topics {
			if t.Name == f.topic {
				queues = int(t.Queues)
			}
		}
		queue = 0
	}
	var messages []*client.StoredMessage
	var there uint64 // messages from the offset on
	var last *client.Peeked
	for i := range queues {
		seen, err := c.Peek(ctx, f.topic, queue+i, f.offset, f.max)
		if err != nil {
			return err
		}
		if first := max(seen.Begin, f.offset); first < seen.End {
			there += seen.End - first
		}
		messages = merge(messages, seen.Messages, f.max)
		last = seen
	}
	if err := a.printPeeked(messages, queues > 1); err != nil {
		return err
	}
	switch left := there - min(there, uint64(len(messages))); {
	case queues > 1 && left > 0:
		a.note("%d of %s in %s of %s; --max shows more, --queue and --offset those behind them", len(messages), counted(there, "message"), counted(queues, "queue"), f.topic)
	case queues > 1:
		a.note("%s in %s of %s", counted(there, "message"), counted(queues, "queue"), f.topic)
	case last.End == last.Begin:
		a.note("queue %d of %s is empty", queue, f.topic)
	default:
		a.note("queue %d of %s has the offsets %d to %d", queue, f.topic, last.Begin, last.End-1)
	}
	return nil
}

// merge puts the messages of another queue among those of the first ones, by when they were sent, and keeps at most so
// many. The order within a queue stays.
func merge(first, other []*client.StoredMessage, most int) []*client.StoredMessage {
	merged := make([]*client.StoredMessage, 0, most)
	for len(merged) < most && len(first)+len(other) > 0 {
		from := &first
		if len(first) == 0 || len(other) > 0 && other[0].BornAt.Before(first[0].BornAt) {
			from = &other
		}
		merged, *from = append(merged, (*from)[0]), (*from)[1:]
	}
	return merged
}

func (a *app) printPeeked(messages []*client.StoredMessage, withQueue bool) error {
	out := bufio.NewWriter(a.stdout)
	for _, m := range messages {
		place := fmt.Sprint(m.Offset)
		if withQueue {
			place = fmt.Sprintf("%d:%d", m.Queue, m.Offset)
		}
		body, err := m.Body()
		if err != nil {
			return fmt.Errorf("offset %s: %w", place, err)
		}
		if a.json() {
			err = jsonTo(out, showMessage(m, body))
		} else {
			_, err = fmt.Fprintf(out, "%s\t%s\n", place, body)
		}
		if err != nil {
			return err
		}
	}
	return out.Flush()
}
