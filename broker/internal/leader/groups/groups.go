// Package groups creates groups, and changes their rules and the limits of their keys. The leader deletes them, because
// that ends subscriptions. The caller must hold the journal lock.
package groups

import (
	"cmp"
	"fmt"
	"math"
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

// Leader learns of the records that Groups has appended.
type Leader interface {
	// RulesWritten follows each record with the rules of a group. hadKeyRules is from before that record.
	RulesWritten(group uint32, op codec.Op, old, rules *protocol.GroupRules, hadKeyRules bool)
	// RulesReplaced follows RulesWritten if an operator or a worker has changed the rules.
	RulesReplaced(group uint32, old, rules *protocol.GroupRules)
	// KeyRulesBegun reports that the limit of one key has given a group its first rule about keys.
	KeyRulesBegun(group uint32)
}

// Declared knows who has set each rule of a group. The methods are those of declarations.Declarations.
type Declared interface {
	RulesOf(group uint32) declared.Group
	StoreSources(group uint32, rules *declared.Group)
	DecideRules(o *request.Request, group uint32)
}

// Groups administers the groups of a node.
type Groups struct {
	*node.Node
	leader   Leader
	declared Declared
}

// New returns the Groups of a node.
func New(nd *node.Node, leader Leader, declared Declared) *Groups {
	return &Groups{nd, leader, declared}
}

// Create appends and applies the records of a new group. The rules in named are the operator's, and the others in set
// apply unless a worker states another value. All remaining rules are left to workers and their profiles.
func (gs *Groups) Create(name string, rules protocol.GroupRules, named, set protocol.RuleSet) error {
	inForce := rules.Names()
	rules = rules.WithDefaults()
	if err := cmp.Or(protocol.CheckName("group", name), gs.checkRules(&rules), rules.CheckPeriods()); err != nil {
		return err
	}
	if name == sites.Group {
		return request.Refusal(protocol.Invalid, 0, "the group name "+name+" is reserved for the broker")
	}
	if gs.State.Sessions.GroupCount() >= gs.Limits.Groups {
		return node.AtLimit("groups", "groups", gs.Limits.Groups)
	}
	if err := gs.Tx.Admit(node.NewState(node.SmallRecordBytes)); err != nil {
		return err
	}
	gs.resolvePause(&rules, rules.PauseMs)
	if err := gs.resolveStart(&rules, rules.From); err != nil {
		return err
	}
	id := gs.State.Sessions.NextGroupID()
	gs.writeRules(codec.OpCreate, id, name, protocol.GroupRules{}, rules, inForce)
	sources := declared.NewGroup(gs.declared.RulesOf(id).Rules)
	sources.Name(named, set)
	gs.declared.StoreSources(id, &sources)
	return nil
}

// checkRules refuses rules that are invalid, or that some node of the cluster could not read.
func (gs *Groups) checkRules(rules *protocol.GroupRules) error {
	return cmp.Or(rules.Validate(), gs.checkKeepResults(rules.KeepResultsMs), gs.checkMaxRunning(rules.MaxRunning),
		gs.checkBursts(rules), checkBudgets(rules, gs.Journal.Format()))
}

// CheckStated refuses the limits that a worker states if some node of the cluster could not read them.
func (gs *Groups) CheckStated(rules *protocol.GroupRules) error {
	return cmp.Or(gs.checkMaxRunning(rules.MaxRunning), checkBudgets(rules, gs.Journal.Format()))
}

// checkBudgets refuses budgets while some node of the cluster could not read them.
func checkBudgets(rules *protocol.GroupRules, format uint32) error {
	isSet := func(units uint32) bool { return units != 0 && units != protocol.UnlimitedUnits }
	hasPeriod := protocol.IsLongPeriod(max(rules.BudgetPerMs, rules.KeyBudgetPerMs))
	if format < codec.BudgetFormat && (isSet(rules.Budget) || isSet(rules.KeyBudget) || hasPeriod) {
		return request.Refusal(protocol.Unsupported, 0, "a group can have a budget only when all nodes of the cluster "+
			"run version 0.13 or later: upgrade them")
	}
	return nil
}

func (gs *Groups) checkMaxRunning(limit uint32) error {
	if limit != 0 && limit != protocol.UnlimitedRunning && gs.Journal.Format() < codec.MaxRunningFormat {
		return request.Refusal(protocol.Unsupported, 0, "a group can have the rule max-running only when all nodes of "+
			"the cluster run version 0.13 or later: upgrade them")
	}
	return nil
}

func (gs *Groups) checkBursts(rules *protocol.GroupRules) error {
	if max(rules.Burst, rules.KeyBurst) > 1 && gs.Journal.Format() < codec.BurstFormat {
		return request.Refusal(protocol.Unsupported, 0, "a rate can allow a burst only when all nodes of the cluster run "+
			"version 0.13 or later: upgrade them")
	}
	return nil
}

func (gs *Groups) checkKeepResults(ms uint64) error {
	if ms != 0 && ms != protocol.DefaultKeepResultsMs && gs.Journal.Format() < codec.KeepResultsFormat {
		return request.Refusal(protocol.Unsupported, 0, "a group can keep results for another time than 24 hours only "+
			"when all nodes of the cluster run version 0.13 or later: upgrade them")
	}
	return nil
}

// writeRules appends the record that creates a group or replaces its rules old. inForce is the set of rules that
// requests have set explicitly.
func (gs *Groups) writeRules(
	op codec.Op, id uint32, name string, old, rules protocol.GroupRules, inForce protocol.RuleSet,
) {
	hadKeyRules := gs.State.Leases.Keys.HasKeyRules(id)
	gs.Tx.Append(heartbeat.GroupRecord(op, id, name, &rules, inForce))
	gs.leader.RulesWritten(id, op, &old, &rules, hadKeyRules)
	gs.warnOfFewHeartbeats(name, old, rules)
}

// ServeCreate serves CREATE_GROUP. Workers may send it too, so its rules are not the operator's.
func (gs *Groups) ServeCreate(o *request.Request, r *protocol.GroupRequest) {
	gs.createUnlessTaken(o, r, 0)
}

func (gs *Groups) createUnlessTaken(o *request.Request, r *protocol.GroupRequest, named protocol.RuleSet) {
	if _, taken := gs.State.Sessions.GroupNamed(r.Name); taken {
		o.Refuse(protocol.GroupExists, 0, "the group exists")
		return
	}
	o.Refused(gs.Create(r.Name, r.Rules, named, r.Rules.Names()))
}

// PutRules serves PUT_RULES.
func (gs *Groups) PutRules(o *request.Request, r *protocol.PutRulesRequest) {
	named, all, _ := r.Rules() // Validate has checked them
	if r.Create {
		gs.createUnlessTaken(o, &protocol.GroupRequest{Name: r.Name, Rules: all}, named.Names())
	} else {
		gs.changeRules(o, &protocol.GroupRequest{Name: r.Name, Rules: all}, named.Names())
	}
}

// ReadUpdate decodes an UPDATE_GROUP. It does not validate the rules, because the request contains only the rules that
// change.
func ReadUpdate(o *request.Request, b []byte) error {
	_, err := request.Decode[protocol.GroupRequest](o, b)
	return err
}

// Update serves UPDATE_GROUP.
func (gs *Groups) Update(o *request.Request, r *protocol.GroupRequest) {
	gs.changeRules(o, r, r.Rules.Names())
}

// changeRules applies an operator's update, of which the rules in named become the operator's.
func (gs *Groups) changeRules(o *request.Request, r *protocol.GroupRequest, named protocol.RuleSet) {
	g, ok := gs.Group(o, r.Name)
	if !ok {
		return
	}
	old := g.Rules.GroupRules
	rules := r.Rules.Merge(old)
	need := node.NewState(node.SmallRecordBytes)
	if rules.KeepResultsMs < old.KeepResultsMs { // this frees space, so it must work on a full disk
		need.Disk = journal.ForDrops
	}
	if o.Refused(gs.checkRules(&rules)) || o.Refused(gs.Tx.Admit(need)) {
		return
	}
	// An older release may have stored a misplaced period, which must not prevent other changes.
	if (old.CheckPeriods() == nil || r.Rules.RatePerMs != 0) && o.Refused(rules.CheckPeriods()) {
		return
	}
	if rules.Assigned != old.Assigned && !gs.mayChangeMode(o, &g, rules.Assigned) {
		return
	}
	gs.resolvePause(&rules, r.Rules.PauseMs)
	if o.Refused(gs.resolveStart(&rules, r.Rules.From)) {
		return
	}
	gs.ReplaceRules(&g, rules, r.Rules.Names())
	sources := gs.declared.RulesOf(g.ID)
	sources.RememberSeen(gs.State.Sessions.Stated(g.ID))
	sources.Name(named, r.Rules.Names())
	gs.declared.StoreSources(g.ID, &sources)
	gs.declared.DecideRules(o, g.ID)
}

// ReplaceRules gives a group valid rules, of which those in set have been set explicitly.
func (gs *Groups) ReplaceRules(g *heartbeat.Group, rules protocol.GroupRules, set protocol.RuleSet) {
	old := g.Rules.GroupRules
	gs.writeRules(codec.OpUpdate, g.ID, gs.State.Sessions.GroupName(g.ID), old, rules, g.Rules.InForce|set)
	gs.leader.RulesReplaced(g.ID, &old, &rules)
}

// warnOfFewHeartbeats warns when new rules let one or two late heartbeats end a session.
func (gs *Groups) warnOfFewHeartbeats(group string, old, rules protocol.GroupRules) {
	if !rules.FewHeartbeats() ||
		old.HeartbeatMs == rules.HeartbeatMs && old.SessionTimeoutMs == rules.SessionTimeoutMs {
		return
	}
	gs.Later(func() {
		gs.Logger.Warn("the session timeout of a group is shorter than three heartbeat intervals: "+
			"a late heartbeat can end the session of a healthy consumer",
			"group", group, "heartbeat", time.Duration(rules.HeartbeatMs)*time.Millisecond,
			"session_timeout", time.Duration(rules.SessionTimeoutMs)*time.Millisecond)
	})
}

// mayChangeMode refuses to switch a group between pops and assigned queues while it has consumers, or state that an
// assigned group cannot represent.
func (gs *Groups) mayChangeMode(o *request.Request, g *heartbeat.Group, assigned bool) bool {
	if g.Live > 0 {
		o.Refuse(protocol.GroupModeConflict, uint64(g.Live), fmt.Sprintf("the group has consumers (%d): "+
			"stop them before you change --assigned; leasemq session list shows them", g.Live))
		return false
	}
	if !assigned {
		return true
	}
	if n := len(gs.State.Leases.Keys.OwnLimits(g.ID)); n > 0 {
		o.Refuse(protocol.GroupModeConflict, uint64(n), fmt.Sprintf("keys of the group (%d) have their own limits or a pause, "+
			"which an assigned group does not support: leasemq group keys shows them, "+
			"and leasemq group key --clear removes them", n))
		return false
	}
	var n uint64
	for _, slot := range gs.State.Leases.Subs.OfGroup(g.ID) {
		sub := gs.State.Leases.At(slot)
		n += sub.Leased + sub.Waiting + sub.Suspended + uint64(sub.Dead)
		for q := range gs.State.Leases.Queues(slot) {
			n += uint64(gs.State.Leases.Position(slot, uint16(q)).Parked)
		}
	}
	if n > 0 {
		o.Refuse(protocol.GroupModeConflict, n, fmt.Sprintf("the group has messages (%d) that are leased, "+
			"retrying, blocked or dead, and an assigned group "+
			"tracks only offsets: let a consumer finish them, and retry or drop the dead letters (leasemq dlq), "+
			"or reset the group (leasemq group reset --drop-dead)", n))
	}
	return n == 0 && !o.Refused(priority.CheckAssign(gs.State, g.ID))
}

// resolveStart converts the start that a request names for a group into a time on the delay clock. FromLatest becomes a
// time that includes only the messages stored from now on.
func (gs *Groups) resolveStart(rules *protocol.GroupRules, named uint64) error {
	switch {
	case named == 0 || rules.From == 0:
	case named == protocol.FromLatest:
		rules.From = uint64(gs.Tx.NextMs())
	default:
		ms, err := gs.PastMs(named)
		if err != nil {
			return err
		}
		rules.From = uint64(ms)
	}
	return nil
}

// maxPauseMs keeps the end of a pause from overflowing.
const maxPauseMs = math.MaxInt64 / 2

// resolvePause converts the duration of a pause, if the request named one, to its end time.
func (gs *Groups) resolvePause(rules *protocol.GroupRules, named uint64) {
	if named != 0 && rules.PauseMs != 0 && rules.PauseMs != protocol.PauseForever {
		rules.PauseMs = uint64(gs.DelayNowMs()) + min(rules.PauseMs, maxPauseMs)
	}
}
