package client

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"runtime/pprof"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/internal/logline"
	"github.com/leasemq/leasemq/protocol"
)

// consumerRun is one call of Run. Its goroutines, and what each waits for:
//
//	Run's own   registers, pops, and ends everything: the broker, room for more messages
//	workers     handlers, and messages to be handled
//	keeper      the next moment; never the network (keeper.go)
//	renewals    one for each call that is under way (renewal.go)
//	acks, gives the broker, one call at a time each (settler.go)
//	teller      OnSettled (teller.go)
//	reporter    the log; it runs while there is something to write (report.go)
//
// A lost session cancels every handler, and what was buffered is dropped. Run registers again after it, with the
// receipts of what is not settled yet, so that a job that ended meanwhile is acked and not run again. A fenced
// session ends Run.
//
// Invariants:
//
//  1. A message is a job from its pop until tell; jobs has exactly those. Each is in one state: buffered (in
//     buffer), running (its work's worker has it), finished (has an outcome). tell is called once for each that a
//     handler has had.
//  2. A finished job is in one place: in the queue of a settler, in a settler's call (settling), with a renewal
//     that is under way and must end first, or waiting for the next session.
//  3. Only leases of the current session are in the keeper's heap or in a settler's queue.
//  4. After stopping is set no message is handed out, and no session follows the current one.
//  5. busy is the number of running works, but for those given up.
//  6. A job may be recycled when its ack is confirmed (jobs.go). Code that keeps a job while mu is not held must set
//     queued, settling or renewing, or run between two sessions.
//
// mu guards everything below it, and the fields of jobs and works that say so. Session.mu may be taken under it.
// Nothing of the user's is called under it, and nothing under it waits.
type consumerRun struct {
	k     *Consumer
	opts  *ConsumerOptions
	stats *consumerCounters
	batch int // most messages of a work
	call  func(*work) error
	log   *slog.Logger // for which nothing waits but the end of Run
	lines *logline.Handler

	values   context.Context // the values of Run's context, without its end
	settling context.Context // ends when the settlers are to give up
	giveUp   context.CancelFunc
	renewing context.Context // ends with the keeper
	rest     context.CancelFunc
	room     chan struct{} // room for one signal: there may be room for more messages
	gone     chan struct{} // closed when the last worker has ended

	keeper   keeper
	renewals sync.WaitGroup
	notes    sync.WaitGroup // log lines that nothing waits for but the end of Run
	reports  reporter       // those about messages
	told     chan struct{}  // closed at the end: what was counted is written
	acks     settler
	gives    settler
	settlers sync.WaitGroup
	teller   teller
	kept     sync.WaitGroup // the keeper

	complained  string    // the newest cause of trouble that was logged; Run's goroutine only
	filtered    sync.Once // the log says that the group's filter lets less through
	orderChecks orderChecks

	mu       sync.Mutex
	session  *Session // nil: between two sessions
	labelled context.Context
	silent   bool // no heartbeat was answered in time: nothing is handed out
	stopping bool
	crashed  bool  // a handler has returned ErrCrashed
	fenced   error // the session was fenced: that is what Run ends with
	jobs     jobList
	buffer   []*job
	unseen   int          // messages that no handler has had and that are being given back
	returns  int          // how often some were given back
	early    []takenLease // that were ended by others before they had come; the newest maxEarly
	ready    *sync.Cond   // there may be something for a worker
	taking   atomic.Int32 // words that somebody has released a lease which are being followed
	released int          // works of which somebody has released a lease, and whose handlers have not returned
	prefetch int          // as much of ConsumerOptions.Prefetch as leases have time for
	pace     pace
	busy     int
	workers  int // goroutines
}

func newRun(ctx context.Context, k *Consumer, batch int, call func(*work) error) *consumerRun {
	log, lines := withoutWaiting(k.opts.Logger)
	r := &consumerRun{
		k: k, opts: &k.opts, stats: &k.stats, batch: batch, call: call, lines: lines,
		log:    log.With("group", k.group, "topic", k.topic, "consumer", k.opts.ConsumerID),
		values: context.WithoutCancel(ctx),
		room:   make(chan struct{}, 1), gone: make(chan struct{}), told: make(chan struct{}),
		prefetch: max(k.opts.Prefetch, 0),
	}
	r.ready = sync.NewCond(&r.mu)
	r.settling, r.giveUp = context.WithCancel(context.Background())
	r.renewing, r.rest = context.WithCancel(context.Background())
	r.reports.init(r.log, r.told)
	r.keeper.init(r)
	r.acks.init(r, sendAcks)
	r.gives.init(r, sendChanges)
	r.teller.init(k.opts.OnSettled, &r.mu, &r.reports, r.signalRoom)
	return r
}

func (r *consumerRun) start() {
	r.kept.Go(r.keeper.run)
	r.settlers.Go(r.acks.run)
	r.settlers.Go(r.gives.run)
	go r.teller.run()
	r.workers = r.opts.Workers
	for range r.workers {
		go r.work()
	}
}

// serve takes messages, in one session after the other, until ctx ends (nil) or nothing more can be done.
func (r *consumerRun) serve(ctx context.Context) error {
	var before *Session
	var wait backOff
	for {
		s, err := r.register(ctx, before, &wait)
		if s == nil {
			return err
		}
		if before == nil {
			r.k.askForTopic(ctx, r.log, &r.notes)
		}
		if r.opts.Ordered {
			r.checkGroupIsOrdered(ctx)
		}
		began := time.Now()
		if err := r.fetch(ctx, s); err != nil {
			return err
		}
		if ctx.Err() != nil {
			return nil
		}
		r.lose(s)
		if err := s.Err(); endsRun(err) {
			return err
		}
		if time.Since(began) >= maxBackOff {
			wait.reset()
		}
		before = s
	}
}

// register opens the session after before (nil: the first one). It returns nil without an error when ctx has ended.
func (r *consumerRun) register(ctx context.Context, before *Session, wait *backOff) (*Session, error) {
	group := GroupOptions{Profile: r.opts.Profile, Ordered: r.opts.Ordered}
	o := RegisterOptions{
		ConsumerID: r.opts.ConsumerID, ClientInfo: r.opts.ClientInfo, Create: r.opts.Create && group == GroupOptions{},
		After: before, ReclaimFor: r.opts.Invisible, OnOutage: r.opts.OnOutage, CloseGrace: r.opts.CloseGrace, running: true,
	}
	rand.Read(o.nonce[:])
	var former []*job
	if before != nil {
		if !pause(ctx, wait.next()) { // others may have lost theirs at the same moment
			return nil, nil
		}
		former = r.unsettled()
		for _, j := range former {
			o.Reclaim = append(o.Reclaim, j.held.Receipt)
		}
	}
	s, err := r.k.register(ctx, &o, group, wait, r.complain)
	if s != nil {
		r.adopt(s, former)
	}
	return s, err
}

// register registers until it has succeeded; group is made if it is missing and may be. All attempts are one
// registration to the broker. It returns nil without an error when ctx has ended.
func (k *Consumer) register(ctx context.Context, o *RegisterOptions, group GroupOptions, wait *backOff, complain func(string, error)) (*Session, error) {
	for {
		s, err := k.client.Register(ctx, k.group, *o)
		if k.opts.Create && errors.Is(err, ErrGroupNotFound) {
			if err = k.makeGroup(ctx, group); err == nil {
				continue
			}
		}
		switch {
		case err == nil:
			return s, nil
		case ctx.Err() != nil:
			return nil, nil
		case endsRun(err):
			return nil, err
		}
		complain("cannot register", err)
		if !pause(ctx, wait.next()) {
			return nil, nil
		}
	}
}

// makeGroup makes the group, unless somebody else has made it meanwhile.
func (k *Consumer) makeGroup(ctx context.Context, o GroupOptions) error {
	err := k.client.CreateGroupWith(ctx, k.group, o)
	if e, ok := errors.AsType[*StatusError](err); ok && e.Status == protocol.GroupExists {
		return nil
	}
	return err
}

// pause is false when ctx ended before d was over.
func pause(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// complain logs an error that is got over by trying again, once for each change of it.
func (r *consumerRun) complain(what string, err error) {
	if text := err.Error(); text != r.complained {
		r.complained = text
		r.log.Warn(what, "error", err)
	}
}

// unsettled are the jobs whose receipts may be reclaimed, oldest first.
func (r *consumerRun) unsettled() []*job {
	r.mu.Lock()
	defer r.mu.Unlock()
	list := slices.Collect(r.jobs.all)
	return list[:min(len(list), mostHeld)]
}

// adopt makes s the current session. What of former was reclaimed goes on under its new lease; a handler keeps the
// context that has ended, but what it returns counts.
func (r *consumerRun) adopt(s *Session, former []*job) {
	labels := pprof.Labels("group", s.group, "consumer", s.consumerID, "session", strconv.FormatUint(s.id, 10))
	r.stats.sessions.Add(1)
	r.complained = ""
	r.mu.Lock()
	r.session, r.silent = s, false
	r.k.session.Store(s)
	s.run.Store(r)
	r.labelled = pprof.WithLabels(r.values, labels)
	r.keeper.watch(s)
	reclaimed, over := r.takeBack(s, former)
	r.mu.Unlock()
	carryOut(over)
	r.stats.reclaimed.Add(uint64(reclaimed))
	if s.reclaimed != nil {
		r.log.Info("registered again", "session", s.id, "unsettled", len(former), "reclaimed", reclaimed)
	}
}

// takeBack has former go on under the leases that s has reclaimed, and tells how many there are, and which handlers
// must end since somebody else has their message. The caller holds r.mu.
func (r *consumerRun) takeBack(s *Session, former []*job) (reclaimed int, over []cancellation) {
	for i, j := range former {
		x := &s.reclaimed[i]
		if j.told { // meanwhile, and nobody is there to settle what was reclaimed
			if x.Err == nil {
				r.returned(x.Delivery(j.d))
			}
			continue
		}
		if x.Err != nil {
			j.gone = x
			if j.state == jobRunning {
				over = r.cancel(over, j.work, lostBecause(ErrSessionLost, x.Err))
			}
			r.settle(j)
			continue
		}
		reclaimed++
		j.leased(x.Delivery(j.d))
		if j.state == jobRunning {
			j.work.repeatProgress(j.held)
			r.keeper.keep(j)
		}
		r.settle(j)
	}
	return reclaimed, over
}

// returned gives back a lease that no handler knows of. The caller holds r.mu.
func (r *consumerRun) returned(d *Delivery) {
	j := r.jobs.add(d)
	j.state, j.outcome = jobFinished, outcome{kind: OutcomeReturned}
	r.settle(j)
}

// lose ends the use of s, which is over: handlers are cancelled, what no handler has is forgotten, and what
// is not settled waits for the next session.
func (r *consumerRun) lose(s *Session) {
	why := lostBecause(ErrSessionLost, s.Err())
	var over []cancellation
	r.mu.Lock()
	if r.session != s {
		r.mu.Unlock()
		return
	}
	r.session, r.silent = nil, false
	r.keeper.clear()
	if errors.Is(why, ErrSessionFenced) {
		r.fenced = s.Err()
	}
	r.acks.queue, r.gives.queue, r.buffer = nil, nil, nil
	goOn := r.outlives(s)
	for j := range r.jobs.all {
		j.queued = false
		j.gone = nil // the next session presents its receipt again
		switch {
		case j.work == nil: // buffered, or being given back
			r.tell(j, why)
		case j.state == jobRunning && goOn:
		case j.state == jobRunning:
			over = r.cancel(over, j.work, why)
		case r.stopping && !j.settling && !j.renewing:
			r.tell(j, why)
		}
	}
	r.mu.Unlock()
	carryOut(over)
	r.notes.Go(func() { r.log.Warn(sessionLost(why), "session", s.id, "error", s.Err(), "handlers", len(over)) })
}

// sessionLost is what the log says when a session is over because of why.
func sessionLost(why error) string {
	if errors.Is(why, ErrSessionFenced) {
		return "the session is lost and cannot be replaced: this consumer stops"
	}
	return "session lost"
}
