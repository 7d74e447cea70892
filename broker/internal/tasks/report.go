package tasks

import (
	"maps"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/stats"
	"github.com/leasemq/leasemq/internal/container/histogram"
	"github.com/leasemq/leasemq/protocol"
)

// Report is a copy of a row, in the form of LIST_TASKS.
type Report struct {
	protocol.TaskRow // without the names of the group and the topic, and without a census
	Hash             uint64
	Attempts         protocol.AttemptTimes
	Minutes          []protocol.TaskMinute
	Jobs             []protocol.TaskJob // newest first
}

// Keys returns the subscriptions that have rows, in no particular order.
func (t *Table) Keys(nowMs int64) []Key {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.removeExpired(nowMs)
	return slices.Collect(maps.Keys(t.subs))
}

// rowsOf returns the rows of a subscription. Callers copy them one at a time, so that they do not delay acks.
func (t *Table) rowsOf(key Key) (*subscription, []*row) {
	t.mu.Lock()
	defer t.mu.Unlock()
	sub := t.subs[key]
	if sub == nil {
		return nil, nil
	}
	return sub, append(slices.Collect(maps.Values(sub.named)), &sub.untagged, &sub.other)
}

// Reports returns the rows of a subscription. Their times are in ms since 1970, and wallMs is that time at nowMs.
func (t *Table) Reports(key Key, nowMs, wallMs int64) (reports []Report) {
	sub, rows := t.rowsOf(key)
	for _, r := range rows {
		t.mu.Lock()
		x := r.report(nowMs, wallMs)
		t.mu.Unlock()
		if r == &sub.other {
			x.Flags = protocol.TaskOther
		}
		if r.hash != 0 || len(x.Minutes) > 0 || x.Postponed+x.Died > 0 {
			reports = append(reports, x)
		}
	}
	return reports
}

func (r *row) report(nowMs, wallMs int64) Report {
	r.advance(nowMs)
	wall := func(ms int64) uint64 {
		if ms < 0 {
			return 0
		}
		return uint64(wallMs - max(nowMs-ms, 0))
	}
	x := Report{Hash: r.hash, TaskRow: protocol.TaskRow{
		Tag: r.name, Workers: r.workers, FailedMs: wall(r.failures.newest.atMs), PostponedMs: wall(r.postponedMs), DoneMs: wall(r.doneMs),
		End: r.end, Error: r.errorText, Reason: r.reason,
	}}
	if r.declared {
		x.Flags = protocol.TaskDeclared
	}
	if r.failures.isFailing(moment{nowMs, r.numDone}) {
		x.FailingMs = wall(r.failures.sinceMs)
	}
	for age := range min(r.minute+1, minutes) {
		c := &r.counts[(r.minute-age)%minutes]
		for outcome, sum := range [...]*uint64{&x.Done, &x.Failed, &x.Expired, &x.Lost, &x.Postponed, &x.Died} {
			*sum += uint64(c[outcome])
		}
		if failed := c[Failed] + c[Expired] + c[Lost]; failed > 0 || c[Done] > 0 {
			x.Minutes = append(x.Minutes, protocol.TaskMinute{Age: uint8(age), Done: c[Done], Failed: failed})
		}
	}
	x.Runs, x.RunP50Ms, x.RunP99Ms = percentiles(&r.recent.run, &r.previous.run)
	x.Attempts.Runs, x.Attempts.P50Ms, x.Attempts.P99Ms = percentiles(&r.recent.run, &r.previous.run, &r.recent.unacked, &r.previous.unacked)
	x.Waits, x.WaitP50Ms, x.WaitP99Ms = percentiles(&r.recent.wait, &r.previous.wait)
	for i := range min(r.numDone, uint64(len(r.done))) {
		job := &r.done[(r.numDone-1-i)%uint64(len(r.done))]
		x.Jobs = append(x.Jobs, protocol.TaskJob{MessageID: job.id, DoneMs: wall(job.atMs), RanMs: uint64(max(job.ranMs, 0))})
	}
	return x
}

// Totals holds the metrics of a declared task, or those of all other jobs of a subscription.
type Totals struct {
	Task string // empty for the other jobs
	// These count attempts by how they ended. Died counts new dead letters.
	Done, Failed, Expired, Lost, Postponed, Died uint64
	// Run is the time from a delivery to its ack, and Wait the time from being ready to the first delivery, both in ms.
	Run, Wait stats.Distribution
	Attempt   stats.Distribution // like Run, for all attempts except postponed ones
	Workers   uint32             // live sessions that have declared the task
}

// Totals returns the metrics of a subscription.
func (t *Table) Totals(key Key) (list []Totals) {
	sub, rows := t.rowsOf(key)
	for _, r := range rows {
		t.mu.Lock()
		if x, c := r.totals, &r.totals.counts; r.declared || r == &sub.other {
			list = append(list, Totals{
				Task: r.name, Done: c[Done], Failed: c[Failed], Expired: c[Expired], Lost: c[Lost], Postponed: c[Postponed], Died: c[Died],
				Run: stats.DistributionOf("task_run_ms", &x.run), Wait: stats.DistributionOf("task_wait_ms", &x.wait), Workers: r.workers,
				Attempt: stats.DistributionOf("task_attempt_ms", histogram.Merge(&x.run, &x.unacked)),
			})
		}
		t.mu.Unlock()
	}
	return list
}
