package keytable

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// eachScope runs a test with a rate as that of a key, and as that of the whole group.
func eachScope(t *testing.T, rate Rate, test func(*testing.T, *testOwner)) {
	for name, rules := range map[string]Rules{
		"key":   {PerKey: Limit{Running: NoLimit, Rate: rate}},
		"group": {PerKey: Unlimited, Rate: rate},
	} {
		t.Run(fmt.Sprintf("%s at %d per %d ms", name, rate.Starts, rate.PeriodMs), func(t *testing.T) {
			test(t, newOwner(t, rules))
		})
	}
}

func TestARateIsReachedAndNoWindowExceedsIt(t *testing.T) {
	const periods = 5
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	for _, rate := range []Rate{{1, 1000, 0}, {20, 60_000, 0}, {700, 1000, 0}, {5000, 2000, 0}} {
		eachScope(t, rate, func(t *testing.T, o *testOwner) {
			random, most, periodMs := rand.New(rand.NewPCG(seed, 1)), int(rate.Starts), int64(rate.PeriodMs)
			o.send(slices.Repeat([]string{"a"}, (periods+1)*most)...)
			var startsMs []int64
			for endMs := o.nowMs + periods*periodMs; o.nowMs < endMs; o.advance(1 + random.Int64N(slackUs/2000)) {
				for range o.startAll() {
					startsMs = append(startsMs, o.nowMs)
				}
			}
			if least := periods * most * 98 / 100; len(startsMs) < least {
				t.Fatalf("%d messages have started, want at least %d", len(startsMs), least)
			}
			for i := most; i < len(startsMs); i++ {
				if startsMs[i]-startsMs[i-most] < periodMs {
					t.Fatalf("%d messages have started from %d to %d ms", most+1, startsMs[i-most], startsMs[i])
				}
			}
		})
	}
}

func TestTheOwnerIsToldWhenARateAllowsTheNextStart(t *testing.T) {
	eachScope(t, Rate{1, 1000, 0}, func(t *testing.T, o *testOwner) {
		o.send("a", "a")
		o.wantStarts(0)
		if atMs, ok := o.table.NextTimer(); !ok || atMs > o.nowMs+1000 {
			t.Errorf("the next timer is at %d ms (%t), want one within a second of %d ms", atMs, ok, o.nowMs)
		}
		o.numKeysOpened, o.numRatesOpened = 0, 0
		o.advance(999)
		o.wantStarts()
		o.advance(1)
		if n := o.numKeysOpened + o.numRatesOpened; n != 1 {
			t.Errorf("the owner was told %d times, want once", n)
		}
		o.wantStarts(1)
	})
}

func TestOnlyTheLatestStartIsRefunded(t *testing.T) {
	eachScope(t, Rate{1, 1000, 0}, func(t *testing.T, o *testOwner) {
		refund := func(offset, token uint64) (codec.KeyStartRow, bool) {
			if o.table.HasKeyRates(testGroup) {
				return o.table.RefundKey(o.table.QueueOf(o.cursor, offset), token, o.nowMs)
			}
			return o.table.RefundGroup(testGroup, token)
		}
		o.send("a", "a", "a")
		o.wantStarts(0)
		o.advance(1000)
		o.wantStarts(1)
		if row, ok := refund(0, o.token-1); ok {
			t.Errorf("the earlier start is refunded with %+v", row)
		}
		row, ok := refund(1, o.token)
		if !ok {
			t.Fatal("the latest start is not refunded")
		}
		o.table.ApplyKeyStart(&row)
		o.wantStarts(2)
	})
}

func TestACorrectedRateEndsALongWait(t *testing.T) {
	o := newOwner(t, Rules{PerKey: Unlimited})
	o.setLimit("a", NoLimit, 1, 3_600_000)
	o.send("a", "a")
	o.wantStarts(0)
	o.setLimit("a", NoLimit, 10, 0)
	o.wantStarts()
	o.advance(101)
	o.wantStarts(1)
}

// A key that must be remembered for an hour does not keep the later keys in memory.
func TestAMillionIdleKeysAreForgotten(t *testing.T) {
	const (
		perGrant  = 100
		everyMs   = 100
		spacingMs = 3000 // of 20 per minute
		mostKeys  = perGrant * (spacingMs/everyMs + 3)
	)
	o := newOwner(t, Rules{PerKey: Limit{Running: NoLimit, Rate: Rate{20, 60_000, 0}}})
	o.setLimit("slow", NoLimit, 1, 3_600_000)
	o.send("slow")
	for n := range testsize.Choose(100_000, 1_000_000, 1_000_000) / perGrant {
		for i := range perGrant {
			o.send(strconv.Itoa(n*perGrant + i))
		}
		o.nowMs += everyMs
		for _, offset := range o.startAll() {
			o.finish(offset)
		}
	}
	if rows, room := o.table.keys.Rows.End(), cap(o.table.idleKeys); rows > mostKeys || room > 2*mostKeys {
		t.Errorf("the table has had %d keys at once, and room for %d idle ones; want at most %d", rows, room, mostKeys)
	}
	if room := o.table.KeyRoom(testSlot, 0, codec.TagHash("slow"), o.nowMs); room != 0 {
		t.Errorf("a key with one start per hour may start %d more after %d ms", room, o.nowMs)
	}
}
