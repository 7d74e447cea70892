package console

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

// queueRow is a queue of an assigned group.
type queueRow struct {
	Topic     string  `json:"topic"`
	Queue     int     `json:"queue"`
	Committed count   `json:"committed"`
	End       count   `json:"end"`
	Lag       count   `json:"lag"`
	Session   count   `json:"session"` // the owner's session; 0 if there is no owner
	Consumer  string  `json:"consumer"`
	MoveS     float64 `json:"move_s"` // time left until the owner must release the queue
}

// idleMember is a consumer that waits for a queue.
type idleMember struct {
	Topic    string `json:"topic"`
	Consumer string `json:"consumer"`
	Client   string `json:"client"`
}

type queuesAnswer struct {
	Rows  []queueRow   `json:"rows"` // if there are too many, those that are furthest behind
	Found int          `json:"found"`
	Idle  []idleMember `json:"idle"`
	Waits int          `json:"waits"` // consumers that wait for a queue; Idle names the first ones
}

// queuesOf returns the offsets and owners of an assigned group's queues in the given topics.
func queuesOf(ctx context.Context, broker *client.Client, group string, topics []readRow) (*queuesAnswer, error) {
	a := &queuesAnswer{Rows: []queueRow{}, Idle: []idleMember{}}
	for i := range topics {
		topic := topics[i].Topic
		g, err := admin.GroupOffsets(ctx, broker, group, topic)
		if errors.Is(err, client.ErrTopicNotFound) || errors.Is(err, client.ErrGroupMode) { // changed a moment ago
			continue
		}
		if err != nil {
			return nil, err
		}
		consumers := map[uint64]string{}
		for _, m := range g.Members {
			consumers[m.SessionID] = m.ConsumerID
			if m.Queues > 0 {
				continue
			}
			if a.Waits++; len(a.Idle) < pageRows {
				a.Idle = append(a.Idle, idleMember{topic, m.ConsumerID, m.ClientInfo})
			}
		}
		for i := range g.Queues {
			q := &g.Queues[i]
			a.Rows = append(a.Rows, queueRow{topic, q.Queue, count(q.Committed), count(q.End), count(q.Backlog()), count(q.Owner), consumers[q.Owner], q.Move.Seconds()})
		}
	}
	if a.Found = len(a.Rows); a.Found > pageRows {
		slices.SortStableFunc(a.Rows, func(a, b queueRow) int { return cmp.Compare(b.Lag, a.Lag) })
		a.Rows = slices.Clip(a.Rows[:pageRows])
	}
	return a, nil
}
