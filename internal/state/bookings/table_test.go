package bookings

import (
	"testing"

	"github.com/leasemq/leasemq/codec"
)

const (
	minuteMs = 60_000
	// countedMs is how long a booking counts against a budget per minute.
	countedMs = minuteMs + maxMarginMs
)

var group, keyA, keyB = ID{Group: 1}, ID{1, 'a'}, ID{1, 'b'}

// testOwner has one group, whose jobs are named by their offsets.
type testOwner struct {
	*Table
	t                 *testing.T
	nowMs             int64
	ofGroup, ofAnyKey Budget
	numChanges        map[ID]int
}

func newOwner(t *testing.T, groupUnits, keyUnits uint32) *testOwner {
	o := &testOwner{t: t, nowMs: 1000, numChanges: map[ID]int{}}
	o.Table, o.ofGroup, o.ofAnyKey = New(o), Budget{groupUnits, minuteMs}, Budget{keyUnits, minuteMs}
	return o
}

func (o *testOwner) NowMs() int64  { return o.nowMs }
func (o *testOwner) Changed(id ID) { o.numChanges[id]++ }

func (o *testOwner) BudgetOf(id ID) Budget {
	if id.Key == 0 {
		return o.ofGroup
	}
	return o.ofAnyKey
}

func (o *testOwner) advance(ms int64) {
	o.nowMs += ms
	o.Advance(1000)
	for _, r := range o.Lapsed(1000) {
		o.Apply(&r)
	}
}

// book asks once, and reports whether the units are booked.
func (o *testOwner) book(id ID, job uint64, units uint32) bool {
	r := Request{ID: id, Job: codec.JobPlace{Offset: job}, Units: units}
	if o.Ask(&r, o.nowMs) > 0 {
		return false
	}
	o.Apply(&codec.Booking{Op: codec.BookingMade, Group: 1, Key: id.Key, Units: units, AtMs: o.nowMs, Job: r.Job})
	o.EndWait(&r)
	return true
}

func (o *testOwner) grants(id ID, job uint64, units uint32) {
	o.t.Helper()
	if !o.book(id, job, units) {
		o.t.Fatalf("job %d waits for %d units at %d ms", job, units, o.nowMs)
	}
}

func (o *testOwner) delays(id ID, job uint64, units uint32) {
	o.t.Helper()
	if o.book(id, job, units) {
		o.t.Fatalf("job %d has got %d units at %d ms", job, units, o.nowMs)
	}
}

func (o *testOwner) correct(op codec.BookingOp, id ID, units uint32, atMs int64) {
	o.Apply(&codec.Booking{Op: op, Group: 1, Key: id.Key, Units: units, AtMs: atMs})
}

func (o *testOwner) wantStarts(id ID, want uint32) {
	o.t.Helper()
	if got := o.Starts(id, o.nowMs); got != want {
		o.t.Fatalf("%d jobs may start under the budget %v at %d ms, want %d", got, id, o.nowMs, want)
	}
}

func TestUnitsReturnOnePeriodAndAMarginAfterTheirBooking(t *testing.T) {
	o := newOwner(t, 100, 0)
	o.grants(group, 1, 100)
	o.advance(countedMs - 1)
	o.delays(group, 2, 1)
	o.advance(1)
	o.grants(group, 2, 1)
}

func TestASmallBookingDoesNotOvertakeALargeOne(t *testing.T) {
	o := newOwner(t, 100, 0)
	o.grants(group, 1, 50)
	o.delays(group, 2, 90)
	o.delays(group, 3, 10)
	o.wantStarts(group, 0)
	o.correct(codec.BookingLowered, group, 50, o.nowMs)
	o.grants(group, 3, 10) // both fit now, so the order in which they ask does not matter
	o.grants(group, 2, 90)
}

func TestABookingThatWaitsForItsKeyDelaysNoOtherKey(t *testing.T) {
	o := newOwner(t, 100, 50)
	o.grants(keyA, 1, 50)
	o.delays(keyA, 2, 50)
	o.wantStarts(keyA, 0)
	o.wantStarts(group, 1)
	o.grants(keyB, 3, 50)
}

func TestAPlaceEndsWithItsLeaseOrWhenItsClientStopsAsking(t *testing.T) {
	for name, end := range map[string]func(*testOwner){
		"lease":   func(o *testOwner) { o.JobStopped(codec.JobPlace{Offset: 2}) },
		"silence": func(o *testOwner) { o.advance(minRetryMs + graceMs) },
	} {
		t.Run(name, func(t *testing.T) {
			o := newOwner(t, 100, 0)
			o.grants(group, 1, 20)
			o.delays(group, 2, 90)
			clear(o.numChanges)
			end(o)
			if o.numChanges[group] == 0 {
				t.Error("the owner was not told")
			}
			o.wantStarts(group, 4)
			o.grants(group, 3, 10)
		})
	}
}

func TestALateRefundDoesNotReturnTheUnitsOfOtherBookings(t *testing.T) {
	o := newOwner(t, 100, 0)
	o.grants(group, 1, 100)
	bookedMs := o.nowMs
	o.advance(countedMs)
	o.grants(group, 2, 100)
	o.correct(codec.BookingLowered, group, 100, bookedMs)
	o.delays(group, 3, 1)
}

func TestADebtCountsForAPeriodFromItsCorrection(t *testing.T) {
	o := newOwner(t, 100, 0)
	o.grants(group, 1, 10)
	o.advance(minuteMs / 2)
	o.correct(codec.BookingRaised, group, 140, o.nowMs)
	if got := o.UsageOf(group, o.nowMs).Units; got != 150 {
		t.Errorf("%d units count, want 150", got)
	}
	o.advance(countedMs - 1)
	o.wantStarts(group, 0)
	clear(o.numChanges)
	o.advance(1)
	o.wantStarts(group, 10)
	if o.numChanges[group] == 0 {
		t.Error("the owner was not told")
	}
}

func TestJobsStartAsFarAsTheBudgetCoversTheirEstimate(t *testing.T) {
	o := newOwner(t, 0, 100)
	o.wantStarts(keyA, Unlimited)
	o.grants(keyA, 1, 30)
	o.grants(keyA, 2, 5)
	o.wantStarts(keyA, 2)
	o.wantStarts(keyB, 3) // by the estimate of the group
	o.JobStarted(keyA, codec.JobPlace{Offset: 3}, o.nowMs)
	o.JobStarted(keyA, codec.JobPlace{Offset: 4}, o.nowMs)
	o.wantStarts(keyA, 0)
	o.grants(keyA, 3, 5)
	o.wantStarts(keyA, 1)
	o.advance(maxExpectedMs) // job 4 books nothing
	o.wantStarts(keyA, 2)
}

func TestJobsAreNotExpectedToBookOnceTheLatestOnesHaveNot(t *testing.T) {
	o := newOwner(t, 1000, 0)
	o.grants(group, 0, 700)
	o.correct(codec.BookingLowered, group, 680, o.nowMs)
	for job := range uint64(numSizes) {
		o.JobStarted(keyA, codec.JobPlace{Offset: job}, o.nowMs)
		o.wantStarts(group, 0)
		o.JobStopped(codec.JobPlace{Offset: job})
	}
	for job := range uint64(30) {
		o.JobStarted(keyA, codec.JobPlace{Offset: job}, o.nowMs)
		o.wantStarts(group, 1)
	}
	o.grants(group, 0, 400)
	o.JobStarted(keyA, codec.JobPlace{Offset: 30}, o.nowMs)
	o.wantStarts(group, 0)
}

func TestOneHugeBookingDoesNotSlowDownTheNextPeriods(t *testing.T) {
	o := newOwner(t, 100, 0)
	o.grants(group, 1, 100)
	o.advance(countedMs)
	o.wantStarts(group, 1)
	for job := range uint64(numSizes) {
		o.grants(group, 2+job, 1)
		if o.Starts(group, o.nowMs) == 0 {
			t.Fatalf("no job may start after %d small bookings", job+1)
		}
	}
	o.wantStarts(group, 100-numSizes)
}

func TestAShorterPeriodAppliesToEarlierBookings(t *testing.T) {
	o := newOwner(t, 100, 0)
	o.ofGroup.PeriodMs = 60 * minuteMs
	o.grants(group, 1, 100)
	o.ofGroup.PeriodMs = minuteMs
	o.GroupChanged(group.Group)
	o.delays(group, 2, 100)
	o.advance(countedMs)
	o.grants(group, 2, 100)
}

func TestAKeyTakesNoMemoryOnceItsBudgetHasRecovered(t *testing.T) {
	o := newOwner(t, 0, 100)
	o.grants(keyA, 0, 1)
	ofGroup := o.Bytes() - o.accounts[keyA].bytes()
	for key := range uint64(500) {
		o.JobStarted(ID{1, 1 + key}, codec.JobPlace{Offset: key}, o.nowMs)
		o.grants(ID{1, 1 + key}, key, 10)
	}
	if len(o.accounts) != 501 {
		t.Fatalf("%d accounts, want those of 500 keys and of the group", len(o.accounts))
	}
	o.advance(countedMs)
	if _, hasTimer := o.NextTimer(); len(o.accounts) != 1 || o.claims != nil || hasTimer || o.Bytes() != ofGroup {
		t.Errorf("%d accounts, %d claims and %d bytes remain", len(o.accounts), len(o.claims), o.Bytes())
	}
}

func TestADeletedGroupLeavesNothing(t *testing.T) {
	o := newOwner(t, 100, 100)
	o.grants(keyA, 1, 100)
	o.delays(keyB, 2, 100)
	o.JobStarted(keyA, codec.JobPlace{Offset: 3}, o.nowMs)
	o.DropGroup(group.Group)
	if _, hasTimer := o.NextTimer(); o.accounts != nil || o.HasClaims() || hasTimer || len(o.groupBytes) > 0 {
		t.Errorf("%d accounts, %d claims and %d bytes remain", len(o.accounts), len(o.claims), o.Bytes())
	}
}
