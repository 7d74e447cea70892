package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

// topicOffsets is the JSON form of an assigned group's progress in a topic.
type topicOffsets struct {
	Topic   string        `json:"topic"`
	Queues  []queueOffset `json:"queues"`
	Members []queueMember `json:"members"` // in the order in which they joined
}

type queueOffset struct {
	Queue     int    `json:"queue"`
	Committed uint64 `json:"committed"`
	End       uint64 `json:"end"`
	Lag       uint64 `json:"lag"`
	Consumer  string `json:"consumer,omitempty"`
	Session   string `json:"session,omitempty"` // a string, because it may not fit a float64
	MoveMs    int64  `json:"move_ms,omitempty"` // time left until the owner must release the queue
}

type queueMember struct {
	Consumer string `json:"consumer"`
	Client   string `json:"client"`
	Session  string `json:"session"`
	Queues   int    `json:"queues"`
}

func (a *app) groupOffsets() *cobra.Command {
	var topic string
	c := &cobra.Command{
		Use:   "offsets NAME",
		Short: "Show the offsets and queue owners of an assigned group",
		Long: `Shows the committed offset and the owner of each queue of an assigned group (see --assigned in
'leasemq group create').

  COMMITTED  offset of the first message that is not done
  END        offset that the next message will get
  LAG        number of messages between the two
  MOVES      the queue moves to another consumer when its owner releases it, or after this time
  QUEUES     number of queues that a consumer owns; a consumer with none waits for one`,
		Args: oneName("group"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			list, err := offsetsOf(ctx, c, args[0], topic)
			if err != nil {
				return err
			}
			if len(list) == 0 && !a.json() {
				if topic != "" {
					a.note("%s has not read %s yet", args[0], topic)
				} else {
					a.note("%s has read no topic yet", args[0])
				}
				return nil
			}
			return a.print(list, func(w io.Writer) { offsetTables(w, list) })
		}),
	}
	c.Flags().StringVar(&topic, "topic", "", "show only this topic (default: all topics that the group reads)")
	return c
}

// offsetsOf fetches an assigned group's offsets in a topic, or in all its topics if topic is empty.
func offsetsOf(ctx context.Context, c *client.Client, group, topic string) ([]topicOffsets, error) {
	info, err := plumbing.ShowGroup(ctx, c, group)
	if err != nil {
		return nil, err
	}
	if !info.Rules.Assigned {
		return nil, fmt.Errorf(
			"the queues of %s are not assigned: its consumers share them and ack each message; leasemq group show "+
				"%s shows its progress",
			group, group)
	}
	backlog, err := c.Backlog(ctx, client.BacklogFilter{Group: group, Topic: topic})
	if err != nil {
		return nil, err
	}
	list := []topicOffsets{}
	for i := range backlog {
		if backlog[i].Group == "" {
			continue
		}
		g, err := admin.GroupOffsets(ctx, c, group, backlog[i].Topic)
		if err != nil {
			return nil, err
		}
		list = append(list, topicOffsetsOf(backlog[i].Topic, g))
	}
	return list, nil
}

func topicOffsetsOf(topic string, g *admin.Offsets) topicOffsets {
	t := topicOffsets{Topic: topic, Queues: make([]queueOffset, 0, len(g.Queues)), Members: make([]queueMember, 0, len(g.Members))}
	consumers := map[uint64]string{}
	for _, m := range g.Members {
		consumers[m.SessionID] = m.ConsumerID
		t.Members = append(t.Members, queueMember{m.ConsumerID, m.ClientInfo, fmt.Sprint(m.SessionID), m.Queues})
	}
	for i := range g.Queues {
		q := &g.Queues[i]
		x := queueOffset{Queue: q.Queue, Committed: q.Committed, End: q.End, Lag: q.Backlog()}
		if q.Owner != 0 {
			x.Consumer, x.Session, x.MoveMs = consumers[q.Owner], fmt.Sprint(q.Owner), q.Move.Milliseconds()
		}
		t.Queues = append(t.Queues, x)
	}
	return t
}

func offsetTables(w io.Writer, list []topicOffsets) {
	fmt.Fprintln(w, "TOPIC\tQUEUE\tCOMMITTED\tEND\tLAG\tCONSUMER\tSESSION\tMOVES")
	members := false
	for _, t := range list {
		members = members || len(t.Members) > 0
		for _, q := range t.Queues {
			moves := "-"
			if q.MoveMs > 0 {
				moves = "within " + shownTime(time.Duration(q.MoveMs)*time.Millisecond)
			}
			fmt.Fprintf(w, "%s\t%d\t%d\t%d\t%d\t%s\t%s\t%s\n",
				t.Topic, q.Queue, q.Committed, q.End, q.Lag, cmp.Or(escaped(q.Consumer), "-"), cmp.Or(q.Session, "-"), moves)
		}
	}
	if !members {
		fmt.Fprintln(w, "\nno consumer is connected")
		return
	}
	fmt.Fprintln(w, "\nTOPIC\tCONSUMER\tCLIENT\tSESSION\tQUEUES")
	for _, t := range list {
		for _, m := range t.Members {
			queues := fmt.Sprint(m.Queues)
			if m.Queues == 0 {
				queues = "0, waits for one"
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", t.Topic, escaped(m.Consumer), cmp.Or(escaped(m.Client), "-"), m.Session, queues)
		}
	}
}
