// Package top lets an operator watch a broker live in a terminal: its backlogs, leases, consumers and dead letters. It
// polls the broker through package client, and fetches only what the screen shows. The result of one poll is a Look.
//
// # Invariants
//
//   - The package only reads. It sends no request that changes the broker.
//   - At most one poll is current. A new poll cancels the previous one, whose answer is ignored.
//   - Polls run on their own goroutines, so a slow broker never blocks the keyboard.
//   - Text from clients, such as consumer ids, keys and errors, is escaped before it reaches the terminal.
//
// # Locks
//
// The package has no locks. Only Bubble Tea's event loop changes the screen's state, and a poll passes its result to
// that loop as a message.
package top

import (
	"context"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

// List selects one of the lists of a group.
type List int

const (
	Leases List = iota
	Consumers
	Failures
	Everything // all three lists, for printing once
)

// Question selects what a poll fetches.
type Question struct {
	Group string // empty for all groups
	List  List   // which list of Group to fetch
	Order admin.LeaseOrder
}

// Look is a sample of the broker's state: the result of one poll.
type Look struct {
	Question
	At    time.Time         // when Stats and Backlog were fetched
	Stats map[string]uint64 // the broker's metrics by name
	// Backlog has a row for each topic and each group that reads it. If Group is set, it has only that group's rows.
	Backlog []client.Backlog
	Groups  []admin.GroupSummary  // all groups; nil if Group is set
	Stalled map[string]int        // stalled consumers by group; nil if Group is set
	Unread  []summary.UnreadTopic // nil if Group is set
	Cluster *admin.ClusterStatus  // nil for a single broker
	// FailedAttempts are those of all groups, by name.
	FailedAttempts map[string]client.FailedAttempts
	// FailingTasks are the tasks that fail often, of Group or of all groups, the worst first.
	FailingTasks []client.TaskInfo

	// These are fetched only if Group is set.
	Leases   []*admin.Lease // with very many leases, only the first ones in Order
	Sessions []*client.SessionStatus
	Failures []*summary.Kind
	Failed   uint64 // the number of dead letters that Failures covers
}

const (
	// A group with up to allLeases leases is listed in full. Of a larger one, only the firstLeases in the sort order
	// are fetched, because the broker reads the leases of a sorted list one by one instead of in pages.
	allLeases   = 1000
	firstLeases = 100

	maxKinds = 1000        // the most kinds of error that are counted separately
	deadTime = time.Second // the time limit for scanning dead letters
)

// Ask polls the broker once.
func Ask(ctx context.Context, c *client.Client, q Question) (*Look, error) {
	l := &Look{Question: q, Stats: map[string]uint64{}}
	stats, err := admin.Stats(ctx, c)
	if err != nil {
		return nil, err
	}
	for _, s := range stats {
		l.Stats[s.Name] = s.Value
	}
	l.At = time.Now()
	if _, isNode := l.Stats["cluster_term"]; isNode {
		if l.Cluster, err = admin.Cluster(ctx, c); err != nil {
			return nil, err
		}
	}
	if l.FailedAttempts, err = c.FailedAttempts(ctx); err != nil {
		return nil, err
	}
	if l.Backlog, err = c.Backlog(ctx, client.BacklogFilter{Group: q.Group}); err != nil {
		return nil, err
	}
	if l.FailingTasks, _, err = summary.TroubledTasks(ctx, c, q.Group); err != nil {
		return nil, err
	}
	if q.Group == "" {
		if l.Groups, err = admin.ListGroups(ctx, c); err == nil {
			l.Stalled, err = plumbing.StalledConsumers(ctx, c)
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
	query := admin.LeaseQuery{Max: allLeases}
	if sum := summary.ByGroup(l.Backlog)[l.Group]; sum != nil && sum.Leased > allLeases {
		query = admin.LeaseQuery{Max: firstLeases, Sort: l.Order}
	}
	for x, err := range admin.Leases(ctx, c, l.Group, query) {
		if err != nil {
			return err
		}
		l.Leases = append(l.Leases, x)
	}
	return nil
}
