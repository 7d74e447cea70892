package leader

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/broker/internal/declared"
	"github.com/leasemq/leasemq/broker/internal/leader/priority"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// createGroup appends and applies the records of a new group. The rules in named are the operator's, and the others in set apply
// unless a worker states another value. All remaining rules are left to workers and their profiles.
func (ad *admin) createGroup(name string, rules protocol.GroupRules, named, set protocol.RuleSet) error {
	inForce := rules.Names()
	rules = rules.WithDefaults()
	if err := cmp.Or(protocol.CheckName("group", name), ad.checkRules(&rules), rules.CheckPeriods()); err != nil {
		return err
	}
	if name == sites.Group {
		return request.Refusal(protocol.Invalid, 0, "the group name "+name+" is reserved for the broker")
	}
	if ad.State.Sessions.GroupCount() >= ad.Limits.Groups {
		return node.AtLimit("groups", "groups", ad.Limits.Groups)
	}
	if err := ad.Tx.Admit(node.NewState(node.SmallRecordBytes)); err != nil {
		return err
	}
	ad.subs.resolvePause(&rules, rules.PauseMs)
	if err := ad.resolveStart(&rules, rules.From); err != nil {
		return err
	}
	id := ad.State.Sessions.NextGroupID()
	ad.writeRules(codec.OpCreate, id, name, protocol.GroupRules{}, rules, inForce)
	sources := declared.NewGroup(ad.declarations.RulesOf(id).Rules)
	sources.Name(named, set)
	ad.declarations.StoreSources(id, &sources)
	return nil
}

// checkRules refuses rules that are invalid, or that some node of the cluster could not read.
func (ad *admin) checkRules(rules *protocol.GroupRules) error {
	return cmp.Or(rules.Validate(), ad.checkKeepResults(rules.KeepResultsMs), ad.checkMaxRunning(rules.MaxRunning),
		ad.checkBursts(rules), checkBudgets(rules, ad.Journal.Format()))
}

func (ad *admin) checkMaxRunning(limit uint32) error {
	if limit != 0 && limit != protocol.UnlimitedRunning && ad.Journal.Format() < codec.MaxRunningFormat {
		return request.Refusal(protocol.Unsupported, 0, "a group can have the rule max-running only when all nodes of "+
			"the cluster run version 0.13 or later: upgrade them")
	}
	return nil
}

func (ad *admin) checkBursts(rules *protocol.GroupRules) error {
	if max(rules.Burst, rules.KeyBurst) > 1 && ad.Journal.Format() < codec.BurstFormat {
		return request.Refusal(protocol.Unsupported, 0, "a rate can allow a burst only when all nodes of the cluster run "+
			"version 0.13 or later: upgrade them")
	}
	return nil
}

func (ad *admin) checkKeepResults(ms uint64) error {
	if ms != 0 && ms != protocol.DefaultKeepResultsMs && ad.Journal.Format() < codec.KeepResultsFormat {
		return request.Refusal(protocol.Unsupported, 0, "a group can keep results for another time than 24 hours only "+
			"when all nodes of the cluster run version 0.13 or later: upgrade them")
	}
	return nil
}

// writeRules appends the record that creates a group or replaces its rules old. inForce is the set of rules that
// requests have set explicitly.
func (ad *admin) writeRules(op codec.Op, id uint32, name string, old, rules protocol.GroupRules, inForce protocol.RuleSet) {
	hadKeyRules := ad.State.Leases.Keys.HasKeyRules(id)
	ad.Tx.Append(heartbeat.GroupRecord(op, id, name, &rules, inForce))
	ad.subs.awaitRules(id)
	if !hadKeyRules || rules.Fair && !old.Fair { // a fair group also counts the leases of messages without a key
		ad.keys.FindUnkeyed(id)
		ad.keys.LearnKeys(id)
	}
	if op == codec.OpUpdate && rules.Ordered && !old.Ordered {
		ad.late.Rescan()
	}
	ad.subs.notePause(id)
	ad.warnOfFewHeartbeats(name, old, rules)
}

// handleCreateGroup serves CREATE_GROUP. Workers may send it too, so its rules are not the operator's.
func (ad *admin) handleCreateGroup(o *request.Request, r *protocol.GroupRequest) {
	ad.createUnlessTaken(o, r, 0)
}

func (ad *admin) createUnlessTaken(o *request.Request, r *protocol.GroupRequest, named protocol.RuleSet) {
	if _, taken := ad.State.Sessions.GroupNamed(r.Name); taken {
		o.Refuse(protocol.GroupExists, 0, "the group exists")
		return
	}
	o.Refused(ad.createGroup(r.Name, r.Rules, named, r.Rules.Names()))
}

// putRules serves PUT_RULES.
func (ad *admin) putRules(o *request.Request, r *protocol.PutRulesRequest) {
	named, all, _ := r.Rules() // Validate has checked them
	if r.Create {
		ad.createUnlessTaken(o, &protocol.GroupRequest{Name: r.Name, Rules: all}, named.Names())
	} else {
		ad.changeRules(o, &protocol.GroupRequest{Name: r.Name, Rules: all}, named.Names())
	}
}

// readUpdateGroup does not validate the rules, because the request contains only the rules that change.
func readUpdateGroup(o *request.Request, b []byte) error {
	_, err := request.Decode[protocol.GroupRequest](o, b)
	return err
}

func (ad *admin) updateGroup(o *request.Request, r *protocol.GroupRequest) {
	ad.changeRules(o, r, r.Rules.Names())
}

// changeRules applies an operator's update, of which the rules in named become the operator's.
func (ad *admin) changeRules(o *request.Request, r *protocol.GroupRequest, named protocol.RuleSet) {
	g, ok := ad.Group(o, r.Name)
	if !ok {
		return
	}
	old := g.Rules.GroupRules
	rules := r.Rules.Merge(old)
	need := node.NewState(node.SmallRecordBytes)
	if rules.KeepResultsMs < old.KeepResultsMs { // this frees space, so it must work on a full disk
		need.Disk = journal.ForDrops
	}
	if o.Refused(ad.checkRules(&rules)) || o.Refused(ad.Tx.Admit(need)) {
		return
	}
	// An older release may have stored a misplaced period, which must not prevent other changes.
	if (old.CheckPeriods() == nil || r.Rules.RatePerMs != 0) && o.Refused(rules.CheckPeriods()) {
		return
	}
	if rules.Assigned != old.Assigned && !ad.mayChangeMode(o, &g, rules.Assigned) {
		return
	}
	ad.subs.resolvePause(&rules, r.Rules.PauseMs)
	if o.Refused(ad.resolveStart(&rules, r.Rules.From)) {
		return
	}
	ad.replaceRules(&g, rules, r.Rules.Names())
	sources := ad.declarations.RulesOf(g.ID)
	sources.RememberSeen(ad.State.Sessions.Stated(g.ID))
	sources.Name(named, r.Rules.Names())
	ad.declarations.StoreSources(g.ID, &sources)
	ad.declarations.DecideRules(o, g.ID)
}

// replaceRules gives a group valid rules, of which those in set have been set explicitly.
func (ad *admin) replaceRules(g *heartbeat.Group, rules protocol.GroupRules, set protocol.RuleSet) {
	old := g.Rules.GroupRules
	ad.writeRules(codec.OpUpdate, g.ID, ad.State.Sessions.GroupName(g.ID), old, rules, g.Rules.InForce|set)
	ad.stalls.RulesChanged(g.ID, &old, &rules)
	for _, slot := range ad.State.Leases.Subs.OfGroup(g.ID) { // a cap may have been raised
		ad.subs.markAllActive(slot)
	}
}

// warnOfFewHeartbeats warns when new rules let one or two late heartbeats end a session.
func (ad *admin) warnOfFewHeartbeats(group string, old, rules protocol.GroupRules) {
	if !rules.FewHeartbeats() ||
		old.HeartbeatMs == rules.HeartbeatMs && old.SessionTimeoutMs == rules.SessionTimeoutMs {
		return
	}
	ad.Later(func() {
		ad.Logger.Warn("the session timeout of a group is shorter than three heartbeat intervals: "+
			"a late heartbeat can end the session of a healthy consumer",
			"group", group, "heartbeat", time.Duration(rules.HeartbeatMs)*time.Millisecond,
			"session_timeout", time.Duration(rules.SessionTimeoutMs)*time.Millisecond)
	})
}

func (ad *admin) deleteGroup(o *request.Request, r *protocol.NameRequest) {
	g, ok := ad.Group(o, r.Name)
	if !ok {
		return
	}
	if g.Live > 0 {
		// Ending all sessions would hold the lock for an unbounded time, and the request is probably a mistake.
		o.Refuse(protocol.Invalid, uint64(g.Live), fmt.Sprintf("the group has %d live sessions", g.Live))
		return
	}
	subs := slices.Clone(ad.State.Leases.Subs.OfGroup(g.ID))
	ad.noteFinishedTopics(subs)
	ad.Tx.Append(&codec.Group{Op: codec.OpDelete, ID: g.ID, Name: []byte(r.Name)})
	ad.Retention.Dismiss(g.ID)
	ad.keys.ForgetGroup(g.ID)
	delete(ad.Measures.Groups, g.ID)
	ad.Tasks.Forget(g.ID, 0)
	ad.declarations.GroupDeleted(g.ID)
	ad.subs.groupDeleted(g.ID, subs)
}

// mayChangeMode refuses to switch a group between pops and assigned queues while it has consumers, or state that an
// assigned group cannot represent.
func (ad *admin) mayChangeMode(o *request.Request, g *heartbeat.Group, assigned bool) bool {
	if g.Live > 0 {
		o.Refuse(protocol.GroupModeConflict, uint64(g.Live), fmt.Sprintf("the group has consumers (%d): "+
			"stop them before you change --assigned; leasemq session list shows them", g.Live))
		return false
	}
	if !assigned {
		return true
	}
	if n := len(ad.State.Leases.Keys.OwnLimits(g.ID)); n > 0 {
		o.Refuse(protocol.GroupModeConflict, uint64(n), fmt.Sprintf("keys of the group (%d) have their own limits or a pause, "+
			"which an assigned group does not support: leasemq group keys shows them, "+
			"and leasemq group key --clear removes them", n))
		return false
	}
	var n uint64
	for _, slot := range ad.State.Leases.Subs.OfGroup(g.ID) {
		sub := ad.State.Leases.At(slot)
		n += sub.Leased + sub.Waiting + sub.Suspended + uint64(sub.Dead)
		for q := range ad.State.Leases.Queues(slot) {
			n += uint64(ad.State.Leases.Position(slot, uint16(q)).Parked)
		}
	}
	if n > 0 {
		o.Refuse(protocol.GroupModeConflict, n, fmt.Sprintf("the group has messages (%d) that are leased, "+
			"retrying, blocked or dead, and an assigned group "+
			"tracks only offsets: let a consumer finish them, and retry or drop the dead letters (leasemq dlq), "+
			"or reset the group (leasemq group reset --drop-dead)", n))
	}
	return n == 0 && !o.Refused(priority.CheckAssign(ad.State, g.ID))
}

// resolveStart converts the start that a request names for a group into a time on the delay clock. FromLatest becomes a
// time that includes only the messages stored from now on.
func (ad *admin) resolveStart(rules *protocol.GroupRules, named uint64) error {
	switch {
	case named == 0 || rules.From == 0:
	case named == protocol.FromLatest:
		rules.From = uint64(ad.Tx.NextMs())
	default:
		ms, err := ad.PastMs(named)
		if err != nil {
			return err
		}
		rules.From = uint64(ms)
	}
	return nil
}
