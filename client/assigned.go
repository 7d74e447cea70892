package client

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"runtime/pprof"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/internal/system/logline"
	"github.com/leasemq/leasemq/protocol"
)

const (
	defaultCommitEvery    = 10_000
	defaultCommitInterval = time.Second
	defaultReadAhead      = 2 * protocol.MaxPopMessages
	defaultReadAheadBytes = protocol.MaxPopBytes
)

// AssignedOptions configure Consumer.RunAssigned. The zero value suits most programs.
type AssignedOptions struct {
	// CommitEvery is the maximum number of handled but uncommitted messages per queue, and so the maximum number that a
	// crash repeats. At the limit, the queue waits for the commit. With 1, each message is committed before the next
	// one starts. Default: 10,000.
	CommitEvery int
	// CommitInterval is the longest time between handling a message and starting its commit. Default: 1 s.
	CommitInterval time.Duration

	// ReadAhead is the number of messages to prefetch per queue, and ReadAheadBytes is their maximum stored size, at
	// most 1 MiB. One more message of any size may be in transit. Default: 512 and 1 MiB.
	ReadAhead, ReadAheadBytes int

	// OnQueue is called when the consumer gets a queue, before the queue's first message is handled. Use it to load the
	// queue's state, for example.
	//
	// OnQueueGone is called when the consumer stops owning the queue, after the last handler has returned. After a
	// graceful hand-over, lost is nil, and the offset is committed when OnQueueGone returns. Otherwise lost is
	// ErrNotOwner or ErrSessionLost: another consumer may already own the queue, and will repeat the uncommitted
	// messages.
	//
	// Each call blocks only its own queue. Every OnQueue is followed by an OnQueueGone, unless a handler never returns
	// (see HungError).
	OnQueue     func(q OwnedQueue)
	OnQueueGone func(q OwnedQueue, lost error)
}

func (o AssignedOptions) withDefaults() AssignedOptions {
	if o.CommitEvery <= 0 {
		o.CommitEvery = defaultCommitEvery
	}
	if o.CommitInterval <= 0 {
		o.CommitInterval = defaultCommitInterval
	}
	if o.ReadAhead <= 0 {
		o.ReadAhead = defaultReadAhead
	}
	if o.ReadAheadBytes <= 0 || o.ReadAheadBytes > protocol.MaxPopBytes {
		o.ReadAheadBytes = defaultReadAheadBytes
	}
	return o
}

// assignedRun is the state of one call of RunAssigned. It has these goroutines:
//
//	the caller           registers, joins the topic to get its queues, and shuts down
//	queueRun             two for each queue: one prefetches, and one calls the handler
//	watch                one for each session; watches AliveUntil, and never waits for the network
//	committer            commits the offsets of all queues in one request
//	notifier, reporter   as in Run
//
// A queueRun lasts for one claim. It ends when the queue is handed over, when the queue or the session is lost, or when
// the run ends. Its successor starts at the committed offset.
//
// Lock order: assignedRun.mu, queueRun.mu, committer.mu, assignedRun.notifyMu, Session.mu. Code that holds a lock never
// blocks and never calls user code.
type assignedRun struct {
	k     *Consumer
	opts  *ConsumerOptions
	stats *consumerCounters
	call  Handler
	log   *slog.Logger
	lines *logline.Handler

	hasStartOutcome atomic.Bool // see Client.startOutcome

	baseCtx      context.Context // has the values of the caller's context, but is never cancelled
	others       sync.WaitGroup  // goroutines that exit with their session or queue
	logWriters   sync.WaitGroup  // goroutines that log in the background; the run waits for them
	reports      reporter
	flushReports chan struct{} // closed at shutdown, so that the reporter writes its counts
	committer    committer
	notifyMu     sync.Mutex
	notifier     notifier
	refused      chan error    // receives the first refusal that ends the run
	stopping     chan struct{} // closed at shutdown, when no more handlers may start

	mu          sync.Mutex
	session     *Session
	labelledCtx context.Context
	queues      map[int]*queueRun  // the latest queueRun of each queue
	live        map[*queueRun]bool // all queueRuns that have not ended
	joins       uint64             // the number of JOIN_TOPIC requests so far
	endedAtJoin map[int]uint64     // for each queue, the value of joins when its last queueRun ended
}

// RunAssigned is like Run, but for a group in which each queue belongs to one consumer (GroupOptions.Assigned). It
// calls h for the messages of each owned queue one at a time, in order. Different queues run concurrently.
// ConsumerOptions.Create creates an assigned group.
//
// If h returns an error, RunAssigned logs it and calls h again with the same message, after 1 s at first and after
// 1 min at most. The queue waits meanwhile, and Delivery.Attempt counts the calls. ErrPostpone sets the wait. ErrReject
// logs the message as an error and skips it. An assigned group has no dead letters.
//
// Offsets are committed periodically (see AssignedOptions), so a crash repeats the messages after the committed offset,
// in order. Delivery.Token is the queue's claim, which grows when the queue changes its owner. Messages have no lease,
// so renewals and checkpoints fail with ErrNotLeased.
//
// The context of h is cancelled when the queue is lost, or when the time to hand it over (GroupOptions.Move) is nearly
// used up. context.Cause then matches ErrLeaseLost and ErrNotOwner. The other causes, outages, shutdown and the
// returned errors are the same as for Run. If the group is not assigned, RunAssigned returns ErrGroupMode.
//
// RunAssigned ignores the options Workers, Prefetch, Batch, Invisible and NoRenewals.
func (k *Consumer) RunAssigned(ctx context.Context, h Handler) error {
	if h == nil {
		return invalid(protocol.OpRegister, "no handler")
	}
	if err := k.checkRulesOfAssigned(); err != nil {
		return err
	}
	if !k.running.CompareAndSwap(false, true) {
		return errRunning
	}
	defer k.running.Store(false)
	r := newAssignedRun(ctx, k, h)
	go r.notifier.run()
	go r.committer.run()
	return r.stop(k.withHint(ctx, r.serve(ctx)))
}

func newAssignedRun(ctx context.Context, k *Consumer, h Handler) *assignedRun {
	log, lines := withoutWaiting(k.opts.Logger)
	r := &assignedRun{
		k: k, opts: &k.opts, stats: &k.stats, call: h, lines: lines,
		log:          log.With("group", k.group, "topic", k.topic, "consumer", k.opts.ConsumerID),
		baseCtx:      context.WithoutCancel(ctx),
		flushReports: make(chan struct{}),
		refused:      make(chan error, 1), stopping: make(chan struct{}),
		queues: make(map[int]*queueRun), live: make(map[*queueRun]bool), endedAtJoin: make(map[int]uint64),
	}
	r.reports.init(r.log, r.flushReports)
	r.committer.init(r)
	r.notifier.init(k.opts.OnSettled, &r.notifyMu, &r.reports, func() {}) // the readers poll instead
	return r
}

// serve registers and works on the assigned queues, and replaces lost sessions. It returns nil when ctx ends, or an
// error that a retry cannot fix.
func (r *assignedRun) serve(ctx context.Context) error {
	rules, err := (&GroupOptions{Profile: r.opts.Profile, Assigned: true}).rules(protocol.OpCreateGroup)
	if err != nil {
		return err
	}
	var before *Session
	var wait backOff
	for {
		o := RegisterOptions{
			ConsumerID: r.opts.ConsumerID, ClientInfo: r.opts.ClientInfo, After: before,
			OnOutage: r.opts.OnOutage, CloseGrace: r.opts.CloseGrace,
			will: !r.opts.NoWill, ownedByConsumer: true,
		}
		rand.Read(o.nonce[:])
		if before != nil && !pause(ctx, wait.next()) { // many consumers may have lost their sessions at once
			return nil
		}
		s, err := r.k.register(ctx, &o, rules, nil, &wait, r.logRetry)
		if s == nil {
			return err
		}
		if before == nil {
			r.k.askForTopic(ctx, r.log, &r.logWriters)
		}
		began := time.Now()
		r.begin(s)
		err = r.followAssignment(ctx, s)
		if err != nil || ctx.Err() != nil {
			return err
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

func (r *assignedRun) logRetry(what string, err error) {
	if !errors.Is(err, ErrDraining) { // the link logs the shutdown itself
		r.reports.put(event{eventKind: eventKind{slog.LevelWarn, what, err.Error()}})
	}
}

// begin makes s the current session.
func (r *assignedRun) begin(s *Session) {
	labels := pprof.Labels("group", s.group, "consumer", s.consumerID, "session", strconv.FormatUint(s.id, 10))
	r.stats.sessions.Add(1)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.session = s
	r.k.session.Store(s)
	s.assignedRun.Store(r)
	r.labelledCtx = pprof.WithLabels(r.baseCtx, labels)
	r.others.Go(func() { r.watch(s) })
}

// followAssignment joins the topic, and joins it again whenever the assignment changes. It returns nil when s or ctx
// ends, or a refusal that ends the run.
func (r *assignedRun) followAssignment(ctx context.Context, s *Session) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	var wait backOff
	s.signalQueuesChanged()
	create := r.opts.Create // only for the first join, so a deleted topic ends the run
	for {
		select {
		case <-s.queuesChanged:
		case err := <-r.refused:
			return err
		case <-ctx.Done():
			return nil
		}
		err := r.join(ctx, s, create)
		switch {
		case err == nil:
			create = false
			wait.reset()
			continue
		case ctx.Err() != nil, s.Err() != nil:
			return nil
		case endsRun(err):
			return err
		}
		r.logRetry("cannot take queues", err)
		s.signalQueuesChanged()
		if !pause(ctx, wait.next()) {
			return nil
		}
	}
}

// join asks the broker for the session's queues, and starts and stops queueRuns to match.
func (r *assignedRun) join(ctx context.Context, s *Session, create bool) error {
	r.mu.Lock()
	r.joins++
	asked := r.joins
	r.mu.Unlock()
	ctx, cancel := s.withTimeout(ctx, answerTimeout)
	defer cancel()
	share, err := s.JoinTopic(ctx, r.k.topic, JoinOptions{
		FilterTags: r.opts.FilterTags, Start: r.opts.Start, StartAt: r.opts.StartAt, Create: create,
	})
	if err != nil {
		return err
	}
	if leave := r.applyShare(s, share, asked); len(leave) > 0 {
		return s.GiveUpQueues(ctx, r.k.topic, leave...)
	}
	return nil
}

// applyShare starts a queueRun for each new queue in share, and stops those whose queue is moving or missing. asked is
// the value of joins for the request. It returns the new queues that are already moving, which the caller must give up.
func (r *assignedRun) applyShare(s *Session, share *Share, asked uint64) (leave []OwnedQueue) {
	var taken []*queueRun
	r.mu.Lock()
	if r.session != s { // the session was lost meanwhile
		r.mu.Unlock()
		return nil
	}
	own := make(map[int]uint64, len(share.Own))
	for _, o := range share.Own {
		own[o.Queue] = o.Claim
		q := r.queues[o.Queue]
		switch {
		case q != nil && q.own.Claim == o.Claim:
			q.groupIsAt(o.Offset)
			if o.Move > 0 {
				q.move(o.Move)
			}
		case r.endedAtJoin[o.Queue] >= asked: // its queueRun ended after the request, so wait for a newer answer
		case o.Move > 0:
			leave = append(leave, o)
		default:
			next := newQueueRun(r, s, o, q)
			r.queues[o.Queue], r.live[next] = next, true
			taken = append(taken, next)
		}
	}
	var lost []*queueRun
	for q := range r.live {
		if q.s == s && own[q.own.Queue] != q.own.Claim {
			lost = append(lost, q)
		}
	}
	r.mu.Unlock()
	for _, q := range lost {
		why := "the queue is no longer assigned to this consumer"
		if _, again := own[q.own.Queue]; again {
			why = "the queue has a new claim, for example after a group reset or a topic purge"
		}
		q.lose(&StatusError{Op: Op(protocol.OpJoinTopic), Status: StatusNotOwner, Message: why})
	}
	for _, q := range taken {
		q.start()
	}
	if len(taken) > 0 {
		r.log.Info("took queues", "taken", len(taken), "of", share.Queues, "consumers", share.Members)
	}
	return leave
}

// removeQueue forgets q, which has ended, and triggers a new join, because the consumer may own the queue under a new
// claim.
func (r *assignedRun) removeQueue(q *queueRun) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.live, q)
	if r.queues[q.own.Queue] == q {
		delete(r.queues, q.own.Queue)
		r.endedAtJoin[q.own.Queue] = r.joins
	}
	q.s.signalQueuesChanged()
}

// fail ends the run with a refusal that a retry cannot fix.
func (r *assignedRun) fail(err error) {
	select {
	case r.refused <- err:
	default:
	}
}

// all returns the queueRuns that have not ended.
func (r *assignedRun) all() []*queueRun {
	r.mu.Lock()
	defer r.mu.Unlock()
	list := make([]*queueRun, 0, len(r.live))
	for q := range r.live {
		list = append(list, q)
	}
	return list
}

// lose stops using s, which has ended. It cancels the handlers, and commits nothing more.
func (r *assignedRun) lose(s *Session) {
	r.mu.Lock()
	if r.session != s {
		r.mu.Unlock()
		return
	}
	r.session = nil
	r.mu.Unlock()
	why := lostBecause(ErrSessionLost, s.Err())
	n := 0
	for _, q := range r.all() {
		if q.lose(why) {
			n++
		}
	}
	r.log.Warn(sessionLost(why), "session", s.id, "error", s.Err(), "queues", n)
}

// watch cancels the handlers when the heartbeats of s are overdue, because other consumers may then own its queues. It
// lets the queues continue when a heartbeat is answered again.
func (r *assignedRun) watch(s *Session) {
	timer := time.NewTimer(time.Until(s.AliveUntil()))
	defer timer.Stop()
	for silent := false; ; {
		var answered <-chan struct{}
		if silent {
			answered = s.answered
		}
		select {
		case <-timer.C:
		case <-s.disconnected:
		case <-answered:
		case <-s.lost:
			r.lose(s)
			return
		}
		left := time.Until(s.AliveUntil())
		if left > 0 {
			timer.Reset(left)
		}
		if silent != (left <= 0) {
			silent = !silent
			r.setSilent(s, silent)
		}
	}
}

func (r *assignedRun) setSilent(s *Session, silent bool) {
	if !silent {
		r.log.Info("heartbeats are answered again", "session", s.id)
	}
	silence, n := s.silence(), 0
	for _, q := range r.all() {
		if silent && r.opts.OnOutage != ContinueInOutage && q.cancel(lostBecause(ErrSessionLost, silence)) {
			n++
		}
		q.signal()
	}
	if silent {
		r.log.Warn("the session may have ended", "session", s.id, "error", silence, "cancelled", n)
	}
}

// stop shuts the run down and returns its result. err is the error that ended the run, or nil if its context did. stop
// lets no more handlers start, waits for the running ones, and commits their progress. It then closes the session,
// which frees the queues for other consumers.
func (r *assignedRun) stop(err error) error {
	s := r.k.session.Load()
	if s != nil && s.Err() != nil {
		r.lose(s)
	} else if s != nil {
		s.announceLeaving(func() {})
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
	r.k.client.awaitLeave()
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
