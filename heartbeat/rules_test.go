package heartbeat

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// record returns a GROUP_RULES record.
func record(op codec.Op, id uint32, rules protocol.GroupRules, inForce protocol.RuleSet) *codec.GroupRules {
	return GroupRecord(op, id, "g", &rules, inForce)
}

// Every rule is stored, and read again as it was.
func TestEveryRuleIsStored(t *testing.T) {
	var rules protocol.GroupRules
	for i := range protocol.Rules {
		if x := &protocol.Rules[i]; !x.Set(&rules, x.Least+1) && !x.Set(&rules, 1) {
			t.Fatal(x.Name)
		}
	}
	s := newStory(t)
	named := protocol.GroupRules{MaxExpiries: 5}.Names()
	s.append(record(codec.OpCreate, 2, rules, named|protocol.GroupRules{HoldMs: 1}.Names()))
	g, _ := s.registry.GroupByID(2)
	if g.Rules.GroupRules != rules || g.Rules.Limits != (Limits{Expiries: rules.MaxExpiries}) || g.Rules.InForce != named {
		t.Errorf("%+v of\n%+v", g.Rules, rules)
	}
}

// A limit applies only if a request has set it. An old record never sets one, because it stores the defaults too.
func TestLimitsInForce(t *testing.T) {
	s := newStory(t)
	filled := protocol.GroupRules{}.WithDefaults()
	s.append(&codec.Group{Op: codec.OpCreate, ID: 2, Name: []byte("g"), Rules: codec.Rules{
		InvisibleMs: filled.InvisibleMs, MaxInvisibleMs: filled.MaxInvisibleMs, MaxRenewals: filled.MaxRenewals,
		MaxTotalMs: filled.MaxTotalMs, HeartbeatMs: filled.HeartbeatMs, SessionTimeoutMs: filled.SessionTimeoutMs,
		BackOff: uint8(filled.BackOff), BackOffMinMs: filled.BackOffMinMs, BackOffMaxMs: filled.BackOffMaxMs,
		MaxFailures: filled.MaxFailures, MaxExpiries: filled.MaxExpiries, MaxSessionLosses: filled.MaxSessionLosses,
		MaxInFlight: filled.MaxInFlight, HoldMs: filled.HoldMs,
	}})
	want := func(what string, limits Limits) {
		t.Helper()
		if g, _ := s.registry.GroupByID(2); g.Rules.Limits != limits || g.Rules.GroupRules != filled {
			t.Errorf("%s: %+v", what, g.Rules)
		}
	}
	want("an old record", Limits{})
	s.append(record(codec.OpUpdate, 2, filled, 0))
	want("a new record without names", Limits{})
	s.append(record(codec.OpUpdate, 2, filled, protocol.GroupRules{MaxFailures: 16, MaxSessionLosses: 3}.Names()))
	want("two are named", Limits{Failures: 16, SessionLosses: 3})
	filled.MaxFailures = 255 // no limit
	s.append(record(codec.OpUpdate, 2, filled, protocol.GroupRules{MaxFailures: 255, MaxSessionLosses: 3}.Names()))
	want("one is taken away", Limits{SessionLosses: 3})
}

// Rules that a newer version wrote are refused, and change nothing.
func TestUnknownRules(t *testing.T) {
	for what, rule := range map[string]codec.Rule{
		"unknown": {Number: uint8(len(protocol.Rules) + 1), Value: 1}, "too large": {Number: 10, Value: 256},
	} {
		r := New()
		err := r.GroupRules(&codec.GroupRules{Op: codec.OpCreate, ID: 1, Rules: []codec.Rule{rule}, Name: []byte("g")}, 0, 0)
		if err == nil || !strings.Contains(err.Error(), what) || len(r.Groups()) != 0 {
			t.Errorf("%s: %v, %d groups", what, err, len(r.Groups()))
		}
		r.LoadCounters(2, 0)
		if err := r.LoadGroupRules(&codec.GroupRulesRow{ID: 1, Rules: []codec.Rule{rule}, Name: []byte("g")}); err == nil || !strings.Contains(err.Error(), what) {
			t.Errorf("%s, in a snapshot: %v", what, err)
		}
	}
}

// A lease keeps the MaxTotalMs under which it was granted. If the rule changes more often than the group can remember,
// the oldest leases get more time rather than less.
func TestTotalsOfLeases(t *testing.T) {
	r := newRand(t)
	for range 500 {
		var rules Rules
		granted := map[uint64]uint64{} // token to cap
		token := uint64(0)
		for range r.IntN(30) {
			for range r.IntN(3) {
				token++
				granted[token] = rules.MaxTotalMs
			}
			old := rules.MaxTotalMs
			rules.set(protocol.GroupRules{MaxTotalMs: r.Uint64N(4) * 1000}, 0)
			rules.rememberTotal(old, token)
		}
		exact := int(rules.nTotals) < maxTotals
		for token, want := range granted {
			got := rules.Of(token).MaxTotalMs
			if got != want && (exact || want == 0 || got != 0 && got < want) {
				t.Fatalf("token %d was granted with %d, has %d: %+v", token, want, got, rules)
			}
		}
		if got := rules.Of(token + 1); got != &rules.GroupRules {
			t.Fatalf("a new lease has %+v", got)
		}
	}
}

func randomRules(r *rand.Rand) (rules protocol.GroupRules) {
	for i := range protocol.Rules {
		if x := &protocol.Rules[i]; r.IntN(3) == 0 {
			x.Set(&rules, r.Uint64N(256))
		}
	}
	return rules
}
