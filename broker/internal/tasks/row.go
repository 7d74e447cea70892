package tasks

import (
	"github.com/leasemq/leasemq/broker/internal/stats"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/histogram"
	"github.com/leasemq/leasemq/protocol"
)

const (
	minuteMs = 60_000
	minutes  = protocol.MaxTaskMinutes
)

// times holds how long attempts have run until their ack or until another end, and how long jobs have waited for their
// first attempt.
type times struct{ run, unacked, wait histogram.Histogram }

func newTimes() times {
	empty := histogram.Histogram{Scale: stats.WorkMs}
	return times{empty, empty, empty}
}

// totals holds the metrics, which must never decrease.
type totals struct {
	times
	counts [Outcomes]uint64
}

func newTotals() totals { return totals{times: newTimes()} }

type doneJob struct {
	id          codec.MessageID
	atMs, ranMs int64
}

// row holds the counts of one task. Its times of events are -1 if there was no such event.
type row struct {
	hash   uint64
	name   string
	totals *totals // shared by the rows of a subscription that are not declared
	usedMs int64   // the latest event, or when a worker last had the task

	declared           bool
	workers, scheduled uint32 // live sessions that have declared the task, and those of them with its schedule

	minute   int64                     // the newest minute in counts
	current  *[Outcomes]uint32         // the entry of that minute
	counts   [minutes][Outcomes]uint32 // by minute, modulo their number
	recent   times                     // of the current half hour
	previous times

	done    [protocol.MaxTaskJobs]doneJob // a ring
	numDone uint64

	failures            failures
	postponedMs, doneMs int64
	end                 protocol.AttemptEnd
	errorText, reason   string
}

func (r *row) init(hash uint64, name string, totals *totals, nowMs int64) {
	r.hash, r.name, r.totals, r.usedMs, r.minute = hash, name, totals, nowMs, nowMs/minuteMs
	r.current, r.recent, r.previous = &r.counts[r.minute%minutes], newTimes(), newTimes()
	r.failures.newest.atMs, r.postponedMs, r.doneMs = -1, -1, -1
}

// advance discards the counts that have become too old.
func (r *row) advance(nowMs int64) {
	if nowMs >= (r.minute+1)*minuteMs {
		r.advanceTo(nowMs / minuteMs)
	}
}

func (r *row) advanceTo(minute int64) {
	for m := max(r.minute+1, minute-minutes+1); m <= minute; m++ {
		r.counts[m%minutes] = [Outcomes]uint32{}
	}
	const half = minutes / 2
	for range min(minute/half-r.minute/half, 2) {
		r.previous, r.recent = r.recent, newTimes()
	}
	r.minute, r.current = minute, &r.counts[minute%minutes]
}

func (r *row) count(e *Event, nowMs int64) {
	r.advance(nowMs)
	r.usedMs = nowMs
	r.current[e.Outcome]++
	r.totals.counts[e.Outcome]++
	// A job that waits for a deployment is postponed often and at once, which would make its task look fast.
	if e.Outcome != Done && e.Outcome != Died && e.Outcome != Postponed && e.RanMs >= 0 {
		r.recent.unacked.Add(e.RanMs)
		r.totals.unacked.Add(e.RanMs)
	}
	switch {
	case e.Outcome == Done:
		r.recent.run.Add(e.RanMs)
		r.totals.run.Add(e.RanMs)
		r.done[r.numDone%uint64(len(r.done))] = doneJob{e.ID, nowMs, e.RanMs}
		r.numDone++
		r.doneMs = nowMs
	case e.Outcome == Postponed && e.Text != "":
		r.postponedMs, r.reason = nowMs, e.Text
	case e.Outcome == Postponed, e.Outcome == Suspended, e.Outcome == Died:
	case e.Outcome == Lost && e.Text == "":
		// A crash loses all leases of its session. Only the loss of a job that ran alone has an error, and blames its task.
	default:
		r.failures.add(e.Print, moment{nowMs, r.numDone})
		r.end, r.errorText = e.End, e.Text
	}
}

func (r *row) countWait(ms int64, n uint64, nowMs int64) {
	r.advance(nowMs)
	r.usedMs = nowMs
	r.recent.wait.AddN(ms, n)
	r.totals.wait.AddN(ms, n)
}

// percentiles returns the number of values in some histograms together, and their median and 99th percentile.
func percentiles(parts ...*histogram.Histogram) (n, p50, p99 uint64) {
	all := histogram.Merge(parts...)
	n, classes := all.Count, all.Classes()
	at := func(percent uint64) uint64 {
		seen := uint64(0)
		for _, x := range classes {
			if seen += x.Count; seen*100 >= n*percent {
				return uint64(min(x.Most, all.Max))
			}
		}
		return 0
	}
	return n, at(50), at(99)
}
