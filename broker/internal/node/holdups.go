package node

import (
	"github.com/leasemq/leasemq/broker/internal/holdup"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// This file reads the facts of package holdup from the state. The leader adds those that only it knows. The methods need
// the lock.

// maxSessionsForFacts is how many sessions of a group AddSessionFacts reads.
const maxSessionsForFacts = 1024

// QueueLimits returns the limits on each queue of a subscription. rules are those of its group.
func (rd *Reader) QueueLimits(sub *lease.Sub, rules *protocol.GroupRules) holdup.Limits {
	return holdup.Limits{
		MaxInFlight:       int(rules.MaxInFlight),
		UnsettledPerQueue: rd.Limits.UnsettledQueue,
		UnsettledFree:     rd.Limits.Unsettled - rd.State.Leases.Unsettled(),
		BlockedFree:       rd.Limits.Parked - rd.State.Leases.Keys.Parked(),
		ShortOfMemory:     rd.HoldsForMemory(sub),
		NoNewKeys:         rd.HoldsNewKeys(sub.Group),
	}
}

// SessionFacts returns the facts of the session in a slot.
func (rd *Reader) SessionFacts(slot uint32) holdup.Session {
	leases := rd.State.Leases
	return holdup.Session{Leases: int(leases.Held(slot)), MaxLeases: rd.Limits.LeasesPerSession, RunsSuspect: leases.RunsAlone(slot)}
}

// SubscriptionFacts returns the facts of a subscription, except those of its sessions.
func (rd *Reader) SubscriptionFacts(sub *lease.Sub, nowMs int64) holdup.Subscription {
	leases := rd.State.Leases
	g, _ := rd.State.Sessions.GroupByID(sub.Group)
	return holdup.Subscription{
		Group:     holdup.Group{Paused: rd.PauseLeft(&g.Rules.GroupRules) > 0},
		Limits:    rd.QueueLimits(sub, &g.Rules.GroupRules),
		Assigned:  g.Rules.Assigned,
		Keyed:     leases.Keys.HasKeyRules(sub.Group),
		Consumers: int(g.Live),
		AtRate:    leases.Keys.AtRate(sub.Group, nowMs),
		Suspects:  int(leases.Suspects(sub.Slot)),
	}
}

// AddSessionFacts adds a group's oldest sessions to facts, which must already have the leader's part. It returns how many
// sessions it has read, and how many of those run a suspect.
func (rd *Reader) AddSessionFacts(facts *holdup.Subscription, group uint32) (read, runSuspects int) {
	ids, _ := rd.State.Sessions.LiveFrom(group, 0, maxSessionsForFacts)
	for _, id := range ids {
		if live, ok := rd.State.Sessions.Live(id); ok {
			s := rd.SessionFacts(live.Slot)
			facts.AddSession(id, s)
			if s.RunsSuspect {
				runSuspects++
			}
		}
	}
	return len(ids), runSuspects
}

// QueueFacts counts the jobs of a queue up to the offset end. Of the jobs in its key queues, readyOfKeys count as ready,
// and the others as blocked.
func QueueFacts(pos *lease.Position, end, readyOfKeys uint64) holdup.Queue {
	unread := int(end - pos.Next - uint64(pos.Ahead))
	return holdup.Queue{
		Leased:    int(pos.Leased),
		Unsettled: int(pos.Leased + pos.Waiting),
		Ready:     unread + int(pos.Ready+pos.Aside) + int(readyOfKeys),
		Blocked:   int(pos.Parked+pos.Returned) - int(readyOfKeys),
		New:       unread + int(pos.Parked),
		Unread:    unread,
	}
}
