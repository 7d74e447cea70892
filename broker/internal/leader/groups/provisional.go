package groups

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/protocol"
)

// A provisional group may serve only a single look at a topic, and must not keep the log forever. The source of its
// hold marks it, so an operator who sets the hold also makes it an ordinary group.
//
// The mark is written before the hold and removed after it. A crash between the two records therefore never leaves an
// ordinary group with the short hold.

// MakeProvisional marks a new group as provisional. The group stays ordinary if the log cannot store the mark yet.
func (gs *Groups) MakeProvisional(group uint32) {
	if gs.Journal.Format() >= state.ProvisionalFormat {
		gs.replaceHoldSource(group, protocol.SourceDefault, protocol.SourceProvisional)
		gs.setHold(group, protocol.ProvisionalHoldMs)
	}
}

// MakeOrdinary gives a provisional group the default hold.
func (gs *Groups) MakeOrdinary(group uint32) {
	if gs.State.IsProvisional(group) {
		gs.setHold(group, protocol.HoldForever)
		gs.replaceHoldSource(group, protocol.SourceProvisional, protocol.SourceDefault)
	}
}

func (gs *Groups) setHold(group uint32, holdMs uint64) {
	g, _ := gs.State.Sessions.GroupByID(group)
	rules := g.Rules.GroupRules
	rules.HoldMs = holdMs
	gs.writeRules(codec.OpUpdate, group, gs.State.Sessions.GroupName(group), g.Rules.GroupRules, rules, g.Rules.InForce)
}

// replaceHoldSource does nothing unless the source of the group's hold is old.
func (gs *Groups) replaceHoldSource(group uint32, old, source protocol.Source) {
	entries := slices.Clone(gs.State.Sources.OfRules(group))
	if i := slices.Index(entries, state.HoldSource(old)); i >= 0 {
		entries[i] = state.HoldSource(source)
		gs.Tx.Append(&codec.Sources{Group: group, Entries: entries})
	}
}

// CheckFirstGroup refuses to bind a provisional group to a topic that another group reads. The client cannot rule that
// out, because two groups may begin at once, and its user may not see every group.
func (gs *Groups) CheckFirstGroup(group, topic uint32) error {
	if len(gs.State.Leases.Subs.OfTopic(topic)) == 0 || !gs.State.IsProvisional(group) {
		return nil
	}
	return request.Refusal(protocol.GroupModeConflict, 0, fmt.Sprintf("another group reads the topic, so the provisional group %s "+
		"could lose its jobs: leasemq pop --create makes it an ordinary group, and leasemq peek only looks",
		gs.State.Sessions.GroupName(group)))
}
