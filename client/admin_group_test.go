package client

import (
	"reflect"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func TestGroupOptions(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.Features = protocol.Features
		c, p := b.client(Options{})
		ctx := t.Context()
		var group protocol.GroupRequest
		call := func(op protocol.Opcode, f func() error, want protocol.GroupRules) {
			t.Helper()
			wait := going(f)
			if op == protocol.OpPutRules {
				var put protocol.PutRulesRequest
				p.answer(p.expect(op, &put), protocol.OK, nil)
				_, all, err := put.Rules()
				ok(t, err)
				group = protocol.GroupRequest{Name: put.Name, Rules: all}
			} else {
				p.answer(p.expect(op, &group), protocol.OK, nil)
			}
			ok(t, wait())
			if group.Name != "g" || group.Rules != want {
				t.Errorf("got %+v\nwant %+v", group, want)
			}
		}
		call(protocol.OpPutRules, func() error {
			return c.CreateGroupWith(ctx, "g", GroupOptions{
				Invisible: time.Minute, MaxInvisible: time.Hour, MaxRenewals: 5, MaxTotal: 2 * time.Hour, Heartbeat: time.Second, SessionTimeout: 3 * time.Second,
				BackOff: BackOffFixed, BackOffMin: 1500 * time.Millisecond, BackOffMax: 2 * time.Second, MaxInFlight: 7, Hold: 24 * time.Hour,
			})
		}, protocol.GroupRules{
			InvisibleMs: 60_000, MaxInvisibleMs: 3_600_000, MaxRenewals: 5, MaxTotalMs: 7_200_000, HeartbeatMs: 1000, SessionTimeoutMs: 3000,
			BackOff: protocol.BackOffFixed, BackOffMinMs: 1500, BackOffMaxMs: 2000, MaxInFlight: 7, HoldMs: 86_400_000,
		})
		call(protocol.OpUpdateGroup, func() error {
			return c.UpdateGroupWith(ctx, "g", GroupOptions{MaxRenewals: -1, MaxTotal: -1, Hold: -1})
		}, protocol.GroupRules{MaxRenewals: protocol.UnlimitedRenewals, MaxTotalMs: protocol.UnlimitedTotal, HoldMs: protocol.HoldForever})
		call(protocol.OpUpdateGroup, func() error { return c.UpdateGroupWith(ctx, "g", GroupOptions{MaxRenewals: UnlimitedRenewals}) },
			protocol.GroupRules{MaxRenewals: protocol.UnlimitedRenewals})
		call(protocol.OpPutRules, func() error {
			return c.CreateGroupWith(ctx, "g", GroupOptions{MaxFailures: 7, MaxExpiries: 8, MaxSessionLosses: 9, DeadFor: -1})
		}, protocol.GroupRules{MaxFailures: 7, MaxExpiries: 8, MaxSessionLosses: 9, DeadForMs: protocol.HoldForever})
		call(protocol.OpUpdateGroup, func() error { return c.UpdateGroupWith(ctx, "g", GroupOptions{MaxFailures: -1}) }, protocol.GroupRules{MaxFailures: 255})
		jobs := protocol.Profiles[0].Rules
		jobs.MaxFailures, jobs.HoldMs = 7, 3_600_000
		call(protocol.OpPutRules, func() error {
			return c.UpdateGroupWith(ctx, "g", GroupOptions{Profile: "jobs", MaxFailures: 7, Hold: time.Hour})
		}, jobs)
		jobs.MaxTotalMs = protocol.UnlimitedTotal
		call(protocol.OpPutRules, func() error {
			return c.UpdateGroupWith(ctx, "g", GroupOptions{Profile: "jobs", MaxFailures: 7, Hold: time.Hour, MaxTotal: -1})
		}, jobs)
		for _, o := range []GroupOptions{
			{MaxFailures: 256}, {Profile: "job"},
			{Invisible: time.Microsecond}, {Invisible: -1}, {Heartbeat: 2000 * time.Hour}, {MaxTotal: time.Microsecond}, {MaxRenewals: 65_535}, {MaxInFlight: 10_001}, {MaxInFlight: -1},
			{Invisible: 7 * time.Hour}, {Hold: time.Second}, {From: AtOffset(1)},
		} {
			wantErr(t, c.CreateGroupWith(ctx, "g", o), ErrInvalid)
			wantErr(t, c.UpdateGroupWith(ctx, "g", o), ErrInvalid)
		}
		p.quiet()
	})
}

// Explicit times override the Heartbeats preset, which overrides the profile.
func TestHeartbeatsByName(t *testing.T) {
	for _, x := range []struct {
		o                  GroupOptions
		heartbeat, timeout uint32
	}{
		{GroupOptions{Heartbeats: "realtime"}, 1000, 3000},
		{GroupOptions{Heartbeats: "standard", Profile: "jobs"}, 3000, 10_000},
		{GroupOptions{Heartbeats: "tolerant", SessionTimeout: time.Minute}, 5000, 60_000},
	} {
		if r, err := x.o.rules(protocol.OpCreateGroup); err != nil || r.HeartbeatMs != x.heartbeat || r.SessionTimeoutMs != x.timeout {
			t.Errorf("%+v: %+v, %v", x.o, r, err)
		}
	}
	_, err := (&GroupOptions{Heartbeats: "fast"}).rules(protocol.OpCreateGroup)
	wantErr(t, err, ErrInvalid)
}

// An option is found by its name: one without a rule would do nothing.
func TestEveryGroupOptionIsARule(t *testing.T) {
	options := reflect.TypeFor[GroupOptions]()
	for i := range options.NumField() {
		o := new(GroupOptions)
		if name := options.Field(i).Name; name == "Profile" || name == "Heartbeats" { // of several rules
			continue
		}
		switch v := reflect.ValueOf(o).Elem().Field(i); v.Kind() {
		case reflect.Int64:
			v.SetInt(int64(time.Hour))
		case reflect.Bool:
			v.SetBool(true)
		case reflect.Uint8:
			v.SetUint(2)
		case reflect.Struct:
			v.Set(reflect.ValueOf(Latest()))
		default:
			v.SetInt(7)
		}
		if o.Budget+o.KeyBudget != 0 {
			o.BudgetPer, o.KeyBudgetPer = time.Minute, time.Minute
		}
		if r, err := o.rules(protocol.OpCreateGroup); err != nil || r == (protocol.GroupRules{}) {
			t.Errorf("%s gives %+v, %v", options.Field(i).Name, r, err)
		}
	}
}
