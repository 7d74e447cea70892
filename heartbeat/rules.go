package heartbeat

import (
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Rules are the rules of a group. The fields of GroupRules are those for new leases.
type Rules struct {
	protocol.GroupRules
	// InForce has those rules that count only where a request has named them, if one has (protocol.Rule.Named).
	InForce protocol.RuleSet
	Limits  Limits // derived

	totals  [maxTotals]codec.EarlierTotal // replaced values of MaxTotalMs, oldest first
	nTotals uint8
}

// Limits are how often a message may fail before it is a dead letter. 0: no limit is in force.
type Limits struct{ Failures, Expiries, SessionLosses uint8 }

// maxTotals is how many replaced values of MaxTotalMs a group remembers. When there are more, the two oldest count as
// one, with the longer time: so no lease gets less than it was granted with.
const maxTotals = 8

// Of is the rules for the lease with a token: it keeps the MaxTotalMs under which it was granted.
func (r *Rules) Of(token uint64) *protocol.GroupRules {
	i := r.nTotals
	for i > 0 && token <= r.totals[i-1].Token {
		i--
	}
	if i == r.nTotals {
		return &r.GroupRules
	}
	own := r.GroupRules
	own.MaxTotalMs = r.totals[i].MaxTotalMs
	return &own
}

// set sets all rules.
func (r *Rules) set(rules protocol.GroupRules, inForce protocol.RuleSet) {
	r.GroupRules, r.InForce = rules, inForce
	for i := range protocol.Rules {
		if x := &protocol.Rules[i]; x.Named && (!inForce.Has(x.Number) || x.Get(&rules) == x.Unlimited) {
			x.Set(&rules, 0)
		}
	}
	r.Limits = Limits{Failures: rules.MaxFailures, Expiries: rules.MaxExpiries, SessionLosses: rules.MaxSessionLosses}
}

// replaceTotal notes that MaxTotalMs has changed from ms. newest is the newest token.
func (r *Rules) replaceTotal(ms, newest uint64) {
	if ms == r.MaxTotalMs || r.nTotals > 0 && r.totals[r.nTotals-1].Token == newest { // no lease was granted under it
		return
	}
	if r.nTotals == maxTotals {
		if first, second := r.totals[0].MaxTotalMs, &r.totals[1].MaxTotalMs; first == 0 || *second == 0 {
			*second = 0
		} else {
			*second = max(first, *second)
		}
		copy(r.totals[:], r.totals[1:])
		r.nTotals--
	}
	r.totals[r.nTotals] = codec.EarlierTotal{Token: newest, MaxTotalMs: ms}
	r.nTotals++
}

// readRules reads the rules of a record or a row. One that this program does not know is an error: it could neither
// follow the rule nor keep it.
func readRules(list []codec.Rule) (r protocol.GroupRules, inForce protocol.RuleSet, err error) {
	for _, stored := range list {
		x := protocol.RuleNumbered(stored.Number)
		switch {
		case x == nil:
			return r, 0, fmt.Errorf("group rule %d is not known: a newer version of leasemq has written it", stored.Number)
		case !x.Set(&r, stored.Value):
			return r, 0, fmt.Errorf("group rule %d (%s) is %d, which is too much", x.Number, x.Name, stored.Value)
		case x.Named && stored.InForce:
			inForce |= 1 << x.Number
		}
	}
	return r.WithLaterDefaults(), inForce, nil
}

// lastOfVersion5 is the last rule that programs of format version 5 know.
const lastOfVersion5 = 23

// storedRules is the reverse of readRules. Of the rules since format version 6 it leaves out those with their defaults,
// so that older segments can hold the rest: their defaults never change.
func storedRules(r *protocol.GroupRules, inForce protocol.RuleSet) (list []codec.Rule) {
	for i := range protocol.Rules {
		if x := &protocol.Rules[i]; x.Get(r) != 0 && (x.Number <= lastOfVersion5 || x.Get(r) != x.Default) {
			list = append(list, codec.Rule{Number: x.Number, InForce: !x.Named || inForce.Has(x.Number), Value: x.Get(r)})
		}
	}
	return list
}

// countNamed is the set of the rules that count only where a request has named them.
func countNamed() (s protocol.RuleSet) {
	for i := range protocol.Rules {
		if x := &protocol.Rules[i]; x.Named {
			s |= 1 << x.Number
		}
	}
	return s
}

// errOldLog says that a log segment of an old format can't hold the rules.
var errOldLog = errors.New("the log goes on in a segment of an old format, which has no room for such rules, until there is space for a new one")

// assignedVersion is the first format version whose segments can hold that queues are assigned, and what becomes of
// stalled sessions.
const assignedVersion = 6

// rateVersion is the first format version whose segments can hold the rate of a group.
const rateVersion = 7

// startVersion is the first format version whose segments can hold where a group begins, and what it does by key.
const startVersion = 5

// GroupRecord is the record that makes a group or changes its rules, for a log of a format version. Old ones can't
// hold all rules.
func GroupRecord(version uint32, op codec.Op, id uint32, name string, rules *protocol.GroupRules, inForce protocol.RuleSet) (codec.StateRecord, error) {
	if byKey := (protocol.GroupRules{Ordered: rules.Ordered, OnDead: rules.OnDead, MaxPerKey: rules.MaxPerKey, MaxKeyRate: rules.MaxKeyRate}); version < startVersion && (rules.From != 0 || byKey != (protocol.GroupRules{})) {
		return nil, errOldLog
	}
	if version < rateVersion && (rules.MaxRate != 0 || rules.RatePerMs > 1000) {
		return nil, errOldLog
	}
	if version >= 2 {
		stored := storedRules(rules, inForce)
		if version < assignedVersion && (rules.Assigned || stored[len(stored)-1].Number > lastOfVersion5) {
			return nil, errOldLog
		}
		return &codec.GroupRules{Op: op, ID: id, Rules: stored, Name: []byte(name)}, nil
	}
	old := codec.Rules{
		InvisibleMs: rules.InvisibleMs, MaxInvisibleMs: rules.MaxInvisibleMs, MaxRenewals: rules.MaxRenewals, MaxTotalMs: rules.MaxTotalMs,
		HeartbeatMs: rules.HeartbeatMs, SessionTimeoutMs: rules.SessionTimeoutMs,
		BackOff: uint8(rules.BackOff), BackOffMinMs: rules.BackOffMinMs, BackOffMaxMs: rules.BackOffMaxMs,
		MaxFailures: rules.MaxFailures, MaxExpiries: rules.MaxExpiries, MaxSessionLosses: rules.MaxSessionLosses,
		MaxInFlight: rules.MaxInFlight, HoldMs: rules.HoldMs,
	}
	if inForce&countNamed() != 0 || oldRules(&old) != *rules {
		return nil, errOldLog
	}
	return &codec.Group{Op: op, ID: id, Rules: old, Name: []byte(name)}, nil
}

// oldRules are the rules of a GROUP record or row. It never says that a request has named a limit.
func oldRules(r *codec.Rules) protocol.GroupRules {
	return protocol.GroupRules{
		InvisibleMs: r.InvisibleMs, MaxInvisibleMs: r.MaxInvisibleMs, MaxRenewals: r.MaxRenewals, MaxTotalMs: r.MaxTotalMs,
		HeartbeatMs: r.HeartbeatMs, SessionTimeoutMs: r.SessionTimeoutMs,
		BackOff: protocol.BackOff(r.BackOff), BackOffMinMs: r.BackOffMinMs, BackOffMaxMs: r.BackOffMaxMs,
		MaxFailures: r.MaxFailures, MaxExpiries: r.MaxExpiries, MaxSessionLosses: r.MaxSessionLosses,
		MaxInFlight: r.MaxInFlight, HoldMs: r.HoldMs,
	}.WithLaterDefaults()
}
