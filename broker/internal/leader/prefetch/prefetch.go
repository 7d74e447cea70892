// Package prefetch decides how many prefetched jobs a pop gets.
//
// A pop can mark a part of its jobs as prefetched. Those jobs start later than they are granted, which must harm neither
// the shares of a fair group (fair.go) nor the rate of a group (rate.go). A group with a budget or the rule max-running
// prefetches nothing, because such a job would take units or a place from a free handler elsewhere. In other groups, a
// pop gets all that it asks for.
package prefetch

import (
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/protocol"
)

// startWithinMs is the time from its grant in which a prefetched job has started, or its release has arrived.
const startWithinMs = protocol.MaxPrefetchWaitMs + 20

// Grants remembers the prefetched jobs that may not have started yet. Its methods need the journal lock.
type Grants struct {
	node *node.Node
	// newest has the newest prefetch of each session of a fair group, by session slot. Consumers start their jobs in
	// order, so an older one does not wait longer.
	newest map[subscription]map[uint32]grant
	// restricted has the subscriptions in which a pop could get only idle keys, because prefetched jobs were waiting.
	restricted map[subscription]bool
	rates      map[uint32]*rateUse // by group id
}

// subscription has the ids of a group and a topic. Unlike a slot, it stays valid after the subscription is deleted.
type subscription struct{ group, topic uint32 }

// Pop has the terms of a pop.
type Pop struct {
	Group, Topic uint32 // ids
	Session, Sub uint32 // slots
	ForHandlers  int    // how many of the requested jobs would start at once
	Prefetch     int    // how many would wait for a handler
	IsWaiting    bool   // the pop has waited at the broker, so its consumer had no backlog
}

func (p Pop) subscription() subscription { return subscription{p.Group, p.Topic} }

// grant is the prefetched part of one grant.
type grant struct {
	token uint64
	jobs  int
	endMs int64 // startWithinMs after the grant
}

// New returns Grants that know of no prefetched job. A new leader must call TakeOver for each group.
func New(nd *node.Node) *Grants {
	return &Grants{nd, map[subscription]map[uint32]grant{}, map[subscription]bool{}, map[uint32]*rateUse{}}
}

// Allowed returns how many prefetched jobs a pop may get in addition to those for its free handlers.
func (g *Grants) Allowed(p Pop, nowMs int64) int {
	if p.Prefetch == 0 || g.node.State.Leases.Keys.ForbidsPrefetch(p.Group) {
		return 0
	}
	table := g.node.State.Leases
	isFair := table.Keys.IsFair(p.Group)
	switch {
	case !isFair && !table.Keys.HasRates(p.Group):
		return p.Prefetch
	case p.IsWaiting, table.Keys.HasKeyRates(p.Group), table.Keys.HasBurst(p.Group):
		return 0
	}
	most := min(p.ForHandlers+p.Prefetch, g.roomInRate(p.Group, nowMs))
	if isFair {
		most = min(most, g.availableIdleKeys(p))
	}
	return max(most-p.ForHandlers, 0)
}

// NoteGrant is called when a pop has been granted that many jobs under a token.
func (g *Grants) NoteGrant(p Pop, token uint64, jobs int, nowMs int64) {
	prefetched := grant{token: token, jobs: jobs - p.ForHandlers, endMs: nowMs + startWithinMs}
	g.noteFairGrant(p, prefetched)
	g.noteRatedGrant(p.Group, jobs, prefetched, nowMs)
}
