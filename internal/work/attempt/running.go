package attempt

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// This file tells the broker about the tries that the stored steps do not show, for operators to read: the running
// functions, and the failures that are stored only when it is known what the job does with them. No step waits for that.

const (
	// reportDelay is how long a function runs before it is reported. Most end sooner, and so cost no request.
	reportDelay = 500 * time.Millisecond
	// failureReportDelay is how long a last failure may stay unstored before it is reported. The broker takes its time from
	// the report.
	failureReportDelay = 20 * time.Millisecond
	// reportCheckInterval is the time between two checks whether the broker still has a report. It also limits the wait
	// for a connection, during which the times in a request go stale.
	reportCheckInterval = 2 * time.Second
)

// reporter holds what the reports of an attempt need. Attempt.mu guards it.
type reporter struct {
	began     map[string]time.Time // of the running functions
	timer     *time.Timer
	isDue     bool // the tries have changed, so the next report comes within reportDelay
	isSending bool

	sent   []shownTry // the last report that the broker may have
	sentTo clienthook.ReportTarget
}

// shownTry is a running function, or one that has failed.
type shownTry struct {
	name      string
	began     time.Time
	ran       time.Duration
	hasFailed bool
	RunError
}

// NoteRunning notes that the function of a step has been running for the given time. BeginRun or AnnounceRun precedes it.
func (a *Attempt) NoteRunning(name string, ran time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.noteRunning(name, ran)
}

// noteRunning needs a.mu.
func (a *Attempt) noteRunning(name string, ran time.Duration) {
	if !a.used[name] {
		return
	}
	if a.reporter.began == nil {
		a.reporter.began = map[string]time.Time{}
	}
	a.reporter.began[name] = time.Now().Add(-ran)
	a.scheduleReport()
}

// noteEnded notes that the function of a step is no longer running. The caller holds a.mu.
func (a *Attempt) noteEnded(name string) {
	delete(a.reporter.began, name)
	a.scheduleReport()
}

// scheduleReport needs a.mu.
func (a *Attempt) scheduleReport() {
	r := &a.reporter
	if r.isDue || a.finished {
		return
	}
	r.isDue = true
	if r.timer == nil {
		r.timer = time.AfterFunc(reportDelay, a.report)
	} else {
		r.timer.Reset(reportDelay)
	}
}

// noteLastFailure follows noteEnded for a last try. The caller holds a.mu.
func (a *Attempt) noteLastFailure() {
	if r := &a.reporter; r.isDue && !a.finished {
		r.timer.Reset(failureReportDelay)
	}
}

// stop is called when the attempt has finished. The broker drops the last report with the lease.
func (r *reporter) stop() {
	if r.timer != nil {
		r.timer.Stop()
	}
}

// report sends the tries if they have changed, or if the broker has lost them. It then schedules the next report.
func (a *Attempt) report() {
	target, isLeased := clienthook.Of(a.d).ReportTarget()
	r := &a.reporter
	a.mu.Lock()
	if !isLeased || a.finished || r.isSending {
		a.mu.Unlock()
		return
	}
	tries, hasYounger := a.triesToShow()
	mustSend := !slices.Equal(tries, r.sent) || len(tries) > 0 && target != r.sentTo
	r.isDue, r.isSending = hasYounger, true
	a.mu.Unlock()

	if mustSend && !a.sendReport(tries) {
		target = clienthook.ReportTarget{}
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	r.isSending, r.sentTo = false, target
	if len(tries) > 0 || target != (clienthook.ReportTarget{}) { // otherwise the broker still has to forget r.sent
		r.sent = tries
	}
	switch {
	case a.finished:
	case r.isDue:
		r.timer.Reset(reportDelay)
	case len(r.sent) > 0:
		r.timer.Reset(reportCheckInterval)
	}
}

// triesToShow returns the oldest tries that are not stored. hasYounger says that it has omitted a function because of
// reportDelay. The caller holds a.mu.
func (a *Attempt) triesToShow() (tries []shownTry, hasYounger bool) {
	for name, began := range a.reporter.began {
		if time.Since(began) < reportDelay {
			hasYounger = true
		} else {
			tries = append(tries, shownTry{name: name, began: began})
		}
	}
	for _, f := range a.failures.unhandled {
		if len(f.changes) > 0 && !f.endedAt.IsZero() {
			x := &f.changes[0]
			failure := RunError{Type: x.Key, Text: clip(string(withoutMark(x.Value)), protocol.MaxFieldBytes)}
			tries = append(tries, shownTry{f.step, f.endedAt.Add(-x.Duration), x.Duration, true, failure})
		}
	}
	slices.SortFunc(tries, func(x, y shownTry) int { return cmp.Or(x.began.Compare(y.began), cmp.Compare(x.name, y.name)) })
	return tries[:min(len(tries), protocol.MaxStepEntries)], hasYounger
}

// sendReport returns false if the request should be repeated.
func (a *Attempt) sendReport(tries []shownTry) bool {
	list := make([]protocol.ReportedTry, len(tries))
	for i, x := range tries {
		list[i] = protocol.ReportedTry{
			BeganAgoMs: uint64(time.Since(x.began).Milliseconds()), Failed: x.hasFailed,
			RanMs: uint64(x.ran.Milliseconds()), Name: x.name, ErrorType: x.Type, Error: x.Text,
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), reportCheckInterval)
	defer cancel()
	err := clienthook.Of(a.d).ReportRunning(ctx, list)
	return err == nil || errors.Is(err, client.ErrUnsupported)
}
