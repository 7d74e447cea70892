package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/jobsearch"
	"github.com/leasemq/leasemq/protocol"
)

type peekFlags struct {
	topic  string
	key    string
	queue  int
	offset uint64
	max    int
}

func (a *app) peekCommand() *cobra.Command {
	var f peekFlags
	c := &cobra.Command{
		Use:   "peek --topic T",
		Short: "Print messages without consuming them",
		Long: `Prints the messages of a topic, oldest first. The command takes no lease and changes no group's
position.

Each line has the form QUEUE:OFFSET, a tab, and the body. With --queue, or for a topic with one
queue, the line starts with OFFSET alone. Standard error reports how many more messages there are.
At a terminal, control characters are escaped, as in \x1b; a pipe or a file receives the bytes
unchanged.

--key prints only the messages with that key, and fails if there are none. Keys are not indexed, so
the command reads the whole topic. In a large topic, narrow the search with --queue and --offset.

With -o json, each line is a JSON object.`,
		Args: noArguments,
		PreRunE: func(c *cobra.Command, _ []string) error {
			if c.Flags().Changed("key") && (f.key == "" || len(f.key) > protocol.MaxFieldBytes) {
				return usageError{fmt.Errorf("--key must have 1 to %d bytes", protocol.MaxFieldBytes)}
			}
			if f.max < 1 || f.max > protocol.MaxPeekMessages {
				return usageError{fmt.Errorf("--max %d: 1 to %d are possible; use --offset to see later messages",
					f.max, protocol.MaxPeekMessages)}
			}
			return nil
		},
		RunE: a.connects(func(ctx context.Context, c *client.Client, _ []string) error {
			return a.runPeek(ctx, c, &f)
		}),
	}
	flags := c.Flags()
	flags.StringVar(&f.topic, "topic", "", "topic to read")
	flags.StringVar(&f.key, "key", "", "print only the messages with this key")
	flags.IntVar(&f.queue, "queue", -1, "queue to read; -1 reads all queues")
	flags.Uint64Var(&f.offset, "offset", 0, "offset to start at in each queue")
	flags.IntVar(&f.max, "max", 16, "maximum number of messages to print, from 1 to 256")
	c.MarkFlagRequired("topic")
	return c
}

func (a *app) runPeek(unlimited context.Context, c *client.Client, f *peekFlags) error {
	ctx, cancel := context.WithTimeout(unlimited, a.timeout)
	defer cancel()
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
	if f.key != "" {
		match := func(m *client.StoredMessage) bool { return m.Key() == f.key }
		return (&keySearch{peekFlags: f, app: a, client: c, match: match}).run(unlimited, queue, queues)
	}
	var messages []*client.StoredMessage
	var there uint64 // messages at or after the offset
	var unreadable uint64
	var last *client.Peeked
	for i := range queues {
		seen, damaged, err := jobsearch.PeekReadable(ctx, func(ctx context.Context, offset uint64, size int) (*client.Peeked, error) {
			return c.Peek(ctx, f.topic, queue+i, offset, size)
		}, f.offset, f.max)
		if err != nil {
			return err
		}
		unreadable += damaged
		if first := max(seen.Begin, f.offset); first < seen.End {
			there += seen.End - first
		}
		messages = merge(messages, seen.Messages, f.max)
		last = seen
	}
	err := a.printPeeked(messages, queues > 1)
	if unreadable > 0 {
		err = errors.Join(err, fmt.Errorf("%s could not be read; check the broker's disk", counted(unreadable, "message")))
	}
	if err != nil {
		return err
	}
	switch left := there - min(there, uint64(len(messages))); {
	case queues > 1 && left > 0:
		a.note("%d of %s in %s of %s; --max shows more, and --queue with --offset shows later ones",
			len(messages), counted(there, "message"), counted(queues, "queue"), f.topic)
	case queues > 1:
		a.note("%s in %s of %s", counted(there, "message"), counted(queues, "queue"), f.topic)
	case last.End == last.Begin:
		a.note("queue %d of %s is empty", queue, f.topic)
	default:
		a.note("queue %d of %s has the offsets %d to %d", queue, f.topic, last.Begin, last.End-1)
	}
	return nil
}

// merge merges two lists of messages by BornAt, and returns at most the given number. It keeps the order within each
// list.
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

// printPeeked prints the messages whose bodies can be read, and then returns an error that names the others.
func (a *app) printPeeked(messages []*client.StoredMessage, withQueue bool) error {
	out, terminal := bufio.NewWriter(a.stdout), isTerminal(a.stdout)
	var skipped []error
	for _, m := range messages {
		place := fmt.Sprint(m.Offset)
		if withQueue {
			place = fmt.Sprintf("%d:%d", m.Queue, m.Offset)
		}
		body, err := m.Body()
		if err != nil {
			skipped = append(skipped, fmt.Errorf("offset %s: %w", place, err))
			continue
		}
		switch {
		case a.json():
			err = jsonTo(out, showMessage(m, body))
		case terminal:
			_, err = fmt.Fprintf(out, "%s\t%s\n", place, escaped(string(body)))
		default:
			_, err = fmt.Fprintf(out, "%s\t%s\n", place, body)
		}
		if err != nil {
			return err
		}
	}
	if err := out.Flush(); err != nil {
		return err
	}
	return errors.Join(skipped...)
}

// keySearch is one run of "peek --key". The broker has no index of keys, so the search reads the topic page by page.
type keySearch struct {
	*peekFlags
	app    *app
	client *client.Client
	match  func(*client.StoredMessage) bool

	found            []*client.StoredMessage // the oldest matches, at most max
	read, unreadable uint64
	more             bool // there are, or may be, matches beyond found
}

// run searches a number of queues, starting with first, and prints the matches.
func (s *keySearch) run(ctx context.Context, first, queues int) error {
	for queue := first; queue < first+queues; queue++ {
		matches, err := s.searchQueue(ctx, queue)
		if err != nil {
			return err
		}
		s.more = s.more || len(s.found)+len(matches) > s.max
		s.found = merge(s.found, matches, s.max)
	}
	if s.unreadable > 0 {
		s.app.note("%s could not be read", counted(s.unreadable, "message"))
	}
	if len(s.found) == 0 {
		return fmt.Errorf("no message has the key %q; searched %s of %s%s", s.key, counted(s.read, "message"), s.topic,
			s.delayedNote(ctx))
	}
	if err := s.app.printPeeked(s.found, queues > 1); err != nil {
		return err
	}
	if s.more {
		s.app.note("the search stopped at --max %d; later messages may also have the key", s.max)
	}
	s.app.note("to see what became of the last message shown, run: leasemq message show %s", s.found[len(s.found)-1].ID)
	return nil
}

// delayedNote points to the topic's delayed messages, if it has any. They are in no queue yet, so the search misses
// them.
func (s *keySearch) delayedNote(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, s.app.timeout)
	defer cancel()
	rows, err := s.client.Backlog(ctx, client.BacklogFilter{Topic: s.topic})
	if err != nil || len(rows) == 0 || rows[0].Delayed == 0 {
		return ""
	}
	return fmt.Sprintf(", but not its %s: leasemq delay list --topic %s", counted(rows[0].Delayed, "delayed message"),
		s.topic)
}

// searchQueue returns up to max matches of a queue.
func (s *keySearch) searchQueue(ctx context.Context, queue int) (matches []*client.StoredMessage, err error) {
	// --timeout applies to each request, because the whole search can take much longer.
	peek := func(ctx context.Context, offset uint64, size int) (*client.Peeked, error) {
		ctx, cancel := context.WithTimeout(ctx, s.app.timeout)
		defer cancel()
		return s.client.Peek(ctx, s.topic, queue, offset, size)
	}
	unreadable, err := jobsearch.Scan(ctx, peek, s.offset, math.MaxUint64, func(m *client.StoredMessage) bool {
		if len(matches) == s.max {
			s.more = true
			return false
		}
		if s.read++; s.match(m) {
			matches = append(matches, m)
		}
		return true
	})
	s.unreadable += unreadable
	return matches, err
}
