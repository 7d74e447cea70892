package leader

import (
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/broker/internal/declared"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/protocol"
)

// This file applies declarations to the rules and the filters of groups.

// rulesOf returns the rules of a group with their sources.
func (ld *Leader) rulesOf(id uint32) declared.Group {
	g, _ := ld.State.Sessions.GroupByID(id)
	return declared.Load(g.Rules.GroupRules, g.Rules.InForce, ld.State.Sources.OfRules(id))
}

// sourcesRecord returns the record that stores the sources of a group's rules, or nil if none is needed or possible.
func (ld *Leader) sourcesRecord(id uint32, rules *declared.Group) *codec.Sources {
	entries := rules.Entries()
	if ld.Journal.Format() < codec.SourcesFormat || slices.Equal(entries, ld.State.Sources.OfRules(id)) {
		return nil
	}
	return &codec.Sources{Group: id, Entries: entries}
}

// decideRules gives a group the rules that follow from its claims.
func (dc *declarations) decideRules(o *request.Request, id uint32) {
	if workers := dc.workersOf(id); len(workers) > 0 {
		dc.applyRules(o, id, workers, dc.hasUnknown(id))
	}
}

// workersOf returns the different declarations about a group's rules. The group may have an equal one for each of its topics.
func (dc *declarations) workersOf(id uint32) (workers []declared.Worker) {
	isListed := map[declared.Worker]bool{}
	for c := range dc.claimsOf(id) {
		repeatsLast := len(workers) > 0 && workers[len(workers)-1] == c.rules // much cheaper than the hash
		if !repeatsLast && !isListed[c.rules] {
			workers, isListed[c.rules] = append(workers, c.rules), true
		}
	}
	return workers
}

func (dc *declarations) applyRules(o *request.Request, id uint32, workers []declared.Worker, hasUnknown bool) {
	g, _ := dc.State.Sessions.GroupByID(id)
	if g.Rules.Assigned { // the worker's first pop reports that conflict
		return
	}
	before := dc.rulesOf(id)
	after := before.Decide(workers, hasUnknown)
	update, sources := after.Update(&before), dc.sourcesRecord(id, &after)
	if update == (protocol.GroupRules{}) && sources == nil {
		return
	}
	dc.write(id, node.SmallRecordBytes, func() {
		if sources != nil {
			dc.Tx.Append(sources)
		}
		if update != (protocol.GroupRules{}) {
			dc.admin.replaceRules(&g, update.Merge(g.Rules.GroupRules), update.Names())
			dc.noteChange(o, actionlog.Entry{Action: "group update", Group: dc.State.Sessions.GroupName(id), Details: update.Flags()})
		}
	})
}

// checkLimits refuses a starting worker that newly states a stricter limit or order, if that cannot be applied.
func (dc *declarations) checkLimits(o *request.Request, g *heartbeat.Group, stated *protocol.GroupRules) error {
	rules, name := dc.rulesOf(g.ID), dc.State.Sessions.GroupName(g.ID)
	right := request.Right{Action: protocol.MayManage, Of: protocol.NamesOfGroups, Name: name}
	unseen := declared.Seen(dc.State.Sessions.Stated(g.ID)).OtherLimits(stated)
	switch update := rules.NewLimits(&unseen); {
	case g.Rules.Assigned, update == protocol.GroupRules{}:
		return nil
	case !right.HeldBy(o.User):
		return request.Refusal(protocol.NotAllowed, 0, fmt.Sprintf("the worker states a rule that its group lacks, and %s to apply it: "+
			"run leasemq group update %s %s", right.LackedBy(o.User), name, update.Flags()))
	}
	return dc.Tx.Admit(node.NewState(node.SmallRecordBytes))
}

// stateRules serves STATE_RULES, with which a worker of version 0.11 declares its limits and the timeout of its tasks. A
// value that a broker of that version has seen is not applied again if an operator may have overridden it.
func (dc *declarations) stateRules(o *request.Request, r *protocol.GroupRequest) {
	o.Action = nil // applyRules logs a change
	g, ok := dc.Group(o, r.Name)
	if !ok || o.Refused(dc.admin.checkKeyPeriod(r.Rules.KeyRatePerMs)) || o.Refused(dc.checkLimits(o, &g, &r.Rules)) {
		return
	}
	rules := dc.rulesOf(g.ID)
	overridden := rules.MayHaveOverridden(dc.State.Sessions.Stated(g.ID))
	w := declared.Worker{
		Stated: overridden.OtherLimits(&r.Rules), Needs: protocol.GroupRules{MaxTotalMs: r.Rules.MaxTotalMs},
		MayChange: request.Right{Action: protocol.MayManage, Of: protocol.NamesOfGroups, Name: r.Name}.HeldBy(o.User),
	}
	dc.tightenFor(o, &g, w)
}

// tightenFor applies the safer values of a worker that has no claim.
func (dc *declarations) tightenFor(o *request.Request, g *heartbeat.Group, w declared.Worker) {
	dc.noteUnknown(g.ID, dc.NowMs()+int64(g.Rules.SessionTimeoutMs))
	dc.applyRules(o, g.ID, append(dc.workersOf(g.ID), w), true)
}

// handBack serves HAND_BACK.
func (dc *declarations) handBack(o *request.Request, r *protocol.HandBackRequest) {
	if dc.Journal.Format() < codec.SourcesFormat {
		o.Refuse(protocol.Unsupported, 0, "the cluster can hand a setting back once all of its nodes are upgraded")
		return
	}
	if o.Refused(dc.Tx.Admit(node.NewState(o.Reserved))) {
		return
	}
	switch r.Subject {
	case protocol.SubjectRules:
		if g, ok := dc.Group(o, r.Group); ok {
			rules := dc.rulesOf(g.ID)
			rules.HandBack(r.Rules)
			if rec := dc.sourcesRecord(g.ID, &rules); rec != nil {
				dc.Tx.Append(rec)
			}
			dc.decideRules(o, g.ID)
		}
	case protocol.SubjectFilter:
		if sub, ok := dc.Subscription(o, r.Group, r.Topic); ok && dc.State.Sources.IsOperatorsFilter(sub.Group, sub.Topic) {
			dc.Tx.Append(&codec.Sources{Group: sub.Group, Topic: sub.Topic})
			dc.decideTopic(o, sub.Group, r.Topic)
		}
	case protocol.SubjectUniqueRule:
		dc.sender.HandBackUniqueRule(o, r.Topic, r.Name)
		dc.decideTasks(o, r.Topic)
	case protocol.SubjectSchedule:
		dc.decideTasks(o, dc.schedules.HandBack(o, r.Name))
	}
}

// decideTopic decides what the claims of a group say about a topic.
func (dc *declarations) decideTopic(o *request.Request, group uint32, topic string) {
	dc.decideTasks(o, topic)
	slot, ok := dc.State.Topics.Named(topic)
	if !ok {
		return
	}
	sub, ok := dc.State.Leases.Find(group, dc.State.Topics.At(slot).ID)
	if !ok || dc.State.Sources.IsOperatorsFilter(group, sub.Topic) {
		return
	}
	if filter, added := dc.withDeclaredTags(group, topic, dc.State.Leases.Filter(sub.Slot)); len(added) > 0 {
		dc.write(group, node.SmallRecordBytes, func() {
			dc.subs.replaceFilter(&sub, filter)
			dc.noteChange(o, actionlog.Entry{
				Action: "group filter", Group: dc.State.Sessions.GroupName(group), Topic: topic, Details: "adds " + strings.Join(added, ","),
			})
		})
	}
}

// withDeclaredTags returns a filter with the tags that the workers of a group name, and those that it has added. It adds none
// beside a session that has not declared, because a pop of that session would then be refused.
func (dc *declarations) withDeclaredTags(group uint32, topic string, filter []uint64) (wider []uint64, added []string) {
	if len(filter) == 0 || codec.IsUnsubscribed(filter) || dc.hasUndeclared(group) {
		return filter, nil
	}
	for c := range dc.claimsOf(group) {
		if c.Topic != topic || !c.key.mayManageGroup {
			continue
		}
		missing := slices.DeleteFunc(slices.Clone(c.Tags), func(tag string) bool { return slices.Contains(filter, codec.TagHash(tag)) })
		if hashes := filterHashes(missing); len(filter)+len(hashes) <= codec.MaxFilterTags {
			filter, added = slices.Sorted(slices.Values(slices.Concat(filter, hashes))), append(added, missing...)
		}
	}
	return filter, added
}

// postponesOtherTags reports whether a session has declared its tags, and so postpones a job with another.
func (dc *declarations) postponesOtherTags(session uint64) bool {
	c := dc.bySession[session]
	return c != nil && len(c.Tags) > 0
}

// claimFilter notes that an operator has set the filter of a group on a topic. The caller has reserved room for the record.
func (ld *Leader) claimFilter(group, topic uint32) {
	if ld.Journal.Format() >= codec.SourcesFormat && !ld.State.Sources.IsOperatorsFilter(group, topic) {
		ld.Tx.Append(&codec.Sources{Group: group, Topic: topic, Entries: []codec.SourceEntry{{Kind: uint8(protocol.SourceOperator)}}})
	}
}
