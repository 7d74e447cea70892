package client

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// While a process is frozen, as in a paused container, the broker may cancel the jobs that it has delivered. Those
// pushes wait in the socket behind the jobs. After a freeze, a consumer therefore starts nothing until a heartbeat that
// it has sent since then is answered. The reader handles each push before the next frame, so all of them apply by then.
//
// The consumer waits for as long as the broker is unreachable, because any of its jobs may be cancelled. Pushes are
// lost with their connection, so after a reconnect it releases those jobs. Running handlers are not affected.
//
// No push announces that a key or a group is paused. The limit on a prefetched job's wait covers that, so the time of a
// freeze must count as waiting, even if the job has spent it in the socket.
//
// A CPU quota can stop a process so often that each round trip spans a stop. No answer would ever be recent enough, and
// the consumer would start nothing. Of a series of stops, only the first few therefore count as freezes.

const (
	// minFreeze is how long the process must not have run. It exceeds the 100 ms of a CPU quota's usual period.
	minFreeze = 500 * time.Millisecond
	// freezeTick is how often an idle process notes that it runs. A freeze of minFreeze less this time may count too.
	freezeTick = minFreeze / 2
	// Stops form a series while the process runs for less than minFreeze between them. After freezesPerSeries stops,
	// one counts only if it is over longerStopFactor times as long as the previous one, as when a throttled container
	// is paused.
	freezesPerSeries = 2
	longerStopFactor = 2
)

// freezeWatch notices that the process has not run for minFreeze. Each start of a job shows that it runs, so a timer
// that is late in a busy process does not count. Its times are in nanoseconds after epoch.
type freezeWatch struct {
	epoch     time.Time
	ranAt     atomic.Int64
	resumedAt atomic.Int64 // the end of the latest freeze, or 0; it is set before ranAt

	mu    sync.Mutex
	users int
	timer *time.Timer
	stops stopSeries
}

// stopSeries tells freezes from throttling.
type stopSeries struct {
	count               int
	lastEnd, lastLength int64
}

// add records a stop of at least minFreeze, and reports whether it is a freeze.
func (s *stopSeries) add(from, to int64) bool {
	if from-s.lastEnd >= int64(minFreeze) {
		s.count = 0
	}
	isLonger := to-from > longerStopFactor*s.lastLength
	s.count, s.lastEnd, s.lastLength = s.count+1, to, to-from
	return s.count <= freezesPerSeries || isLonger
}

// begin keeps the watch running until end is called.
func (w *freezeWatch) begin() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.users++; w.users == 1 {
		w.ranAt.Store(int64(time.Since(w.epoch)))
		w.timer = time.AfterFunc(freezeTick, w.tick)
	}
}

func (w *freezeWatch) end() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.users--; w.users == 0 {
		w.timer.Stop()
	}
}

func (w *freezeWatch) tick() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.users > 0 {
		w.noteRunning()
		w.timer.Reset(freezeTick)
	}
}

// noteRunning needs mu.
func (w *freezeWatch) noteRunning() {
	now, ranAt := int64(time.Since(w.epoch)), w.ranAt.Load()
	if now-ranAt >= int64(minFreeze) {
		if isFreeze := w.stops.add(ranAt, now); isFreeze {
			w.resumedAt.Store(now)
		}
	}
	w.ranAt.Store(now)
}

// latestResumption returns the end of the latest freeze, or 0. It does not rely on the timer, which may fire after a
// worker has resumed. It takes no lock unless the timer is late.
func (w *freezeWatch) latestResumption(now time.Time) int64 {
	if int64(now.Sub(w.epoch))-w.ranAt.Load() > int64(freezeTick) {
		w.mu.Lock()
		w.noteRunning()
		w.mu.Unlock()
	}
	return w.resumedAt.Load()
}

// hasFrozenSince reports whether a freeze has ended after the given time.
func (w *freezeWatch) hasFrozenSince(since, now time.Time) bool {
	return w.latestResumption(now) > int64(since.Sub(w.epoch))
}

// catchUp is a session's progress in learning what has happened during freezes. Its times are results of
// freezeWatch.latestResumption.
type catchUp struct {
	done        atomic.Int64 // the latest freeze after which a heartbeat was answered
	reconnected atomic.Int64 // the latest freeze that a new connection has followed

	mu    sync.Mutex
	ended chan struct{} // closed when the running attempt ends; nil if none is running
}

// isCaughtUp reports whether the session's consumer may start a job. If not, the consumer is woken when that may have
// changed.
func (s *Session) isCaughtUp(now time.Time) bool { return s.catchingUp(now) == nil }

// catchingUp returns nil if the session has caught up with the latest freeze. Otherwise it starts an attempt, unless
// one is running, and returns a channel that is closed when that ends.
func (s *Session) catchingUp(now time.Time) <-chan struct{} {
	c := &s.catchUp
	resumedAt := s.client.freezes.latestResumption(now)
	if resumedAt <= c.done.Load() {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended == nil {
		c.ended = make(chan struct{})
		go s.catchUpWith(resumedAt)
	}
	return c.ended
}

// catchUpWith sends heartbeats until one is answered, and then wakes the consumer. If the session ends first, its jobs
// never start.
func (s *Session) catchUpWith(resumedAt int64) {
	for wait := new(backOff); s.heartbeatNow() != nil; {
		if !pause(s.ctx, wait.within(maxSessionReconnectWait)) {
			return
		}
	}
	c, run := &s.catchUp, s.run.Load()
	mayLackPushes := c.reconnected.Load() > c.done.Load()
	if run != nil {
		run.releaseAfterFreeze(mayLackPushes)
	}
	if mayLackPushes {
		for _, q := range s.queueRuns() {
			q.revoke()
		}
	}
	c.mu.Lock()
	c.done.Store(resumedAt)
	close(c.ended)
	c.ended = nil
	c.mu.Unlock()
	if run != nil {
		run.wakeWorkers()
	}
	for _, q := range s.queueRuns() {
		signal(q.wake)
	}
}

// heartbeatNow sends a heartbeat besides the periodic ones, and waits for its answer or the end of the session.
func (s *Session) heartbeatNow() error {
	s.mu.Lock()
	x := s.newHeartbeat()
	s.mu.Unlock()
	owned, err := s.client.link.do(s.ctx, x)
	if owned {
		s.heartbeatOver(x, err)
	}
	return err
}

// releaseAfterFreeze releases the prefetched jobs that have waited too long, or all of them.
func (r *consumerRun) releaseAfterFreeze(all bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if all {
		r.releaseUnseen(0, len(r.buffer))
	}
	r.releaseStale(time.Now())
}

// releaseStale does at once what the keeper may do only after a worker has started a job. The caller holds r.mu.
func (r *consumerRun) releaseStale(now time.Time) {
	if at, ok := r.flow.NextStale(now, r.facts().Group, &r.buffer); ok && !now.Before(at) {
		r.keeper.staleDue(now)
	}
}

func (r *consumerRun) wakeWorkers() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ready.Broadcast()
}

// AwaitCatchUp waits until the consumer has cancelled the handlers of all jobs that were cancelled during a freeze of
// this process. It also returns when ctx or the consumer's session ends.
func (clientInternals) AwaitCatchUp(ctx context.Context, k *Consumer) {
	for s := k.session.Load(); s != nil; {
		ended := s.catchingUp(time.Now())
		if ended == nil {
			return
		}
		select {
		case <-ended:
		case <-s.lost:
			return
		case <-ctx.Done():
			return
		}
	}
}
