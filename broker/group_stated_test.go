package broker

import (
	"strings"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func (c *conn) stateRules(group string, rules protocol.GroupRules) {
	c.ok(protocol.OpStateRules, 0, &protocol.GroupRequest{Name: group, Rules: rules}, nil)
}

func (r *rig) writeStatedRules(group string) {
	c := r.dialWithFeatures()
	c.createGroup(group, protocol.GroupRules{})
	c.stateRules(group, protocol.GroupRules{Ordered: true, MaxRate: 30, RatePerMs: 60_000})
}

func TestAGroupGetsOnlyTheStatedRulesThatAreStricter(t *testing.T) {
	t.Parallel()
	type rules = protocol.GroupRules
	const hour = 3_600_000
	for name, x := range map[string]struct{ has, stated, want rules }{
		"order":                      {rules{}, rules{Ordered: true, OnDead: protocol.OnDeadHold}, rules{Ordered: true, OnDead: protocol.OnDeadHold}},
		"order in a fair group":      {rules{Fair: true}, rules{Ordered: true}, rules{Ordered: true}},
		"fairness":                   {rules{}, rules{Fair: true}, rules{Fair: true}},
		"fairness beside order":      {rules{Ordered: true}, rules{Fair: true}, rules{Ordered: true}},
		"no order":                   {rules{Ordered: true}, rules{Unordered: true}, rules{Ordered: true}},
		"first limits":               {rules{}, rules{MaxPerKey: 3, MaxKeyRate: 5, MaxInFlight: 7}, rules{MaxPerKey: 3, MaxKeyRate: 5, MaxInFlight: 7}},
		"a lower and a higher limit": {rules{MaxPerKey: 3, MaxKeyRate: 5}, rules{MaxPerKey: 2, MaxKeyRate: 6}, rules{MaxPerKey: 2, MaxKeyRate: 5}},
		"no limits": {
			rules{MaxPerKey: 3, MaxRate: 5}, rules{MaxPerKey: protocol.UnlimitedPerKey, MaxRate: protocol.UnlimitedRate}, rules{MaxPerKey: 3, MaxRate: 5},
		},
		"a slower rate":            {rules{MaxRate: 1}, rules{MaxRate: 30, RatePerMs: 60_000}, rules{MaxRate: 30, RatePerMs: 60_000}},
		"a faster rate":            {rules{MaxRate: 30, RatePerMs: 60_000}, rules{MaxRate: 1}, rules{MaxRate: 30, RatePerMs: 60_000}},
		"a longer attempt":         {rules{MaxTotalMs: hour}, rules{MaxTotalMs: 2 * hour}, rules{MaxTotalMs: 2 * hour}},
		"a shorter attempt":        {rules{MaxTotalMs: 2 * hour}, rules{MaxTotalMs: hour}, rules{MaxTotalMs: 2 * hour}},
		"rules that end jobs":      {rules{}, rules{MaxTotalMs: hour, MaxFailures: 1, MaxRenewals: 1, HoldMs: hour, DeadForMs: hour}, rules{}},
		"order in assigned queues": {rules{Assigned: true}, rules{Ordered: true}, rules{Assigned: true}},
	} {
		r := newRig(t, nil)
		c := r.dialWithFeatures()
		c.createGroup("g", x.has)
		c.stateRules("g", x.stated)
		if got, want := r.groupRules("g").GroupRules, x.want.WithDefaults(); got != want {
			t.Errorf("%s: the group has %s, want %s", name, got.Flags(), want.Flags())
		}
	}
}

func TestAWorkerOfVersion011DoesNotUndoAnOperatorsChange(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c := r.dialWithFeatures()
	c.createGroup("g", protocol.GroupRules{Ordered: true})
	versions := []protocol.GroupRules{{Ordered: true, MaxPerKey: 5}, {Ordered: true, MaxPerKey: 3}}
	for _, stated := range versions {
		c.stateRules("g", stated)
	}
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{Unordered: true, MaxPerKey: 9}}, nil)
	r.again(func(when string) {
		for _, stated := range versions {
			r.dialWithFeatures().stateRules("g", stated)
		}
		if got := r.groupRules("g"); got.Ordered || got.MaxPerKey != 9 {
			t.Errorf("%s, the operator's change is undone: %s", when, got.Flags())
		}
	})
	if r.dialWithFeatures().stateRules("g", protocol.GroupRules{MaxPerKey: 4}); r.groupRules("g").MaxPerKey != 4 {
		t.Errorf("a new value is not applied: %s", r.groupRules("g").Flags())
	}
}

func TestOnlyAStatedRuleThatChangesTheGroupNeedsTheRightToManageIt(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.dial().createGroup("g", protocol.GroupRules{})
	r.dialled().addUser("root")
	r.as("root").addUser("worker", "consume group:g")
	ordered := &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{Ordered: true}}
	for range 2 { // a refused value is not remembered
		a := r.as("worker").call(protocol.OpStateRules, 0, ordered)
		if a.Status != protocol.NotAllowed || !strings.Contains(string(a.body), "leasemq group update g --ordered") {
			t.Fatalf("the worker gets %s: %q", a.Status, a.body)
		}
	}
	r.as("root").ok(protocol.OpUpdateGroup, 0, ordered, nil)
	r.as("worker").ok(protocol.OpStateRules, 0, ordered, nil)
	r.as("root").ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{Unordered: true}}, nil)
	r.as("worker").ok(protocol.OpStateRules, 0, ordered, nil)
	if r.groupRules("g").Ordered {
		t.Error("the operator's change is undone")
	}
}
