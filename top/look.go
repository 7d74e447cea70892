// Package top shows the work of a broker in a terminal, as it is at each moment: what waits, who holds what, and what
// fails. It asks the broker by package client for what is on the screen, and for no more.
package top

import (
	"context"
	"errors"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/summary"
)

// List is what can be listed of a group.
type List int

const (
	Leases List = iota
	Consumers
	Failures
	Everything // all of them, for one look
)

// Question is what a look is to tell.
type Question struct {
	Group string // empty: all groups
	List  List   // of the group
	Order client.LeaseOrder
}

// Look is what a broker has told at one moment.
type Look struct {
	Question
	At    time.Time         // of Stats and Backlog
	Stats map[string]uint64 // figures of the broker, by name
	// Backlog has a row for each topic and each group that reads it, or those of the group that was asked for.
	Backlog []client.Backlog
	Groups  []client.GroupSummary // all; nil if one group was asked for
	Stalled map[string]int        // consumers, by group; likewise
	Unread  []summary.UnreadTopic // likewise
	Cluster *client.ClusterStatus // nil for a single broker
	// FailedAttempts are those of all groups, by name. It is nil if the broker is too old to report them.
	FailedAttempts map[string]client.FailedAttempts

	// Of the group that was asked for.
	Leases   []*client.Lease // the first ones in the order that was asked for, if there are very many
	Sessions []*client.SessionStatus
	Failures []*summary.Kind
	Failed   uint64 // dead letters that Failures counts
}

const (
	// allLeases is up to how many leases a list has all of a group. The broker reads them page by page, and those at
	// the head of a sorted list one by one.
	allLeases   = 1000
	firstLeases = 100

	maxKinds = 1000        // errors that are told apart
	deadTime = time.Second // for which dead letters are gone through
)

// Ask looks at a broker.
func Ask(ctx context.Context, c *client.Client, q Question) (*Look, error) {
	l := &Look{Question: q, Stats: map[string]uint64{}}
	stats, err := c.Stats(ctx)
	if err != nil {
		return nil, err
	}
	for _, s := range stats {
		l.Stats[s.Name] = s.Value
	}
	l.At = time.Now()
	if _, isNode := l.Stats["cluster_term"]; isNode {
		if l.Cluster, err = c.Cluster(ctx); err != nil {
			return nil, err
		}
	}
	if l.FailedAttempts, err = c.FailedAttempts(ctx); err != nil && !errors.Is(err, client.ErrUnsupported) {
		return nil, err
	}
	if l.Backlog, err = c.Backlog(ctx, client.BacklogFilter{Group: q.Group}); err != nil {
		return nil, err
	}
	if q.Group == "" {
		if l.Groups, err = c.ListGroups(ctx); err == nil {
			l.Stalled, err = c.StalledConsumers(ctx)
		}
		if err == nil {
			l.Unread, err = summary.Unread(ctx, c, l.Backlog)
		}
		return l, err
	}
	for s, err := range c.Sessions(ctx, q.Group) {
		if err != nil {
			return nil, err
		}
		l.Sessions = append(l.Sessions, s)
	}
	if q.List == Leases || q.List == Everything {
		if err := l.askLeases(ctx, c); err != nil {
			return nil, err
		}
	}
	if q.List == Failures || q.List == Everything {
		began := time.Now()
		l.Failures, l.Failed, err = summary.Kinds(summary.DeadJobs(c, ctx, q.Group, client.DeadQuery{}), maxKinds, func() bool { return time.Since(began) > deadTime })
	}
	return l, err
}

func (l *Look) askLeases(ctx context.Context, c *client.Client) error {
	query := client.LeaseQuery{Max: allLeases}
	if sum := summary.ByGroup(l.Backlog)[l.Group]; sum != nil && sum.Leased > allLeases {
		query = client.LeaseQuery{Max: firstLeases, Sort: l.Order}
	}
	for x, err := range c.Leases(ctx, l.Group, query) {
		if err != nil {
			return err
		}
		l.Leases = append(l.Leases, x)
	}
	return nil
}
