package client

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func TestAnOlderBrokerGetsBothLimitsOfAKey(t *testing.T) {
	type change = protocol.ChangeLimitsRequest
	type whole = protocol.SetKeyLimitRequest
	rules := protocol.GroupRules{MaxPerKey: 2, MaxKeyRate: 20, KeyRatePerMs: 60_000}
	own := func(running, starts uint32) protocol.ListKeysAnswer {
		row := protocol.KeyRow{Own: true, MostAtOnce: running, PerSecond: starts}
		return protocol.ListKeysAnswer{Rows: []protocol.KeyRow{row}, PeriodsMs: []uint32{60_000}}
	}
	var none protocol.ListKeysAnswer
	rate := change{SetRunning: true, SetRate: true, Starts: 5}
	pause, resume := change{PauseMs: protocol.PauseForever}, change{PauseMs: protocol.EndPause}
	for name, x := range map[string]struct {
		keys   protocol.ListKeysAnswer
		change change
		want   *whole
	}{
		"a rate copies the group's limit": {none, rate, &whole{Running: 2, PerSecond: 5}},
		"a rate keeps a pause":            {own(0, 90), rate, &whole{PerSecond: 5}},
		"a pause keeps the rate":          {own(7, 90), pause, &whole{PerSecond: 90, PeriodMs: 60_000}},
		"resuming keeps the rate":         {own(0, 90), resume, &whole{Running: 2, PerSecond: 90, PeriodMs: 60_000}},
		"resuming leaves no copy":         {own(0, 20), resume, &whole{Delete: true}},
		"resuming needs a pause":          {own(7, 90), resume, nil},
		"a limit resumes": {own(0, 90), change{SetRunning: true, Running: 9, PauseMs: protocol.EndPause},
			&whole{Running: 9, PerSecond: 90, PeriodMs: 60_000}},
	} {
		if got := wholeKeyLimit(&x.change, &rules, &x.keys); !reflect.DeepEqual(got, x.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, x.want)
		}
	}
}

func TestAnOlderBrokerGetsNoLimitOfAKeyWithoutItsBudget(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.set(func() { b.hello.Version = 2 })
		c, p := b.client(Options{})
		result := make(chan error, 1)
		limit := KeyLimit{Running: new(5), Budget: 100, BudgetPer: time.Minute}
		go func() { result <- c.SetKeyLimit(t.Context(), "g", "a", limit) }()
		p.refuse(p.expect(protocol.OpChangeLimits, nil), protocol.Unsupported, "the opcode is not served")
		err := within(result) // any further request would stay unanswered
		wantErr(t, err, ErrUnsupported)
		if !strings.Contains(err.Error(), "the budget of a key needs version 0.13") {
			t.Errorf("got %v", err)
		}
	})
}
