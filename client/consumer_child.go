package client

import (
	"context"
	"errors"
)

// This file supports consumers whose handlers run jobs in a child process, which can crash or need to be replaced.

// ErrCrashed is returned by a handler whose child process has died while it ran several jobs. End the context of Run
// first. The lease is neither renewed nor released, and Run ends its session as a lost one. The broker therefore treats
// the job as if the whole worker had crashed: it counts a session loss, and isolates the job if that happens again.
var ErrCrashed = errors.New("leasemq: the process that ran the job has crashed")

// abandon ends the session as a lost one, by replacing it with a session that is closed at once. If that fails, the
// session times out.
func (s *Session) abandon(ctx context.Context) error {
	s.Detach()
	next, err := s.client.Register(ctx, s.group, RegisterOptions{After: s})
	if err != nil {
		s.client.link.opts.Logger.Warn("cannot end the session of a crashed process, so its jobs wait for the session timeout",
			"group", s.group, "session", s.id, "error", err)
		return nil
	}
	return next.Close(ctx)
}

// draining reports whether ConsumerOptions.Drain is closed.
func (r *consumerRun) draining() bool {
	select {
	case <-r.opts.Drain:
		return true
	default:
		return false
	}
}

// serveUntilDrained is serve, except that it also returns when the run has been drained and has no jobs left.
func (r *consumerRun) serveUntilDrained(ctx context.Context) error {
	if r.opts.Drain == nil {
		return r.serve(ctx)
	}
	popping, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		select {
		case <-r.opts.Drain:
			stop()
		case <-popping.Done():
		}
	}()
	if err := r.serve(popping); err != nil || ctx.Err() != nil {
		return err
	}
	// A shutdown would give up on an ack while the broker restarts, and the finished job would run again.
	for s := r.beginStop(); s != nil && s.Err() == nil && ctx.Err() == nil && r.hasJobs(); {
		select {
		case <-r.room:
		case <-s.Lost():
		case <-ctx.Done():
		}
	}
	return nil
}

// hasJobs reports whether a job is running, or has an outcome that the broker has not answered.
func (r *consumerRun) hasJobs() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.jobs.len > 0
}
