package client

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client/internal/flow"
	"github.com/leasemq/leasemq/protocol"
)

// DefaultFinishWithin is the default of ConsumerOptions.FinishWithin.
const DefaultFinishWithin = 20 * time.Second

const (
	defaultBatch      = 64
	defaultStopWithin = 5 * time.Second
	// fetchAwait is how long a consumer's pop waits at the broker.
	fetchAwait = 20 * time.Second
)

// ConsumerOptions configure a Consumer. Most programs call Client.Work or Client.WorkBatch instead, which set Create.
type ConsumerOptions struct {
	// ConsumerID identifies the consumer in its group. If another process registers the same id, this consumer is
	// fenced and Run returns ErrSessionFenced. Default: the host, the process id and a random part. ClientInfo
	// describes the consumer to operators. Default: Options.ClientInfo.
	ConsumerID, ClientInfo string
	// Create creates the group and the topic if they are missing, and logs a new topic. If the topic is deleted later,
	// it is not created again, and Run returns ErrTopicNotFound.
	Create bool
	// GroupOptions has the rules that the consumer states for its group, as in
	// ConsumerOptions{MaxRate: 30, RatePer: time.Minute}. They apply while the consumer runs, unless an operator has
	// set them; see docs/reference/group-rules.md. Run logs each value that does not apply, and returns ErrNotAllowed
	// if the user may not apply a stricter limit or order. It refuses Assigned, Unassigned and Pause with ErrInvalid.
	//
	// Profile only fills the rules that nobody has set, and Run logs a warning if it cannot fill them. Its default is
	// "jobs" for Run with Create, and otherwise none.
	//
	// RunAssigned applies Profile only to a group that it creates. It ignores Ordered and Fair, because it handles each
	// queue in order, and refuses the other rules with ErrInvalid.
	GroupOptions
	// Priorities gives a topic that Create creates priorities; see TopicOptions.Priorities. An existing topic is left as
	// it is. RunAssigned ignores the option.
	Priorities bool
	// FilterTags, Start and StartAt apply when the group first reads the topic. See PopOptions. Run and RunBatch add their
	// tags to the group's filter, and leave jobs with other tags waiting. If a tag cannot be added, as to a filter that an operator
	// has set, a starting consumer logs that, and waits until the filter has it.
	FilterTags []string
	Start      Start
	StartAt    time.Time
	// Tasks lists all tags that the handler can run. The broker exports metrics for them, and tells operators about jobs
	// and schedules that no worker knows; see Client.Tasks. A job with another tag is still delivered; if the
	// handler postpones it, the job is left to other consumers.
	// task.Mux.Work sets the option, and RunAssigned ignores it.
	Tasks []DeclaredTask

	// Workers is the number of handlers that run concurrently, at most 4,096. Default: 1.
	Workers int
	// Prefetch is the number of messages to lease in advance, beyond those that handlers are working on. Their leases
	// are renewed while they wait. With a negative value, a message is popped only when a handler is free to start it.
	// That is always so if a key of the group has a rate, or if MaxSessionLosses is below 3. A group that is ordered or
	// has key limits prefetches the work of a few round trips, and a positive value only lowers that. So does a fair or
	// rated group, but only as far as its shares and its rate allow.
	// A message whose StartWithin passes while it waits is not started.
	//
	// The default, 0, prefetches as many messages as the handlers have recently finished in 50 ms. That is hundreds for
	// handlers that take microseconds, and none for handlers that take a second. If a handler is unusually slow, the
	// consumer releases its prefetched messages within 80 ms, and they keep their positions in their queues. While
	// the broker's commits take over half a second, both times grow, so that the handlers stay busy during a pop.
	//
	// While a backlog is prefetched, or many slow handlers are running, an ack may wait 1 ms so that it shares its
	// request with others.
	Prefetch int
	// Batch is the maximum number of messages per handler call in RunBatch, from 1 to 256. Default: 64.
	Batch int
	// BatchWait is how long RunBatch waits for a batch to fill, counted from the arrival of its first message. The
	// leases are renewed meanwhile, and a shutdown releases them without counting a failure. The wait ends early when a
	// lease has used half of the time that it can last, or a message half of the time until its StartWithin ends. A message
	// does not wait if it has lost two sessions, or if one more loss would make it dead. Default: no wait.
	BatchWait time.Duration

	// ReuseMemory lets Run and RunBatch reuse the memory of messages that are done, which saves CPU time if handlers
	// take only microseconds. A Delivery, its body, its receipt and its checkpoint are then valid only until the
	// handler returns, and during the call of OnSettled. Copy what you keep for longer, or another message will
	// overwrite it.
	ReuseMemory bool

	// Invisible is the length of each new lease. Default: Message.Invisible, or else the group's invisible time,
	// which GroupOptions.Invisible states.
	Invisible time.Duration
	// NoRenewals turns off the automatic renewal of leases.
	NoRenewals bool
	// ProgressTimeout cancels a handler with ErrStalled if it has not called Delivery.Progress for this long. The
	// consumer then stops renewing the lease, and shortens it to at most one invisible time. Default: no timeout.
	ProgressTimeout time.Duration

	// OnOutage selects what happens to handlers while the broker is unreachable. Default: ContinueWhileDown, which
	// keeps them running through a broker restart, but cancels them with ErrSessionLost if the broker is silent.
	OnOutage OutageRule

	// NoWill turns the consumer's will off, so that the jobs of a killed worker wait for the session timeout. A will hands
	// them over at once if this process dies, but not if its connection is merely lost. The client leaves a message in
	// the kernel, on a second connection, which the kernel sends when the process ends. Subprocesses of a dead handler
	// can overlap with the next attempt.
	//
	// A will needs Linux and the default Options.Dialer. Where it is unsupported or refused, the client logs a warning,
	// and the consumer has a CloseGrace of 700 ms instead. A client that is behind a proxy and cannot have a will has only
	// the session timeout. A positive CloseGrace also turns the will off.
	NoWill bool

	// CloseGrace speeds up the hand-over after a crash. The broker ends the session when its connection has been closed
	// or reset for this long without a reconnect. The operating system closes the connections of a dead process at
	// once, so with 700 ms other workers have its messages within a second, instead of after the session timeout.
	//
	// If the client cannot reconnect within three quarters of the time, it cancels the handlers with ErrSessionLost,
	// unless the broker is known to be down. Do not use CloseGrace through a proxy or load balancer, which can close
	// the connections of healthy workers. A will does not have that problem.
	//
	// The range is 100 ms to 5 min. With the default, 0, a lost connection does not end the session. A cluster raises a
	// shorter grace period to 4 s, so that handlers outlast a fail-over.
	CloseGrace time.Duration

	// FinishWithin is how long handlers may keep running after the context of Run has ended. They are then cancelled
	// with ErrShutdown. A negative value cancels them at once. Default: 20 s.
	FinishWithin time.Duration
	// StopWithin is how long Run then waits for the cancelled handlers to return. Default: 5 s.
	StopWithin time.Duration
	// Drain, when it is closed, ends Run and RunBatch without cancelling handlers. No more handlers start, and the
	// running ones and their acks have unlimited time, unless the context of Run ends too. Default: none.
	Drain <-chan struct{}

	// OnSettled is called once for each message that a handler received. err is nil if the broker recorded the outcome,
	// even if that outcome is a failure; see Delivery.Outcome. Otherwise err gives the reason, such as a *StatusError
	// or ErrSessionLost. If OnSettled is nil, such errors are logged.
	//
	// One goroutine makes all calls, and handlers do not wait for it. If it falls 4,096 messages behind, the consumer
	// stops popping until it catches up.
	OnSettled func(d *Delivery, err error)

	// Assigned holds the options that apply only to RunAssigned.
	Assigned AssignedOptions

	// Logger receives the consumer's warnings and errors, including each failed attempt. Default: Options.Logger.
	Logger *slog.Logger
}

func (o ConsumerOptions) withDefaults(c *Client) ConsumerOptions {
	if o.ConsumerID == "" {
		o.ConsumerID = newConsumerID()
	}
	o.Workers = min(max(o.Workers, 1), flow.MaxJobs)
	if o.Batch == 0 {
		o.Batch = defaultBatch
	}
	if o.FinishWithin == 0 {
		o.FinishWithin = DefaultFinishWithin
	}
	if o.StopWithin <= 0 {
		o.StopWithin = defaultStopWithin
	}
	o.Assigned = o.Assigned.withDefaults()
	if o.Logger == nil {
		o.Logger = c.link.opts.Logger
	}
	return o
}

// Consumer pops a topic's messages for a group and passes them to a handler. It opens a session, keeps it alive, and
// replaces it if it is lost. A Consumer is safe for concurrent use.
type Consumer struct {
	client       *Client
	group, topic string
	opts         ConsumerOptions
	stated       protocol.DeclareRequest // what tasks or a ready line declare beyond the options
	hasBegun     bool                    // see clientInternals.MarkBegun
	logsShutdown bool                    // set by Client.Work; the callers of Run announce a shutdown in their own way

	running  atomic.Bool
	isPaused atomic.Bool // see clientInternals.PauseConsumer
	session  atomic.Pointer[Session]
	stats    consumerCounters
}

// Consumer returns a consumer, which does nothing until Run, RunBatch or RunAssigned is called.
func (c *Client) Consumer(group, topic string, o ConsumerOptions) *Consumer {
	return &Consumer{client: c, group: group, topic: topic, opts: o.withDefaults(c)}
}

// Session returns the current session of Run. It returns nil before Run has registered and after Run has returned.
func (k *Consumer) Session() *Session { return k.session.Load() }

var errRunning = errors.New("leasemq: the consumer is already running")

// Run pops messages and calls h for each, with up to ConsumerOptions.Workers calls at a time, until ctx ends. It renews
// each lease after a third of its length. Each renewal is eight times longer than the one before, within the group's
// rules.
//
// When ctx ends, Run shuts down gracefully. It releases the messages that have not started, and waits for the handlers
// for FinishWithin. It then cancels them, waits for StopWithin, reports their outcomes, and unregisters. It returns
// nil, a *HungError if some handlers have not returned, or the error that kept it from informing the broker.
//
// Run returns earlier only for an error that a retry cannot fix: ErrSessionFenced, ErrClosed, or a refusal such as
// ErrInvalid, ErrTopicNotFound or ErrGroupNotFound. It logs and retries all other errors.
func (k *Consumer) Run(ctx context.Context, h Handler) error {
	if h == nil {
		return invalid(protocol.OpRegister, "no handler")
	}
	return k.run(ctx, 1, func(w *work) error { return h(w.ctx, w.jobs[0].d) })
}

// RunBatch is like Run, but passes up to ConsumerOptions.Batch messages to each call of h. It waits for a batch to fill
// only if ConsumerOptions.BatchWait is set. A batch is also full before its compressed bodies would expand to more than
// 64 MiB. Most programs call Client.WorkBatch instead.
func (k *Consumer) RunBatch(ctx context.Context, h BatchHandler) error {
	if h == nil {
		return invalid(protocol.OpRegister, "no handler")
	}
	return k.run(ctx, k.opts.Batch, func(w *work) error {
		w.batch = w.deliveries()
		return h(w.ctx, w.batch)
	})
}

func (k *Consumer) run(ctx context.Context, batch int, call func(*work) error) error {
	if n := k.opts.Batch; n < 1 || n > protocol.MaxPopMessages {
		return invalid(protocol.OpPop, "invalid Batch %d: must be 1 to %d", n, protocol.MaxPopMessages)
	}
	if _, err := k.statedRules(); err != nil {
		return err
	}
	if !k.running.CompareAndSwap(false, true) {
		return errRunning
	}
	defer k.running.Store(false)
	r := newRun(ctx, k, batch, call)
	r.start()
	return r.stop(ctx, k.withHint(ctx, r.serveUntilDrained(ctx)))
}

// ConsumerStats counts what a Consumer has done since it was created.
type ConsumerStats struct {
	Popped  uint64 // messages received
	Handled uint64 // messages whose handler has returned

	// The outcomes that the broker has confirmed.
	Acked      uint64 // includes duplicates
	Duplicates uint64
	Failed     uint64
	Postponed  uint64
	Rejected   uint64 // made dead by ErrReject
	Returned   uint64 // released without a failure, because the handler never started or was cancelled
	Suspended  uint64 // released to wait for a step

	Refused   uint64 // handled, but the outcome was not recorded
	Panics    uint64
	Cancelled uint64 // handlers whose context was cancelled
	Stalled   uint64 // handlers that were cancelled for lack of progress

	Renewals       uint64
	RenewalsFailed uint64
	LeasesLost     uint64 // leases that ended before their handler had finished

	Sessions  uint64 // sessions registered
	Reclaimed uint64 // messages that were leased again after a lost session
}

// consumerCounters holds the atomic counters behind ConsumerStats.
type consumerCounters struct {
	popped, handled, acked, duplicates, failed, postponed, rejected, returned, refused, panics, cancelled, stalled,
	renewals, renewalsFailed, leasesLost, sessions, reclaimed, suspended atomic.Uint64
}

// Stats returns the consumer's counters. It may be called at any time. The counters are not read atomically as a set.
func (k *Consumer) Stats() ConsumerStats {
	c := &k.stats
	return ConsumerStats{
		Popped: c.popped.Load(), Handled: c.handled.Load(),
		Acked: c.acked.Load(), Duplicates: c.duplicates.Load(), Failed: c.failed.Load(),
		Postponed: c.postponed.Load(), Rejected: c.rejected.Load(), Returned: c.returned.Load(), Suspended: c.suspended.Load(),
		Refused: c.refused.Load(), Panics: c.panics.Load(), Cancelled: c.cancelled.Load(), Stalled: c.stalled.Load(),
		Renewals: c.renewals.Load(), RenewalsFailed: c.renewalsFailed.Load(), LeasesLost: c.leasesLost.Load(),
		Sessions: c.sessions.Load(), Reclaimed: c.reclaimed.Load(),
	}
}

// done counts an outcome that the broker has confirmed.
func (c *consumerCounters) done(kind Outcome) {
	switch kind {
	case OutcomeAcked:
		c.acked.Add(1)
	case OutcomeDuplicate:
		c.acked.Add(1)
		c.duplicates.Add(1)
	case OutcomeFailed:
		c.failed.Add(1)
	case OutcomePostponed:
		c.postponed.Add(1)
	case OutcomeRejected:
		c.rejected.Add(1)
	case OutcomeReturned:
		c.returned.Add(1)
	case OutcomeSuspended:
		c.suspended.Add(1)
	}
}
