package heartbeat

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Rules holds the rules of a group. The embedded GroupRules apply to new leases; use Of for an existing lease.
type Rules struct {
	protocol.GroupRules
	// InForce is the set of opt-in rules (see protocol.Rule.Named) that a request has set explicitly.
	InForce protocol.RuleSet
	Limits  Limits // derived from GroupRules and InForce

	totals  [maxTotals]codec.EarlierTotal // earlier values of MaxTotalMs, oldest first
	nTotals uint8
}

// Limits holds the numbers of failed attempts, by cause, at which a message becomes a dead letter. 0 means no limit.
type Limits struct{ Failures, Expiries, SessionLosses uint8 }

// maxTotals is the number of earlier values of MaxTotalMs that a group remembers. Beyond that, the two oldest are
// merged into the longer one, so that no lease gets less time than it was granted.
const maxTotals = 8

// Of returns the rules for the lease with the given fencing token. They are the current rules, except that the lease
// keeps the MaxTotalMs under which it was granted.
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

// set replaces the rules and recomputes Limits.
func (r *Rules) set(rules protocol.GroupRules, inForce protocol.RuleSet) {
	r.GroupRules, r.InForce = rules, inForce
	for i := range protocol.Rules {
		if x := &protocol.Rules[i]; x.Named && (!inForce.Has(x.Number) || x.Get(&rules) == x.Unlimited) {
			x.Set(&rules, 0)
		}
	}
	r.Limits = Limits{Failures: rules.MaxFailures, Expiries: rules.MaxExpiries, SessionLosses: rules.MaxSessionLosses}
}

// rememberTotal keeps ms, the previous value of MaxTotalMs, for the leases whose tokens are at most newest.
func (r *Rules) rememberTotal(ms, newest uint64) {
	// There is nothing to keep if the value is unchanged, or no lease was granted under it.
	if ms == r.MaxTotalMs || r.nTotals > 0 && r.totals[r.nTotals-1].Token == newest {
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

// readRules decodes the rules of a record or snapshot row. An unknown rule is an error, because this version could
// neither enforce nor preserve it.
func readRules(list []codec.Rule) (r protocol.GroupRules, inForce protocol.RuleSet, err error) {
	for _, stored := range list {
		x := protocol.RuleNumbered(stored.Number)
		switch {
		case x == nil:
			return r, 0, fmt.Errorf("group rule %d is unknown: a newer version of leasemq wrote it", stored.Number)
		case !x.Set(&r, stored.Value):
			return r, 0, fmt.Errorf("group rule %d (%s) is %d, which is too large", x.Number, x.Name, stored.Value)
		case x.Named && stored.InForce:
			inForce |= 1 << x.Number
		}
	}
	return r.WithLaterDefaults(), inForce, nil
}

// lastOfVersion5 is the highest rule number in format version 5.
const lastOfVersion5 = 23

// storedRules is the inverse of readRules. It omits rules that are 0. It also omits rules that were added after format
// version 5 if they have their default. Stored records rely on those defaults, which must therefore never change.
func storedRules(r *protocol.GroupRules, inForce protocol.RuleSet) (list []codec.Rule) {
	for i := range protocol.Rules {
		if x := &protocol.Rules[i]; x.Get(r) != 0 && (x.Number <= lastOfVersion5 || x.Get(r) != x.Default) {
			list = append(list, codec.Rule{Number: x.Number, InForce: !x.Named || inForce.Has(x.Number), Value: x.Get(r)})
		}
	}
	return list
}

// GroupRecord returns the record that creates a group or changes its rules.
func GroupRecord(op codec.Op, id uint32, name string, rules *protocol.GroupRules, inForce protocol.RuleSet) *codec.GroupRules {
	return &codec.GroupRules{Op: op, ID: id, Rules: storedRules(rules, inForce), Name: []byte(name)}
}

// oldRules converts group rules from format version 1, as stored in a GROUP record or a snapshot row. It copies every
// stored value, and gives the rules that were added later their defaults. Version 1 does not record which rules a
// request set explicitly, so callers treat the opt-in limits (see protocol.Rule.Named) as not in force.
func oldRules(r *codec.Rules) protocol.GroupRules {
	return protocol.GroupRules{
		InvisibleMs: r.InvisibleMs, MaxInvisibleMs: r.MaxInvisibleMs, MaxRenewals: r.MaxRenewals, MaxTotalMs: r.MaxTotalMs,
		HeartbeatMs: r.HeartbeatMs, SessionTimeoutMs: r.SessionTimeoutMs,
		BackOff: protocol.BackOff(r.BackOff), BackOffMinMs: r.BackOffMinMs, BackOffMaxMs: r.BackOffMaxMs,
		MaxFailures: r.MaxFailures, MaxExpiries: r.MaxExpiries, MaxSessionLosses: r.MaxSessionLosses,
		MaxInFlight: r.MaxInFlight, HoldMs: r.HoldMs,
	}.WithLaterDefaults()
}
