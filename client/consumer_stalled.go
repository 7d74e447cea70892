package client

import (
	"fmt"
	"log/slog"
	"math"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A consumer looks for stalled handlers once per heartbeat, so the detection costs nothing per message. It reports them
// to the broker, which marks the session and applies GroupOptions.OnStalled.

// stallReports is the state of a session's reports. Session.mu guards it.
type stallReports struct {
	after   time.Duration // from the newest heartbeat answer; 0 if the broker wants no reports
	any     bool          // the previous report listed a job
	pending bool          // a report is unanswered
}

// reportStalled sends the session's stalled handlers to the broker. A report that fails is not repeated, because the
// next heartbeat sends a newer one, and the broker lets an old one expire.
func (s *Session) reportStalled() {
	s.mu.Lock()
	state := s.stalls
	s.mu.Unlock()
	if state.after == 0 || state.pending {
		return
	}
	var jobs []stalledJob
	if r := s.run.Load(); r != nil {
		jobs = r.stalledJobs(s, max(state.after, r.opts.ProgressTimeout))
	} else if r := s.assignedRun.Load(); r != nil {
		jobs = r.stalledJobs(s, max(state.after, r.opts.ProgressTimeout))
	}
	if len(jobs) == 0 && !state.any {
		return
	}
	jobs = jobs[:min(len(jobs), protocol.MaxStalledJobs)]
	request, answer := protocol.ReportStalledRequest{Session: s.id}, new(protocol.ReportStalledAnswer)
	for _, j := range jobs {
		request.Jobs = append(request.Jobs, protocol.StalledJob{
			Token: j.token, Queue: j.queue, Offset: j.offset,
			IdleMs: uint32(min(j.idle.Milliseconds(), math.MaxUint32)),
		})
	}
	s.mu.Lock()
	s.stalls.any, s.stalls.pending = len(jobs) > 0, true
	s.mu.Unlock()
	x := s.client.link.newCall(protocol.OpReportStalled, 0, 1<<minFrameClass)
	x.frame.b = request.Append(x.frame.b)
	x.answer, x.maxOffline = answer, s.interval
	s.client.link.submitDetached(x, func() {
		for _, i := range answer.Revoked {
			if int(i) < len(jobs) && !jobs[i].lost {
				j := &jobs[i]
				s.client.leaseChanged(protocol.LeaseChanged{
					Session: s.id, Token: j.token, Queue: j.queue, Offset: j.offset, Topic: j.topic,
				})
			}
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.stalls.pending = false
	})
}

// stalledJob is a message whose handler has made no progress for idle. It holds no Delivery, because the handler may
// return during the report, and the memory may then be reused for another message.
type stalledJob struct {
	topic         string
	queue         uint16
	offset, token uint64
	idle          time.Duration
	lost          bool // the client already knows that its lease has ended
}

func newStalledJob(d *Delivery, idle time.Duration, lost bool) stalledJob {
	return stalledJob{d.Topic, uint16(d.Queue), d.Offset, d.Token, idle, lost}
}

// stalledJobs returns the jobs of the handlers that have made no progress for limit, and logs each such handler once.
func (r *consumerRun) stalledJobs(s *Session, limit time.Duration) []stalledJob {
	now := time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.session != s {
		return nil
	}
	// A handler that has lost its lease still occupies a worker. It comes last, because a report may be cut short.
	var leased, lost []stalledJob
	for first := range r.jobs.all {
		w := first.work
		if first.state != jobRunning || first != w.jobs[0] {
			continue
		}
		idle, note := w.idleTime(now)
		if idle < limit {
			continue
		}
		if !w.reported && !w.stalled {
			r.reports.add(slog.LevelWarn, stalledHandlerText, w.jobs[0].d, stalledFor(idle, note).Error(), "")
		}
		w.reported = true
		for _, j := range w.jobs {
			if deadline, _ := j.lease.leaseTimes(); j.lost == nil && j.failedReclaim == nil && now.Before(deadline) {
				leased = append(leased, newStalledJob(j.lease, idle, false))
			} else {
				lost = append(lost, newStalledJob(j.lease, idle, true))
			}
		}
	}
	return append(leased, lost...)
}

// idleTime returns for how long the handler has made no progress, and its last note.
func (w *work) idleTime(now time.Time) (idle time.Duration, note string) {
	at, note := w.progress()
	return min(now.Sub(at), now.Sub(w.began)-time.Duration(w.activeAfter.Load())), note
}

// stallsAt implements deliveryInternals.StallsAt.
func (d *Delivery) stallsAt(since time.Time) time.Time {
	if d.run == nil { // in a test without a broker
		return since.Add(time.Duration(protocol.GroupRules{}.WithLaterDefaults().StalledMs) * time.Millisecond)
	}
	s := d.held().session
	s.mu.Lock()
	after := s.stalls.after
	s.mu.Unlock()
	d.run.mu.Lock()
	defer d.run.mu.Unlock()
	w, now := d.runningWork(), time.Now()
	if w == nil || after == 0 {
		return time.Time{}
	}
	idle, _ := w.idleTime(now)
	return now.Add(max(after, d.run.opts.ProgressTimeout) - min(idle, now.Sub(since)))
}

// stalledJobs is the same as consumerRun.stalledJobs, for the handlers of assigned queues.
func (r *assignedRun) stalledJobs(s *Session, limit time.Duration) (list []stalledJob) {
	now := time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.session != s {
		return nil
	}
	for q := range r.live {
		q.mu.Lock()
		if t := q.running; t != nil {
			if at, note := t.progress(); now.Sub(at) >= limit {
				if !t.reported && !t.cancelled {
					r.reports.add(slog.LevelWarn, stalledHandlerText, &t.d, stalledFor(now.Sub(at), note).Error(), "")
				}
				t.reported = true
				list = append(list, newStalledJob(&t.d, now.Sub(at), false))
			}
		}
		q.mu.Unlock()
	}
	return list
}

const stalledHandlerText = "a handler makes no progress"

// stalledFor returns the error of a handler that has made no progress for idle. note is its last progress note.
func stalledFor(idle time.Duration, note string) error {
	why := fmt.Errorf("%w for %v", ErrStalled, idle)
	if note != "" {
		why = fmt.Errorf("%w; its last note: %s", why, note)
	}
	return why
}

// noteActive notes that the handler of d has saved a checkpoint or extended its lease. That counts as progress for
// GroupOptions.Stalled, but not for ConsumerOptions.ProgressTimeout.
func (d *Delivery) noteActive() {
	if d == nil || d.run == nil {
		return
	}
	d.run.mu.Lock()
	defer d.run.mu.Unlock()
	if w := d.runningWork(); w != nil {
		w.activeAfter.Store(int64(time.Since(w.began)))
	}
}
