package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// stop shuts the run down and returns its result. err is the error that ended the run, or nil if its context did. stop
// lets no more handlers start, waits for the running ones, and commits their progress. It then closes the session,
// which frees the queues for other consumers.
func (r *assignedRun) stop(err error) error {
	s := r.k.session.Load()
	if s != nil && s.Err() != nil {
		r.lose(s)
	}
	close(r.stopping)
	queues := r.all()
	for _, q := range queues {
		q.stop()
	}
	r.await(s, queues)
	hung := r.giveUpHung(queues)
	r.committer.close(settleWithin)
	errs := []error{err}
	if hung != nil {
		errs = append(errs, hung)
	}
	if !r.notifier.stop(r.opts.StopWithin) {
		errs = append(errs, errors.New("leasemq: OnSettled does not return"))
	}
	if s != nil {
		if why := s.Err(); errors.Is(why, ErrSessionFenced) {
			errs = append(errs, why)
		}
		r.mu.Lock()
		r.session = nil // so that closing it is not reported as a loss
		r.mu.Unlock()
		ctx, cancel := context.WithTimeout(context.Background(), leaveWithin)
		defer cancel()
		errs = append(errs, s.Close(ctx))
	}
	r.k.session.Store(nil)
	r.others.Wait()
	r.logWriters.Wait()
	close(r.flushReports)
	r.reports.wait()
	r.lines.Rest(logFlushTimeout)
	return joinDistinct(errs)
}

// await waits for the queues to end. It gives the handlers FinishWithin, or less if their session s is lost. It then
// cancels them and waits for at most StopWithin.
func (r *assignedRun) await(s *Session, queues []*queueRun) {
	if s == nil || r.opts.FinishWithin > 0 && allEnded(queues, r.opts.FinishWithin, s.Lost()) {
		return
	}
	for _, q := range queues {
		q.cancel(ErrShutdown)
	}
	allEnded(queues, r.opts.StopWithin, nil)
}

// allEnded waits for the queues to end. It returns false if within passes or lost is closed first.
func allEnded(queues []*queueRun, within time.Duration, lost <-chan struct{}) bool {
	timer := time.NewTimer(within)
	defer timer.Stop()
	for _, q := range queues {
		select {
		case <-q.ended:
		case <-timer.C:
			return false
		case <-lost:
			return false
		}
	}
	return true
}

// giveUpHung abandons the handlers that have not returned, and returns a *HungError that lists them, or nil.
func (r *assignedRun) giveUpHung(queues []*queueRun) error {
	hung := new(HungError)
	for _, q := range queues {
		if h, ok := q.giveUpHung(); ok {
			hung.Handlers = append(hung.Handlers, h)
		}
	}
	if len(hung.Handlers) == 0 {
		return nil
	}
	slices.SortFunc(hung.Handlers, func(a, b HungHandler) int { return a.Queue - b.Queue })
	r.log.Error("handlers do not return", "error", hung)
	return hung
}

func (q *queueRun) giveUpHung() (h HungHandler, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	t := q.running
	if t == nil {
		return h, false
	}
	q.hung = true
	running, d := time.Since(t.began), &t.d
	q.r.notify([]notification{{d, fmt.Errorf("%w: the handler has not returned for %v", ErrShutdown, running)}})
	return HungHandler{d.Topic, d.Queue, d.Offset, d.ID, d.Token, running}, true
}
