package declarations

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/declared"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/protocol"
)

// This file applies declarations to the rules of groups.

// RulesOf returns the rules of a group with their sources.
func (dc *Declarations) RulesOf(id uint32) declared.Group {
	g, _ := dc.state.Sessions.GroupByID(id)
	return declared.Load(g.Rules.GroupRules, g.Rules.InForce, dc.state.Sources.OfRules(id))
}

// sourcesRecord returns the record that stores the sources of a group's rules, or nil if none is needed.
func (dc *Declarations) sourcesRecord(id uint32, rules *declared.Group) *codec.Sources {
	entries := rules.Entries(dc.log.Format())
	if slices.Equal(entries, dc.state.Sources.OfRules(id)) {
		return nil
	}
	return &codec.Sources{Group: id, Entries: entries}
}

// StoreSources stores the sources of a group's rules, if they have changed. The caller has reserved room for the
// record.
func (dc *Declarations) StoreSources(id uint32, rules *declared.Group) {
	if rec := dc.sourcesRecord(id, rules); rec != nil {
		dc.log.Append(rec)
	}
}

// rightToGroup returns what the user of a request may declare about a group that it reads from a topic. A user who may
// consume all of the group's topics can ack all of its jobs anyway. Format 15 cannot store the limits that such a user
// must not loosen.
func (dc *Declarations) rightToGroup(o *request.Request, id uint32, topic string) declared.Right {
	manage := request.Right{
		Action: protocol.MayManage, Of: protocol.NamesOfGroups, Name: dc.state.Sessions.GroupName(id),
	}
	if manage.HeldBy(o.User) {
		return declared.MayManage
	}
	mayConsume := func(topic string) bool {
		return request.Right{Action: protocol.MayConsume, Of: protocol.NamesOfTopics, Name: topic}.HeldBy(o.User)
	}
	isForeign := func(subSlot uint32) bool {
		topicSlot := dc.state.Topics.SlotOf(dc.state.Leases.At(subSlot).Topic)
		return !codec.IsUnsubscribed(dc.state.Leases.Filter(subSlot)) && !mayConsume(dc.state.Topics.Name(topicSlot))
	}
	if dc.log.Format() < codec.WorkersFormat || !mayConsume(topic) ||
		slices.ContainsFunc(dc.state.Leases.Subs.OfGroup(id), isForeign) {
		return declared.NoRight
	}
	return declared.MayConsumeAll
}

var maxFailuresRule = protocol.RuleWithFlag("max-failures")

// MaxFailuresOf returns the number of failures that makes a job dead if the last one is reported by s, or 0 for no
// limit.
func (dc *Declarations) MaxFailuresOf(s *heartbeat.Session, g *heartbeat.Group) uint8 {
	stored, _ := dc.state.Sessions.Worker(s.Slot)
	stated := stored.MaxFailures
	if c := dc.bySession[s.ID]; c != nil {
		stated = c.rules.Stated.MaxFailures
	}
	switch {
	case stated == 0, stated == g.Rules.Limits.Failures,
		declared.IsSetByOperator(dc.state.Sources.OfRules(g.ID), maxFailuresRule.Number):
		return g.Rules.Limits.Failures
	case uint64(stated) == maxFailuresRule.Unlimited:
		return 0
	}
	return stated
}

// DecideRules gives a group the rules that follow from its claims.
func (dc *Declarations) DecideRules(o *request.Request, id uint32) {
	if group := dc.byGroup[id]; group != nil && len(group.claims) > 0 {
		dc.applyRules(o, id, dc.workersOf(id))
	}
}

// RulesOfWorkers returns declared.Group.OfWorkers for the claims of a group.
func (dc *Declarations) RulesOfWorkers(id uint32) []protocol.RuleValue {
	if group := dc.byGroup[id]; group == nil || len(group.claims) == 0 {
		return nil
	}
	return dc.RulesOf(id).OfWorkers(dc.workersOf(id))
}

// workersOf returns the different declarations about the rules of a group that has claimants. The group may have an
// equal one for each of its topics.
func (dc *Declarations) workersOf(id uint32) declared.Workers {
	ws, nowMs := declared.Workers{HasUnknown: dc.hasUnknown(id)}, dc.log.NowMs()
	indexOf, i := map[declared.Code]int{}, 0
	for _, c := range dc.byGroup[id].claims {
		if c.isSettled(nowMs) && c.rules.Right != declared.NoRight {
			ws.Settled = append(ws.Settled, c.topic)
		}
		if c.isPast {
			ws.Past = append(ws.Past, declared.Worker{Code: c.rules})
			continue
		}
		if len(ws.Running) == 0 || ws.Running[i].Code != c.rules { // much cheaper than the hash
			var isListed bool
			if i, isListed = indexOf[c.rules]; !isListed {
				i = len(ws.Running)
				indexOf[c.rules], ws.Running = i, append(ws.Running, declared.Worker{Code: c.rules})
			}
		}
		ws.Running[i].Topics = append(ws.Running[i].Topics, c.topic)
	}
	return ws
}

func (dc *Declarations) applyRules(o *request.Request, id uint32, workers declared.Workers) {
	g, _ := dc.state.Sessions.GroupByID(id)
	if g.Rules.Assigned { // the worker's first pop reports that conflict
		return
	}
	if dc.log.Format() < codec.BudgetFormat { // some node could not read the rules that came with version 3
		for i := range workers.Running {
			w := &workers.Running[i]
			w.Stated, w.Profile = w.Stated.Known(2, protocol.FeatureRuleList), w.Profile.Known(2, protocol.FeatureRuleList)
		}
	}
	before := dc.RulesOf(id)
	after := before.Decide(workers)
	update, sources := after.Update(&before), dc.sourcesRecord(id, &after)
	if update == (protocol.GroupRules{}) && sources == nil {
		return
	}
	dc.write(id, node.SmallRecordBytes, func() {
		if sources != nil {
			dc.log.Append(sources)
		}
		if update != (protocol.GroupRules{}) {
			dc.admin.ReplaceRules(&g, update.Merge(g.Rules.GroupRules), update.Names())
			dc.noteChange(o, actionlog.Entry{
				Action: "group update", Group: dc.state.Sessions.GroupName(id), Details: update.Flags(),
			})
		}
	})
}

// checkLimits refuses a starting worker that newly states a stricter limit or order, if that cannot be applied.
func (dc *Declarations) checkLimits(o *request.Request, g *heartbeat.Group, code *declared.Code) error {
	if err := dc.admin.CheckStated(&code.Stated); err != nil {
		return err
	}
	rules, name := dc.RulesOf(g.ID), dc.state.Sessions.GroupName(g.ID)
	right := request.Right{Action: protocol.MayManage, Of: protocol.NamesOfGroups, Name: name}
	unseen := declared.Seen(dc.state.Sessions.Stated(g.ID)).OtherLimits(&code.Stated)
	switch update, mayApply := rules.NewLimits(&unseen, code.Right); {
	case g.Rules.Assigned, update == protocol.GroupRules{}:
		return nil
	case !mayApply:
		return request.Refusal(protocol.NotAllowed, 0, fmt.Sprintf("the worker states a rule that its group lacks, and %s to apply it: "+
			"run leasemq group update %s %s", right.LackedBy(o.User), name, update.Flags()))
	}
	return dc.log.Admit(node.SmallRecordBytes)
}

// StateRules serves STATE_RULES, with which a client that sends no DECLARE states its limits and the timeout of its
// tasks. A value from the stored list of stated values is not applied again if an operator may have overridden it.
func (dc *Declarations) StateRules(o *request.Request, r *protocol.GroupRequest) {
	o.Action = nil // applyRules logs a change
	g, ok := dc.names.Group(o, r.Name)
	if !ok {
		return
	}
	code := declared.Code{Stated: r.Rules, Needs: protocol.GroupRules{MaxTotalMs: r.Rules.MaxTotalMs}}
	if (request.Right{Action: protocol.MayManage, Of: protocol.NamesOfGroups, Name: r.Name}).HeldBy(o.User) {
		code.Right = declared.MayManage
	}
	if o.Refused(dc.checkLimits(o, &g, &code)) {
		return
	}
	rules := dc.RulesOf(g.ID)
	code.Stated = rules.MayHaveOverridden(dc.state.Sessions.Stated(g.ID)).OtherLimits(&r.Rules)
	dc.tightenFor(o, &g, declared.Worker{Code: code, Topics: []declared.Topic{declared.NoTopic}})
}

// tightenFor applies the safer values of a worker that has no claim.
func (dc *Declarations) tightenFor(o *request.Request, g *heartbeat.Group, w declared.Worker) {
	dc.noteUnknown(g.ID, dc.log.NowMs()+int64(g.Rules.SessionTimeoutMs))
	workers := dc.workersOf(g.ID)
	workers.Running = append(workers.Running, w)
	dc.applyRules(o, g.ID, workers)
}

// HandBackRules lets workers decide some rules of a group again. The caller has reserved room for the record.
func (dc *Declarations) HandBackRules(o *request.Request, id uint32, set protocol.RuleSet) {
	rules := dc.RulesOf(id)
	rules.HandBack(set)
	dc.StoreSources(id, &rules)
	dc.DecideRules(o, id)
}
