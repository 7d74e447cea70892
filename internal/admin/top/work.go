package top

import (
	"cmp"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
)

// Work accumulates samples of a broker. It holds the latest metrics and, from the second sample on, their rates.
type Work struct {
	Look   *Look // the latest sample
	Groups []*Group

	Sent, Delivered, Done, Failed Rate // per second, for the whole broker
	Died                          Rate // new dead letters per second; Failed counts failed attempts
	Ready, Later                  uint64
	Oldest                        time.Duration

	leased, dead, delayed, consumers uint64 // sums over what the user may see, unlike the broker's metrics

	counters rates[string]               // the broker's counters, by name
	sent     rates[string]               // by topic
	failed   rates[string]               // by group
	settled  rates[client.BacklogFilter] // by topic and group
}

// Take adds a sample.
func (w *Work) Take(l *Look) {
	if w.Look != nil && w.Look.Stats["epoch"] != l.Stats["epoch"] { // a restart has reset the counters
		w.counters, w.sent, w.settled = rates[string]{}, rates[string]{}, rates[client.BacklogFilter]{}
		w.failed = rates[string]{}
	}
	w.Look = l
	of := func(counter, ofAssigned string) Rate {
		if n, known := l.Stats[counter]; known {
			return w.counters.read(counter, l.At, n+l.Stats[ofAssigned])
		}
		return unknown
	}
	w.Sent, w.Died = of("messages_sent", ""), of("dead_letters_made", "")
	var failed uint64
	for _, f := range l.FailedAttempts {
		failed += f.Total
	}
	w.Failed = w.counters.read("failed attempts of all groups", l.At, failed)
	w.Delivered, w.Done = of("messages_popped", "messages_pulled"), of("messages_acked", "messages_committed")

	groups := make(map[string]*Group, len(l.Groups))
	for name, sum := range summary.ByGroup(l.Backlog) {
		g := &Group{Backlog: *sum, Consumers: len(l.Sessions), In: unknown, Done: unknown}
		g.failures, g.lastMinute = l.FailedAttempts[name].Total, l.FailedAttempts[name].LastMinute
		g.Failed = w.failed.read(name, l.At, g.failures)
		groups[name] = g
	}
	for i := range l.Backlog {
		x := &l.Backlog[i]
		if g := groups[x.Group]; g != nil {
			g.Topics = append(g.Topics, x.Topic)
			g.In = g.In.plus(w.sent.read(x.Topic, l.At, x.Sent))
			g.Done = g.Done.plus(w.settled.read(client.BacklogFilter{Topic: x.Topic, Group: x.Group}, l.At, x.Settled))
		}
	}
	if l.Group != "" {
		w.replace(l, groups[l.Group])
		return
	}
	w.sum(l)
	w.sent.forget(l.At)
	w.failed.forget(l.At)
	w.settled.forget(l.At)
	w.Groups, w.Ready, w.Later, w.Oldest = make([]*Group, 0, len(l.Groups)), 0, 0, 0
	for _, x := range l.Groups {
		g := groups[x.Name]
		if g == nil { // it has read no topic yet
			g = &Group{Backlog: client.Backlog{Group: x.Name}, In: unknown, Done: unknown, Failed: unknown}
		}
		g.Consumers, g.Stalled = int(x.Sessions), l.Stalled[x.Name]
		w.Groups = append(w.Groups, g)
		w.Ready, w.Later, w.Oldest = w.Ready+g.Ready, w.Later+summary.Retrying(&g.Backlog), max(w.Oldest, g.Oldest)
	}
}

// sum computes the totals from a sample of all groups.
func (w *Work) sum(l *Look) {
	w.leased, w.dead, w.delayed, w.consumers = 0, 0, 0, 0
	topics := map[string]bool{}
	for i := range l.Backlog {
		x := &l.Backlog[i]
		w.leased, w.dead = w.leased+x.Leased, w.dead+x.Dead
		if !topics[x.Topic] { // each row of a topic has all its delayed messages
			topics[x.Topic] = true
			w.delayed += x.Delayed
		}
	}
	for _, g := range l.Groups {
		w.consumers += uint64(g.Sessions)
	}
}

// replace updates or inserts one group from a sample of only that group. g is nil if the group has read no topic.
func (w *Work) replace(l *Look, g *Group) {
	name := l.Group
	if g == nil {
		g = &Group{Backlog: client.Backlog{Group: name}, Consumers: len(l.Sessions), In: unknown, Done: unknown, Failed: unknown}
	}
	for _, x := range l.Sessions {
		if x.Stalled > 0 {
			g.Stalled++
		}
	}
	i, found := slices.BinarySearchFunc(w.Groups, name, func(g *Group, name string) int { return cmp.Compare(g.Group, name) })
	if !found {
		w.Groups = slices.Insert(w.Groups, i, g)
		return
	}
	w.Groups[i] = g
}

// Of returns the group with a name, or nil if it is unknown.
func (w *Work) Of(name string) *Group {
	i, found := slices.BinarySearchFunc(w.Groups, name, func(g *Group, name string) int { return cmp.Compare(g.Group, name) })
	if !found {
		return nil
	}
	return w.Groups[i]
}
