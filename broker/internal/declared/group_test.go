package declared

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

type rules = protocol.GroupRules

const minute, hour = 60_000, 3_600_000

var jobs = protocol.Profiles[0].Rules

var (
	orders, refunds = TopicNamed("orders"), TopicNamed("refunds")
	byDefault       = worker(Code{Profile: jobs, Right: MayManage})
)

func worker(c Code) Worker { return Worker{c, []Topic{orders}} }

func states(r rules) Worker { return worker(Code{Stated: r, Right: MayManage}) }

func consumer(r rules) Worker { return worker(Code{Stated: r, Right: MayConsumeAll}) }

// settled returns workers that have run for a session timeout.
func settled(running ...Worker) Workers {
	ws := Workers{Running: running}
	for _, w := range running {
		ws.Settled = append(ws.Settled, w.Topics...)
	}
	return ws
}

// stored returns g as it is loaded from a log with a format.
func stored(g Group, format uint32) Group { return Load(g.Rules, g.Rules.Names(), g.Entries(format)) }

// groupWith returns a group that an operator has created with the rules named, beside the stored rules of a profile.
func groupWith(named, preset rules) Group {
	all := named.Merge(preset)
	g := NewGroup(Load(all.WithDefaults(), all.Names(), nil).Rules)
	g.Name(named.Names(), preset.Names())
	return g
}

func TestDecide(t *testing.T) {
	elsewhere := Worker{Code{Right: MayManage}, []Topic{refunds}}
	needs := func(r rules) Worker { return worker(Code{Profile: jobs, Needs: r, Right: MayManage}) }
	noRate := rules{MaxRate: protocol.UnlimitedRate}
	slow, fast := rules{MaxRate: 6, RatePerMs: minute}, rules{MaxRate: 100, RatePerMs: 1000}
	for name, x := range map[string]struct {
		named, preset rules
		earlier, now  []Worker
		hasUnknown    bool
		want          rules // as an update of the group that the earlier workers have left
	}{
		"a rollback restores the rate":            {earlier: []Worker{states(fast)}, now: []Worker{states(slow)}, want: slow},
		"a deploy raises the rate":                {earlier: []Worker{states(slow)}, now: []Worker{states(rules{MaxRate: 100})}, want: fast},
		"the slowest key rate applies":            {now: []Worker{states(rules{MaxKeyRate: 1}), states(rules{MaxKeyRate: 20, KeyRatePerMs: minute})}, want: rules{MaxKeyRate: 20, KeyRatePerMs: minute}},
		"a deploy removes the rate":               {earlier: []Worker{states(slow)}, now: []Worker{states(rules{MaxRate: protocol.UnlimitedRate})}, want: rules{MaxRate: protocol.UnlimitedRate}},
		"the slowest rate applies":                {now: []Worker{states(fast), states(slow), states(rules{MaxRate: 1})}, want: slow},
		"the most lenient limit applies":          {now: []Worker{states(rules{MaxFailures: 3}), states(rules{MaxFailures: 9})}, want: rules{MaxFailures: 9}},
		"no limit is the most lenient":            {preset: rules{MaxTotalMs: hour}, now: []Worker{states(rules{MaxTotalMs: hour}), states(rules{MaxTotalMs: protocol.UnlimitedTotal})}, want: rules{MaxTotalMs: protocol.UnlimitedTotal}},
		"order excludes fairness":                 {earlier: []Worker{states(rules{Fair: true})}, now: []Worker{states(rules{Fair: true}), states(rules{Ordered: true})}, want: rules{Ordered: true, Unfair: true}},
		"a declared back-off stays":               {earlier: []Worker{states(rules{BackOff: protocol.BackOffFixed})}, now: []Worker{states(rules{BackOff: protocol.BackOffNone}), states(rules{BackOff: protocol.BackOffFixed})}},
		"a rate lapses in silence":                {earlier: []Worker{states(slow)}, now: []Worker{states(rules{})}, want: noRate},
		"another topic's silence changes nothing": {earlier: []Worker{states(slow)}, now: []Worker{elsewhere}},
		"order never lapses":                      {earlier: []Worker{states(rules{Ordered: true, OnDead: protocol.OnDeadHold})}, now: []Worker{states(rules{})}},
		"a stored value returns":                  {preset: rules{MaxFailures: 9}, earlier: []Worker{byDefault, states(rules{MaxFailures: 1})}, now: []Worker{byDefault}, want: rules{MaxFailures: 9}},
		"an adjusted rule returns":                {earlier: []Worker{byDefault, states(rules{MaxTotalMs: 3000})}, now: []Worker{byDefault}, want: rules{MaxTotalMs: 24 * hour, InvisibleMs: 30_000}},
		"a need lapses":                           {earlier: []Worker{needs(rules{MaxFailures: 41})}, now: []Worker{byDefault}, want: rules{MaxFailures: 25}},
		"a worker without a profile keeps one":    {earlier: []Worker{byDefault}, now: []Worker{states(rules{})}},
		"a stated value beats a profile":          {earlier: []Worker{byDefault}, now: []Worker{byDefault, states(rules{MaxFailures: 1})}, want: rules{MaxFailures: 1}},
		"a profile returns":                       {earlier: []Worker{byDefault, states(rules{MaxFailures: 1})}, now: []Worker{byDefault}, want: rules{MaxFailures: 25}},
		"a profile fills the defaults":            {named: rules{Ordered: true}, now: []Worker{byDefault}, want: jobs},
		"a profile keeps stored values":           {preset: protocol.Profiles[1].Rules, now: []Worker{byDefault}, want: rules{MaxRenewals: protocol.UnlimitedRenewals}},
		"more retries raise the limit":            {earlier: []Worker{needs(rules{MaxFailures: 6})}, now: []Worker{needs(rules{MaxFailures: 31})}, want: rules{MaxFailures: 31}},
		"a timeout raises a stored limit":         {preset: jobs, now: []Worker{needs(rules{MaxTotalMs: 48 * hour})}, want: rules{MaxTotalMs: 48 * hour}},
		"the operator wins":                       {named: rules{MaxFailures: 2, MaxPerKey: 3}, now: []Worker{worker(Code{Stated: rules{MaxPerKey: 9}, Needs: rules{MaxFailures: 31}, Right: MayManage})}},
		"a new stricter limit applies":            {named: rules{MaxPerKey: 3}, now: []Worker{states(rules{MaxPerKey: 2})}, want: rules{MaxPerKey: 2}},
		"the operator's limit returns":            {named: rules{MaxPerKey: 3}, earlier: []Worker{states(rules{MaxPerKey: 2})}, now: []Worker{states(rules{MaxPerKey: 9})}, want: rules{MaxPerKey: 3}},
		"the operator's fairness returns":         {named: rules{Fair: true}, earlier: []Worker{states(rules{Ordered: true})}, now: []Worker{states(rules{Unordered: true})}, want: rules{Unordered: true, Fair: true}},
		"it also returns in silence":              {named: rules{MaxPerKey: 3}, earlier: []Worker{states(rules{MaxPerKey: 2})}, now: []Worker{states(rules{})}, want: rules{MaxPerKey: 3}},
		"a consumer states rules":                 {preset: jobs, now: []Worker{consumer(rules{MaxFailures: 1, MaxPerKey: 2})}, want: rules{MaxFailures: 1, MaxPerKey: 2}},
		"a consumer overrides no operator":        {named: rules{MaxPerKey: 3, Fair: true}, now: []Worker{consumer(rules{MaxPerKey: 2, Ordered: true})}},
		"a consumer loosens no stored limit":      {preset: rules{MaxPerKey: 3, Ordered: true}, now: []Worker{consumer(rules{MaxPerKey: 9, Unordered: true})}},
		"nor does it in two steps":                {preset: rules{MaxPerKey: 3}, earlier: []Worker{consumer(rules{MaxPerKey: 2})}, now: []Worker{consumer(rules{MaxPerKey: 9})}, want: rules{MaxPerKey: 3}},
		"jobs are never kept for less":            {preset: rules{HoldMs: 2 * hour, DeadForMs: hour}, now: []Worker{states(rules{HoldMs: hour, DeadForMs: 2 * hour})}, want: rules{DeadForMs: 2 * hour}},
		"some rules never change":                 {now: []Worker{states(rules{PauseMs: hour, From: 1, Assigned: true})}},
		"an unknown worker only tightens": {
			preset: rules{MaxPerKey: 3, MaxInFlight: 5, MaxFailures: 5}, hasUnknown: true,
			now: []Worker{states(rules{MaxPerKey: 9, MaxInFlight: 4, MaxFailures: 1})}, want: rules{MaxInFlight: 4},
		},
		"without the right, nothing changes": {now: []Worker{worker(Code{Stated: slow, Profile: jobs})}},
		"without the right, a limit stays":   {earlier: []Worker{states(slow)}, now: []Worker{worker(Code{Stated: slow}), states(fast)}},
		"a default yields to a statement":    {now: []Worker{states(rules{HeartbeatMs: 20_000})}, want: rules{HeartbeatMs: 20_000, SessionTimeoutMs: minute}},
		"a statement yields to the operator": {named: rules{MaxTotalMs: minute}, now: []Worker{states(rules{InvisibleMs: hour})}, want: rules{InvisibleMs: minute}},
		"two statements end no job sooner": {
			now: []Worker{states(rules{InvisibleMs: hour}), states(rules{MaxTotalMs: minute})}, want: rules{InvisibleMs: hour, MaxTotalMs: hour},
		},
	} {
		before := groupWith(x.named, x.preset).Decide(settled(x.earlier...))
		now := settled(x.now...)
		now.HasUnknown = x.hasUnknown
		got := stored(before, codec.NewestFormat).Decide(now)
		if want := x.want.Merge(before.Rules); got.Rules != want {
			t.Errorf("%s: the change is %q, want %q", name, got.Update(&before).Flags(), x.want.Flags())
		}
		if applied := got.Update(&before).Merge(before.Rules); applied != got.Rules {
			t.Errorf("%s: the update leads to %s, and not to %s", name, applied.Flags(), got.Rules.Flags())
		}
		if again := stored(got, codec.NewestFormat).Decide(now); again.Rules != got.Rules ||
			!slices.Equal(again.Entries(codec.NewestFormat), got.Entries(codec.NewestFormat)) {
			t.Errorf("%s: a second decision changes %s", name, again.Update(&got).Flags())
		}
	}
}

func TestAnOperatorOverridesAStatedLimitUntilItIsHandedBack(t *testing.T) {
	limit := rules{MaxPerKey: 3}
	workers := settled(states(limit))
	g := groupWith(rules{}, rules{}).Decide(workers)
	g.Rules.MaxPerKey = 9
	g.Name(limit.Names(), limit.Names())
	if g = g.Decide(workers); g.Rules.MaxPerKey != 9 {
		t.Errorf("the operator's limit became %d", g.Rules.MaxPerKey)
	}
	g.HandBack(limit.Names())
	if g = g.Decide(workers); g.Rules.MaxPerKey != 3 {
		t.Errorf("after it was handed back, the limit is %d", g.Rules.MaxPerKey)
	}
}

func TestAValueFromFormat15LapsesOnlyAfterAWorkerHasStatedItAgain(t *testing.T) {
	for _, operators := range []uint32{0, 9} {
		limit, silent := settled(states(rules{MaxPerKey: 3})), settled(byDefault)
		g := stored(groupWith(rules{MaxPerKey: operators}, rules{}).Decide(limit), codec.WorkersFormat-1)
		for range 2 {
			if g = stored(g.Decide(silent), codec.NewestFormat); g.Rules.MaxPerKey != 3 {
				t.Errorf("beside silent workers, the limit became %d", g.Rules.MaxPerKey)
			}
		}
		if g = g.Decide(limit).Decide(silent); g.Rules.MaxPerKey != operators {
			t.Errorf("after it was stated again, the limit became %d, want %d", g.Rules.MaxPerKey, operators)
		}
	}
}

func TestAHandedBackValueLapsesOnlyAfterAWorkerHasStatedTheRule(t *testing.T) {
	g, silent := groupWith(rules{MaxPerKey: 9}, rules{}), settled(byDefault)
	g.HandBack(^protocol.RuleSet(0))
	if g = g.Decide(silent); g.Rules.MaxPerKey != 9 {
		t.Errorf("beside silent workers, the limit became %d", g.Rules.MaxPerKey)
	}
	if g = g.Decide(settled(states(rules{MaxPerKey: 3}))).Decide(silent); g.Rules.MaxPerKey != 0 {
		t.Errorf("after a canary, the limit is %d", g.Rules.MaxPerKey)
	}
}

func TestEveryRuleIsASettingUnlessWorkersNeverChangeIt(t *testing.T) {
	for _, x := range protocol.Rules {
		isSetting := false
		for i := range settings {
			isSetting = isSetting || settings[i].isIn(1<<x.Number)
		}
		never := x.Name == "pause" || x.Name == "start" || x.Name == "assigned" || x.Name == "unassigned"
		if isSetting == never {
			t.Errorf("the rule %s: workers decide it: %t", x.Name, isSetting)
		}
	}
}

func TestTheSaferUniqueRuleDropsMoreDuplicates(t *testing.T) {
	ascending := []protocol.UniqueRule{
		{Until: protocol.UniqueUntilStarted, ForMs: hour}, {Until: protocol.UniqueUntilStarted}, {Until: protocol.UniqueUntilEnded},
		{ForMs: 1000}, {}, {ForMs: hour},
	}
	for i := 1; i < len(ascending); i++ {
		if SaferUniqueRule(minute)(ascending[i], ascending[i-1]) <= 0 {
			t.Errorf("%s is not safer than %s", ascending[i], ascending[i-1])
		}
	}
}
