package timeline

import (
	"math"
	"slices"
	"testing"
	"time"
	"unsafe"

	"github.com/leasemq/leasemq/protocol"
)

func everyGroup(uint32) bool { return true }

func TestMemoryIsBoundedForAnyNumberOfGroups(t *testing.T) {
	if size := unsafe.Sizeof(Row{}); size != 24 {
		t.Errorf("a row takes %d bytes, but the manual's limit assumes 24", size)
	}
	for _, groups := range []int{5, 833, 10_000, 100_000} {
		rows := make([]Row, groups)
		var tl Timeline
		for at := time.Duration(0); at < Span*3/2; at += Interval(groups, 0) {
			tl.push(sample{at, at, rows})
			if kept := len(tl.samples) * groups; kept > MaxRows+2*groups {
				t.Fatalf("%d groups: %d rows are kept after %v", groups, kept, at)
			}
		}
		if covered := tl.samples[len(tl.samples)-1].at - tl.samples[0].at; covered < Span {
			t.Errorf("%d groups: the samples cover only %v", groups, covered)
		}
	}
	if got := Interval(10_000, 100_000); got != time.Minute {
		t.Errorf("10,000 groups are sampled every %v, but the manual says every minute", got)
	}
}

func TestSkippedSamplesLoseNoCounts(t *testing.T) {
	var tl Timeline
	done := uint32(math.MaxUint32 - 100) // the total wraps around
	for i := range 100 {
		tl.Add(time.Duration(i)*MinInterval, []Row{{Group: 7, Backlog: uint32(i), Done: done}})
		done += 3
	}
	for _, maxPoints := range []int{1, 2, 7, 99, 100, 1000} {
		points := tl.View(99*MinInterval, Span, maxPoints).Group(7)
		var done, intervalMs uint64
		for _, p := range points {
			done, intervalMs = done+p.Done, intervalMs+uint64(p.IntervalMs)
		}
		newest := points[len(points)-1]
		if len(points) > maxPoints || done != 99*3 || intervalMs != 99*5000 || newest.Backlog != 99 || newest.AgeMs != 0 {
			t.Errorf("at most %d points: got %d, with %d done in %d ms, ending with %+v",
				maxPoints, len(points), done, intervalMs, newest)
		}
	}
}

func TestSumSurvivesNewAndDeletedGroups(t *testing.T) {
	var tl Timeline
	tl.Add(0, []Row{{Group: 2, Done: 5, WaitMs: 10}, {Group: 1, Done: 1000, Backlog: 4}})
	tl.Add(time.Second, []Row{{Group: 3, Done: 7, Backlog: 1, WaitMs: 30}, {Group: 2, Done: 6, Backlog: 2, WaitMs: 20}})
	got := tl.View(time.Second, Span, 10).Sum(everyGroup)
	want := []protocol.TimelinePoint{
		{AgeMs: 1000, Backlog: 4, WaitMs: 10},
		{IntervalMs: 1000, Backlog: 3, WaitMs: 30, Done: 8},
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
