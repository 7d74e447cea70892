package client

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"runtime/pprof"
	"strconv"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/logline"
	"github.com/leasemq/leasemq/protocol"
)

// assignedRun is one call of RunAssigned. Its goroutines, and what each waits for:
//
//	Run's own   registers, takes its share of the queues, and ends everything: the broker
//	queueRun    two for each queue: one reads ahead, one calls the handler for one message after the other
//	watch       one for each session: the moment until which it is alive; never the network
//	committer   commits what is done, of all queues in one call
//	teller, reporter, as in Run
//
// A queueRun lives for one claim. It is over when the queue goes to another consumer, when it or the session is lost,
// or when the run ends; what comes after it begins at the offset that is committed.
//
// Order of locks: assignedRun.mu, queueRun.mu, committer.mu, assignedRun.tellMu; any of them before Session.mu. Nothing
// of the user's is called under a lock, and nothing waits under one.
type assignedRun struct {
	k     *Consumer
	opts  *ConsumerOptions
	stats *consumerCounters
	call  Handler
	log   *slog.Logger
	lines *logline.Handler

	values    context.Context // the values of Run's context, without its end
	others    sync.WaitGroup  // goroutines that end with their session or their queue
	notes     sync.WaitGroup  // log lines that nothing waits for but the end of Run
	reports   reporter
	told      chan struct{} // closed at the end: what was counted is written
	committer committer
	tellMu    sync.Mutex
	teller    teller
	refused   chan error    // room for one: a refusal that ends the run
	stopping  chan struct{} // closed when no message is to be begun any more

	mu       sync.Mutex
	session  *Session
	labelled context.Context
	queues   map[int]*queueRun  // the newest of each queue
	live     map[*queueRun]bool // those that have not ended
	joins    uint64             // how often the share was asked for
	left     map[int]uint64     // of a queue that is over: joins at that time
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
	if _, err := (&GroupOptions{Profile: k.opts.Profile}).rules(protocol.OpRegister); err != nil {
		return err
	}
	if !k.running.CompareAndSwap(false, true) {
		return errRunning
	}
	defer k.running.Store(false)
	r := newAssignedRun(ctx, k, h)
	go r.teller.run()
	go r.committer.run()
	return r.stop(k.withHint(ctx, r.serve(ctx)))
}

func newAssignedRun(ctx context.Context, k *Consumer, h Handler) *assignedRun {
	log, lines := withoutWaiting(k.opts.Logger)
	r := &assignedRun{
		k: k, opts: &k.opts, stats: &k.stats, call: h, lines: lines,
		log:     log.With("group", k.group, "topic", k.topic, "consumer", k.opts.ConsumerID),
		values:  context.WithoutCancel(ctx),
		told:    make(chan struct{}),
		refused: make(chan error, 1), stopping: make(chan struct{}),
		queues: make(map[int]*queueRun), live: make(map[*queueRun]bool), left: make(map[int]uint64),
	}
	r.reports.init(r.log, r.told)
	r.committer.init(r)
	r.teller.init(k.opts.OnSettled, &r.tellMu, &r.reports, func() {}) // readers look by themselves
	return r
}

// serve works in one session after the other until ctx ends (nil) or nothing more can be done.
func (r *assignedRun) serve(ctx context.Context) error {
	var before *Session
	var wait backOff
	for {
		o := RegisterOptions{
			ConsumerID: r.opts.ConsumerID, ClientInfo: r.opts.ClientInfo, After: before,
			OnOutage: r.opts.OnOutage, CloseGrace: r.opts.CloseGrace, running: true,
		}
		rand.Read(o.nonce[:])
		if before != nil && !pause(ctx, wait.next()) { // others may have lost theirs at the same moment
			return nil
		}
		s, err := r.k.register(ctx, &o, GroupOptions{Profile: r.opts.Profile, Assigned: true}, &wait, r.complain)
		if s == nil {
			return err
		}
		if before == nil {
			r.k.askForTopic(ctx, r.log, &r.notes)
		}
		began := time.Now()
		r.begin(s)
		err = r.share(ctx, s)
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

func (r *assignedRun) complain(what string, err error) {
	if !errors.Is(err, ErrDraining) { // of that the end of the connection tells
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
	r.labelled = pprof.WithLabels(r.values, labels)
	r.others.Go(func() { r.watch(s) })
}

// share has the consumer work on the queues that the broker gives it, until s or ctx is over (nil), or until a refusal
// ends the run.
func (r *assignedRun) share(ctx context.Context, s *Session) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	var wait backOff
	s.signalShared()
	create := r.opts.Create // for the first time only: a topic that is deleted afterwards stays so, and ends the run
	for {
		select {
		case <-s.shared:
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
		r.complain("cannot take queues", err)
		s.signalShared()
		if !pause(ctx, wait.next()) {
			return nil
		}
	}
}

// join asks for the share of the queues, and begins and ends work on them accordingly.
func (r *assignedRun) join(ctx context.Context, s *Session, create bool) error {
	r.mu.Lock()
	r.joins++
	asked := r.joins
	r.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, answerPatience)
	defer cancel()
	share, err := s.JoinTopic(ctx, r.k.topic, JoinOptions{
		FilterTags: r.opts.FilterTags, Start: r.opts.Start, StartAt: r.opts.StartAt, Create: create,
	})
	if err != nil {
		return err
	}
	if leave := r.take(s, share, asked); len(leave) > 0 {
		return s.GiveUpQueues(ctx, r.k.topic, leave...)
	}
	return nil
}

// take begins with queues that are new in share, and ends work on those that are to move or are not in it. asked tells
// which call of join it is from. It returns queues that others are to have before anything was begun.
func (r *assignedRun) take(s *Session, share *Share, asked uint64) (leave []OwnedQueue) {
	var taken []*queueRun
	r.mu.Lock()
	if r.session != s { // lost since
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
		case r.left[o.Queue] >= asked: // it is over since the broker was asked, and the next answer tells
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
		q.lose(&StatusError{Op: protocol.OpJoinTopic, Status: protocol.NotOwner, Message: why})
	}
	for _, q := range taken {
		q.start()
	}
	if len(taken) > 0 {
		r.log.Info("took queues", "taken", len(taken), "of", share.Queues, "consumers", share.Members)
	}
	return leave
}

// over takes out q, whose work has ended. Others may have its queue now, or the consumer itself by another claim.
func (r *assignedRun) over(q *queueRun) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.live, q)
	if r.queues[q.own.Queue] == q {
		delete(r.queues, q.own.Queue)
		r.left[q.own.Queue] = r.joins
	}
	q.s.signalShared()
}

// fail ends the run because of a refusal that another attempt would not mend.
func (r *assignedRun) fail(err error) {
	select {
	case r.refused <- err:
	default:
	}
}

// all are the queues on which work has not ended.
func (r *assignedRun) all() []*queueRun {
	r.mu.Lock()
	defer r.mu.Unlock()
	list := make([]*queueRun, 0, len(r.live))
	for q := range r.live {
		list = append(list, q)
	}
	return list
}

// lose ends the use of s, which is over: handlers are cancelled, and nothing is committed.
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

// watch ends what is done in s when no heartbeat is answered in time, since others may have its queues then, and goes
// on when one is.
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
		case <-s.cut:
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
