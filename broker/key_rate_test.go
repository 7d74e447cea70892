package broker

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

const minuteMs, hourMs = 60_000, 3_600_000

// writeKeyRates leaves a group whose rate per key has a period, and a key with another one, for a mixed directory.
func (r *rig) writeKeyRates(group string) {
	c := r.greeted()
	c.createGroup(group, protocol.GroupRules{MaxKeyRate: 20, KeyRatePerMs: minuteMs})
	own := protocol.SetKeyLimitRequest{Running: protocol.UnlimitedPerKey, PerSecond: 100, PeriodMs: hourMs, Group: group, Key: "a"}
	c.ok(protocol.OpSetKeyLimit, 0, &own, nil)
}

func TestEachTenantGetsItsStartsPerMinuteAndNoMore(t *testing.T) {
	const quota, jobs, step = 20, 2*20 + 1, 50 * time.Millisecond
	tenants := testsize.Choose(50, 200, 1000)
	r := newRig(t, func(o *Options) { o.Internal.Verify = false })
	c, s := r.keyed(protocol.GroupRules{MaxKeyRate: quota, KeyRatePerMs: minuteMs, SessionTimeoutMs: 300_000})
	var keys []string
	for i := range tenants {
		keys = append(keys, fmt.Sprintf("t%04d-", i))
	}
	for range jobs {
		c.sendKeys(keys...) // the body is the same in each round
	}
	starts := map[string][]time.Duration{}
	began := r.clock.mono
	for started := 0; started < tenants*jobs; r.advance(step) {
		if r.clock.mono-began > 2*(time.Minute+quota*step)+time.Second {
			t.Fatalf("only %d of %d jobs have started in two minutes", started, tenants*jobs)
		}
		var got []string
		for {
			bodies, receipts := c.take(s, protocol.MaxPopMessages)
			if len(bodies) == 0 {
				break
			}
			c.ack(s, receipts...)
			got = append(got, bodies...)
		}
		for _, tenant := range got {
			starts[tenant] = append(starts[tenant], r.clock.mono)
		}
		if started += len(got); len(got) > 0 && (started == 5*tenants || started == 25*tenants) {
			if started == 25*tenants {
				r.take()
			}
			r.restart()
			c = r.dial()
		}
	}
	for tenant, at := range starts {
		for i := quota; i < len(at); i++ {
			if at[i]-at[i-quota] < time.Minute {
				t.Fatalf("%s has %d starts between %v and %v", tenant, quota+1, at[i-quota], at[i])
			}
		}
	}
}

// wantNextStartAfter checks that the next job starts after about d, and acks it.
func (c *conn) wantNextStartAfter(session uint64, d time.Duration) {
	c.r.t.Helper()
	const margin = 100 * time.Millisecond
	c.r.advance(d - margin)
	if got, _ := c.take(session, 1); len(got) > 0 {
		c.r.t.Fatalf("%q has started before %v", got, d)
	}
	c.r.advance(2 * margin)
	got, receipts := c.take(session, 10)
	if len(got) != 1 {
		c.r.t.Fatalf("%q have started after %v, want one job", got, d)
	}
	c.ack(session, receipts...)
}

func TestACorrectedRateEndsTheLongWaitOfAKey(t *testing.T) {
	const none = protocol.UnlimitedPerKey
	slowKey := &protocol.SetKeyLimitRequest{Running: none, PerSecond: 1, PeriodMs: hourMs, Group: "g", Key: "a"}
	slowGroup := protocol.GroupRules{MaxKeyRate: 1, KeyRatePerMs: hourMs}
	usual := protocol.GroupRules{MaxKeyRate: 20, KeyRatePerMs: minuteMs}
	for name, x := range map[string]struct {
		rules      protocol.GroupRules
		own        *protocol.SetKeyLimitRequest
		op         protocol.Opcode
		correction protocol.Body
	}{
		"the group's rate": {slowGroup, nil, protocol.OpUpdateGroup, &protocol.GroupRequest{Name: "g", Rules: usual}},
		"a new own rate": {slowGroup, nil, protocol.OpSetKeyLimit,
			&protocol.SetKeyLimitRequest{Running: none, PerSecond: 20, PeriodMs: minuteMs, Group: "g", Key: "a"}},
		"a cleared own rate": {usual, slowKey, protocol.OpSetKeyLimit, &protocol.SetKeyLimitRequest{Delete: true, Group: "g", Key: "a"}},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			x.rules.SessionTimeoutMs = 300_000
			_, s := r.keyed(x.rules)
			c := r.greeted()
			if x.own != nil {
				c.ok(protocol.OpSetKeyLimit, 0, x.own, nil)
			}
			c.sendKeys("a", "a", "a")
			_, receipts := c.take(s, 10)
			c.ack(s, receipts...)
			r.advance(time.Minute)
			r.again(func(when string) {
				c = r.greeted()
				if got, _ := c.take(s, 10); len(got) > 0 {
					t.Fatalf("%s, %q has started within the hour", when, got)
				}
			})
			c.ok(x.op, 0, x.correction, nil)
			c.wantNextStartAfter(s, 3*time.Second)
			c.wantNextStartAfter(s, 3*time.Second)
		})
	}
}

func TestThePeriodOfTheGroupsRateIsRefusedBesideOnlyAKeysRate(t *testing.T) {
	c := newRig(t, nil).greeted()
	with := func(rules protocol.GroupRules) *protocol.GroupRequest {
		return &protocol.GroupRequest{Name: "g", Rules: rules}
	}
	misplaced := protocol.GroupRules{MaxKeyRate: 2, RatePerMs: minuteMs}
	c.wantRefusal(protocol.OpCreateGroup, with(misplaced), protocol.Invalid, "write the rate per key as 2/m")
	c.ok(protocol.OpCreateGroup, 0, with(protocol.GroupRules{MaxKeyRate: 2}), nil)
	c.wantRefusal(protocol.OpUpdateGroup, with(protocol.GroupRules{RatePerMs: minuteMs}), protocol.Invalid, "as 2/m")
	c.ok(protocol.OpUpdateGroup, 0, with(protocol.GroupRules{MaxRate: 100}), nil)
	c.ok(protocol.OpUpdateGroup, 0, with(misplaced), nil)
	c.ok(protocol.OpUpdateGroup, 0, with(protocol.GroupRules{MaxRate: protocol.UnlimitedRate}), nil)
}

func TestVersion1SeesNoPeriodOfAKeysRate(t *testing.T) {
	r := newRig(t, nil)
	r.keyed(protocol.GroupRules{MaxKeyRate: 20, KeyRatePerMs: minuteMs})
	current, old := r.greeted(), r.dial()
	old.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: 1, MaxVersion: 1, Features: protocol.Features}, nil)
	own := &protocol.SetKeyLimitRequest{Running: 1, PerSecond: 90, PeriodMs: minuteMs, Group: "g", Key: "a"}
	old.wantRefusal(protocol.OpSetKeyLimit, own, protocol.Invalid, "version 2")
	current.ok(protocol.OpSetKeyLimit, 0, own, nil)

	for c, want := range map[*conn]struct {
		periodMs, ownRate uint32
		ownPeriodsMs      []uint32
	}{current: {minuteMs, 90, []uint32{minuteMs}}, old: {0, 2, nil}} {
		var rules protocol.GroupRequest
		var group protocol.ShowGroupAnswer
		var keys protocol.ListKeysAnswer
		name := &protocol.NameRequest{Name: "g"}
		c.ok(protocol.OpShowRules, 0, name, &rules)
		c.ok(protocol.OpShowGroup, 0, name, &group)
		c.ok(protocol.OpListKeys, 0, name, &keys)
		if rules.Rules.KeyRatePerMs != want.periodMs || group.Rules.KeyRatePerMs != want.periodMs ||
			keys.Rows[0].PerSecond != want.ownRate || !slices.Equal(keys.PeriodsMs, want.ownPeriodsMs) {
			t.Errorf("got the periods %d and %d and the keys %+v, want %+v", rules.Rules.KeyRatePerMs, group.Rules.KeyRatePerMs, keys, want)
		}
	}
}
