package keytable

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/window"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

const minuteMs = 60_000

// setBurst changes the burst of the rate that eachScope has set.
func (o *testOwner) setBurst(burst uint32) {
	rules := o.table.keyedGroups[testGroup].Rules
	if rules.Rate.IsSet() {
		rules.Rate.Burst = burst
	} else {
		rules.PerKey.Rate.Burst = burst
	}
	o.table.SetRules(testGroup, rules, o.nowMs)
	o.advance(0)
}

func (o *testOwner) wantNumStarts(want int) {
	o.t.Helper()
	if got := len(o.startAll()); got != want {
		o.t.Fatalf("at %d ms %d messages start, want %d", o.nowMs, got, want)
	}
}

// runFor starts all that it can for a time, and appends the time of each start.
func (o *testOwner) runFor(ms int64, startsMs []int64) []int64 {
	for endMs := o.nowMs + ms; o.nowMs < endMs; o.advance(5) {
		for range o.startAll() {
			startsMs = append(startsMs, o.nowMs)
		}
	}
	return startsMs
}

func wantNoWindowAbove(t *testing.T, rate Rate, startsMs []int64) {
	t.Helper()
	for i, most := int(rate.Starts), int(rate.Starts); i < len(startsMs); i++ {
		if startsMs[i]-startsMs[i-most] < rate.periodMs() {
			t.Fatalf("%d messages have started from %d to %d ms", most+1, startsMs[i-most], startsMs[i])
		}
	}
}

var burstRates = []Rate{{20, minuteMs, 5}, {20, minuteMs, 20}, {3, 1000, 50}, {700, 2000, 2}, {500, 5000, 300}}

func TestABurstStartsAtOnceAndCostsNoThroughput(t *testing.T) {
	const periods = 8
	for _, rate := range burstRates {
		eachScope(t, rate, func(t *testing.T, o *testOwner) {
			o.send(slices.Repeat([]string{"a"}, (periods+1)*int(rate.Starts))...)
			burst := int(min(rate.Burst, rate.Starts))
			startsMs := o.runFor(periods*rate.periodMs(), nil)
			if startsMs[burst-1] != startsMs[0] {
				t.Errorf("a burst of %d has taken from %d to %d ms", burst, startsMs[0], startsMs[burst-1])
			}
			if least := periods * int(rate.Starts) * 97 / 100; len(startsMs) < least {
				t.Errorf("%d messages have started, want at least %d", len(startsMs), least)
			}
			wantNoWindowAbove(t, rate, startsMs)
		})
	}
}

// The model is a bucket of tokens beside a list of all starts.
func TestNoWindowExceedsARateAndNoJobWaitsWhileItsBurstAllowsIt(t *testing.T) {
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	for _, rate := range burstRates {
		eachScope(t, rate, func(t *testing.T, o *testOwner) {
			random := rand.New(rand.NewPCG(seed, uint64(rate.Burst)))
			most, periodMs, spacingUs := int(rate.Starts), rate.periodMs(), rate.spacingUs()
			fullUs := int64(min(rate.Burst, rate.Starts))*spacingUs + slackUs
			var startsMs []int64
			tokensUs, numWaiting, numWindowWaits := fullUs, 0, 0
			for endMs := o.nowMs + 30*periodMs; o.nowMs < endMs; {
				if numWaiting == 0 && random.IntN(40) == 0 {
					numWaiting = 1 + random.IntN([]int{3, 3 * most}[random.IntN(2)])
					o.send(slices.Repeat([]string{"a"}, numWaiting)...)
				}
				for _, offset := range o.startAll() {
					if tokensUs -= spacingUs; tokensUs < -int64(most) { // nextStart can round off a microsecond per start
						t.Fatalf("a start at %d ms exceeds the burst", o.nowMs)
					}
					o.finish(offset)
					startsMs, numWaiting = append(startsMs, o.nowMs), numWaiting-1
				}
				if numWaiting > 0 && tokensUs >= spacingUs {
					numWindowWaits++
					if n := len(startsMs); n < most || o.nowMs > startsMs[n-most]+periodMs+periodMs/window.Slots+1 {
						t.Fatalf("a job waits at %d ms, although the rate allows it", o.nowMs)
					}
				}
				stepMs := 1 + random.Int64N(min(spacingUs/1000, periodMs/50))
				tokensUs = min(tokensUs+stepMs*1000, fullUs)
				o.advance(stepMs)
			}
			if numWindowWaits == 0 && rate.Burst > 2 {
				t.Error("no job has had to wait for the window")
			}
			wantNoWindowAbove(t, rate, startsMs)
		})
	}
}

func TestAddingAndRemovingABurstKeepsTheRate(t *testing.T) {
	rate := Rate{20, minuteMs, 0}
	eachScope(t, rate, func(t *testing.T, o *testOwner) {
		idle := func() { o.advance(minuteMs / 2) }
		o.send(slices.Repeat([]string{"a"}, 200)...)
		startsMs := o.runFor(minuteMs, nil)
		o.setBurst(20)
		idle()
		startsMs = o.runFor(minuteMs, startsMs)
		idle()
		idle()
		idle()
		before := len(startsMs)
		if startsMs = o.runFor(1, startsMs); len(startsMs) != before+20 {
			t.Errorf("%d messages start at once, want 20", len(startsMs)-before)
		}
		o.setBurst(0)
		wantNoWindowAbove(t, rate, o.runFor(2*minuteMs, startsMs))
		if o.table.WindowBytes() != 0 {
			t.Error("a rate without a burst has a window")
		}
	})
}

func TestARefundedBurstCanStartAgain(t *testing.T) {
	eachScope(t, Rate{3, minuteMs, 3}, func(t *testing.T, o *testOwner) {
		o.send("a", "a", "a", "a", "a")
		o.wantStarts(0, 1, 2)
		row, _ := o.table.RefundGroup(testGroup, o.token)
		if o.table.HasKeyRates(testGroup) {
			row, _ = o.table.RefundKey(o.table.QueueOf(o.cursor, 2), o.token, o.nowMs)
		}
		o.table.ApplyKeyStart(&row)
		o.wantStarts(3)
	})
}

func TestAKeyWithItsOwnRateHasTheBurstOfTheGroupsKeys(t *testing.T) {
	o := newOwner(t, Rules{PerKey: Limit{Running: NoLimit, Rate: Rate{Burst: 5}}})
	for key, x := range map[string]struct{ rate, atOnce uint32 }{"large": {100, 5}, "small": {2, 2}, "free": {NoLimit, 9}} {
		o.setLimit(key, NoLimit, x.rate, minuteMs)
		o.send(slices.Repeat([]string{key}, 9)...)
		o.wantNumStarts(int(x.atOnce))
	}
}

func TestACorrectedRateEndsTheWaitAfterABurst(t *testing.T) {
	eachScope(t, Rate{5, 60 * minuteMs, 5}, func(t *testing.T, o *testOwner) {
		o.send(slices.Repeat([]string{"a"}, 10)...)
		o.wantNumStarts(5)
		rules := o.table.keyedGroups[testGroup].Rules
		rules.Rate.PeriodMs, rules.PerKey.Rate.PeriodMs = 0, 0
		o.table.SetRules(testGroup, rules, o.nowMs)
		o.advance(1100)
		o.wantNumStarts(5)
	})
}

func TestTheDemandAndTheReasonFollowABurst(t *testing.T) {
	o := newOwner(t, Rules{PerKey: Unlimited, Rate: Rate{6, minuteMs, 5}})
	want := func(due uint64) {
		t.Helper()
		got, _ := o.table.DueStarts(testGroup, o.nowMs, true)
		if atRate := o.table.AtRate(testGroup, o.nowMs); got != due || atRate != (due == 0) {
			t.Errorf("at %d ms %d starts are due, and at rate is %t; want %d", o.nowMs, got, atRate, due)
		}
	}
	want(5)
	o.send("a", "a")
	o.wantNumStarts(2)
	want(3)
	o.send(slices.Repeat([]string{"a"}, 10)...)
	o.wantNumStarts(3)
	want(0)
	o.advance(minuteMs / 2)
	want(1) // the spacing would allow more
	o.wantNumStarts(1)
	o.advance(minuteMs / 4)
	want(0)
}

func TestAKeyWithABurstIsForgottenOnceItsRateHasRecovered(t *testing.T) {
	const keys = 100
	o := newOwner(t, Rules{PerKey: Limit{Running: NoLimit, Rate: Rate{20, minuteMs, 5}}})
	run := func(key string) {
		o.send(key)
		o.finish(o.startAll()[0])
	}
	for range 10 {
		for i := range keys {
			run(strconv.Itoa(i))
		}
		o.advance(10_000)
	}
	if idle := o.table.IdleKeys(); idle > keys {
		t.Errorf("%d keys count as %d idle ones", keys, idle)
	}
	o.advance(minuteMs)
	o.table.Grant(o.nowMs, 0, func() {})
	o.advance(0)
	if n := o.table.keys.Rows.Len(); n != 0 || o.table.windows != nil || o.table.WindowBytes() != 0 {
		t.Errorf("%d keys and %d bytes of windows are left", n, o.table.WindowBytes())
	}
}

func TestASnapshotKeepsTheWindowsAndTheWaitOfANewBurst(t *testing.T) {
	eachScope(t, Rate{20, minuteMs, 0}, func(t *testing.T, o *testOwner) {
		o.send("a", "a", "a")
		o.runFor(1, nil)
		o.setBurst(5)
		o.runFor(10_000, nil)
		loaded, view := newOwner(t, o.table.keyedGroups[testGroup].Rules), o.table.Freeze()
		defer o.table.Thaw()
		for _, row := range view.Starts() {
			loaded.table.ApplyKeyStart(&row)
		}
		rows := view.Windows()
		if len(rows) != 2 || slices.ContainsFunc(rows, func(r codec.KeyWindowRow) bool { return !loaded.table.LoadWindow(&r) }) {
			t.Fatalf("the rows are %v, want two valid ones", rows)
		}
		hash := func(table *Table) (text string) {
			table.Hash(func(v ...uint64) { text += fmt.Sprint(v) })
			return text
		}
		if got, want := hash(loaded.table), hash(o.table); got != want {
			t.Errorf("the loaded state is %s, want %s", got, want)
		}
	})
}
