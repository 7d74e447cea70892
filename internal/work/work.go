// Package work runs the handlers of a consumer as child processes. It implements "leasemq work".
//
// The calling process keeps the sessions and leases, so a handler that blocks its whole runtime does not lose them.
// There are two modes: one process per message (permessage.go), and persistent processes that exchange JSON lines
// (persistent.go). docs/reference/work-protocol.md specifies both.
//
// Every child leads a process group of its own. The group is killed when the child exits, and a guard process
// (guard.go) kills the groups when the calling process dies, or is suspended beyond the end of their leases.
package work

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/work/attempt"
	"github.com/leasemq/leasemq/internal/work/declare"
	"github.com/leasemq/leasemq/protocol"
)

// Options configure Run.
type Options struct {
	// Command is the program and its arguments. Env has variables that are added to its environment.
	Command, Env []string
	// Guard is the command line of a program that calls RunGuard.
	Guard []string
	// Stdout and Stderr receive the output of all children, concurrently.
	Stdout, Stderr io.Writer

	// Topic and Group say what to consume. They may be empty if persistent children name their own subscriptions.
	Topic, Group string
	// Workers is the number of child processes that run at the same time.
	Workers int
	// Persistent keeps the children running between messages.
	Persistent bool
	// StdoutIsResult stores the standard output of a per-message child as its job's result, instead of forwarding it.
	StdoutIsResult bool
	// UntilEmpty ends Run when the groups have no ready, leased, blocked or retrying jobs.
	UntilEmpty bool
	// Postpone is the delay of a job whose process exits with ExitPostpone.
	Postpone time.Duration
	// KillAfter is the time between the steps that stop a child: the cancel line, SIGTERM and SIGKILL.
	KillAfter time.Duration
	// MaxKillWait is how long SIGTERM then waits for the other jobs of a persistent child, after a cancellation or a
	// timeout.
	MaxKillWait time.Duration
	// MaxJobs is the number of jobs after which a persistent child is replaced. MaxMemoryBytes is the resident memory of
	// its process group above which it is replaced. 0 means no limit.
	MaxJobs        int
	MaxMemoryBytes int64
	// ParseRules reads the group rules that a persistent child states.
	ParseRules ParseRules
	// Health learns when the consumers have registered. It may be nil.
	Health *Health

	// Consumer is the template for each consumer. Run sets its Workers, Priorities, StopWithin, Drain and Logger.
	Consumer client.ConsumerOptions
	Logger   *slog.Logger
}

// subscription is a topic that a group consumes.
type subscription struct {
	Topic       string                `json:"topic"`
	Group       string                `json:"group"`
	Concurrency int                   `json:"concurrency"`
	Rules       statedRules           `json:"rules"`
	Priorities  bool                  `json:"priorities"`
	Retries     map[string]int        `json:"retries"` // by the tag of a message
	Tasks       []string              `json:"tasks"`   // all tags that the process can run
	statedKeys                        // of all Tasks, or without those of the topic
	UniqueRules map[string]statedKeys `json:"unique_rules"` // by task; replaces statedKeys
	TimeoutsMs  map[string]int64      `json:"timeouts_ms"`  // by the tag of a message
	Steps       stepTags              `json:"steps"`

	declared []client.DeclaredTask // see tasksOf
	worker   declare.Worker        // see prepare
	profile  string
}

// readiness is what a ready line asks for.
type readiness struct {
	subscriptions []subscription
	schedules     []statedSchedule
}

// runner is one call of Run.
type runner struct {
	Options
	client *client.Client
	guard  *guard
	env    []string

	broadcast *broadcastWatch
	children  children
	running   runningJobs

	stopping context.Context // ends when no more messages are to be popped
	stop     context.CancelFunc

	declared      sync.Map // the schedules and subscriptions that this run has declared, as text
	socketWarning sync.Once

	postponementMinute atomic.Int64 // of the latest warning about a job with steps
	stepWarnings       attempt.Warnings

	mu            sync.Mutex
	err           error          // the first error that ended the run
	subscriptions []subscription // all that were consumed so far
}

// Run consumes messages until ctx ends, and then shuts down gracefully as Consumer.Run does. No child is left when it
// returns. It returns the errors of Consumer.Run, and an error if the command cannot be started.
func Run(ctx context.Context, c *client.Client, o Options) error {
	g, err := startGuard(o.Guard, o.Logger)
	if err != nil {
		return err
	}
	defer g.close()
	clienthook.Of(c).ShareWill(g.will.share)
	r := &runner{Options: o, client: c, guard: g}
	// Variables of an outer "leasemq work" describe another job.
	r.env = slices.DeleteFunc(append(os.Environ(), o.Env...), func(v string) bool {
		return strings.HasPrefix(v, jobEnvPrefix) || strings.HasPrefix(v, workEnvPrefix)
	})
	r.env = append(r.env, guardEnv(g.cmd.Process.Pid))
	r.stopping, r.stop = context.WithCancel(ctx)
	defer r.stop()
	r.broadcast = watchBroadcast(g, r.stopping.Done())

	defer context.AfterFunc(ctx, r.logShutdown)()

	whileRunning, finished := context.WithCancel(context.Background())
	defer finished()
	r.children.followSuspension(whileRunning)
	if os.Getpid() == 1 {
		go r.children.reapOrphans(whileRunning)
	}

	var running sync.WaitGroup
	if o.UntilEmpty {
		running.Go(r.stopWhenEmpty)
	}
	if o.Persistent {
		for index := range o.Workers {
			running.Go(func() { r.supervise(index) })
		}
	} else {
		s := subscription{Topic: o.Topic, Group: o.Group, Concurrency: o.Workers}
		r.consume(r.stopping, s, nil, r.Health.expect(0, 1))
	}
	running.Wait()
	return r.err
}

// logShutdown tells the user who has stopped the worker why it does not exit at once.
func (r *runner) logShutdown() {
	if n := r.running.count(); n > 0 {
		r.Logger.Info("shutting down; waiting for the running jobs to finish", "jobs", n, "at_most", r.Consumer.FinishWithin,
			"hint", "to stop now, press Ctrl-C again or send a second signal; the jobs will then run again")
	}
}

// fail starts a graceful shutdown, after which Run returns err.
func (r *runner) fail(err error) {
	r.mu.Lock()
	if r.err == nil {
		r.err = err
	}
	r.mu.Unlock()
	r.stop()
}

// handler is a client.Handler that also knows the session of its message.
type handler func(context.Context, *lease) error

// consume runs one consumer until ctx ends, or until c is retiring and its jobs have finished. If c is nil, each job
// gets a process of its own. consume calls registered, unless that is nil, when the consumer has its first session.
func (r *runner) consume(ctx context.Context, s subscription, c *child, registered func()) {
	var drain <-chan struct{}
	h := handler(r.runOnce)
	if c != nil {
		drain, h = c.retiring, c.handle
	}
	r.mu.Lock()
	if !slices.ContainsFunc(r.subscriptions, func(o subscription) bool { return o.Topic == s.Topic && o.Group == s.Group }) {
		r.subscriptions = append(r.subscriptions, s)
	}
	r.mu.Unlock()
	o := r.Consumer
	o.Workers, o.Priorities, o.Drain, o.Logger = s.Concurrency, s.Priorities, drain, r.Logger
	o.Tasks, o.Profile = s.declared, cmp.Or(s.profile, o.Profile)
	// A cancelled handler returns after SIGKILL at the latest. The rest is a margin for the kernel.
	o.StopWithin = 2*r.KillAfter + 10*time.Second
	consumer, err := s.worker.Consumer(r.client, s.Group, s.Topic, o)
	if err != nil {
		r.fail(err)
		return
	}
	if c != nil {
		c.addConsumer(consumer)
	}
	// Only a process that declares something new can be refused for it.
	key := fmt.Sprintf("consumer %s %s %v", s.Topic, s.Group, s.worker)
	if _, ok := r.declared.Load(key); ok {
		clienthook.Of(r.client).MarkBegun(consumer)
	}
	h = withTimeouts(r.withSteps(h, s.Steps), s.TimeoutsMs)
	if registered != nil {
		defer watchRegistration(consumer, registered)()
	}
	err = consumer.Run(ctx, func(ctx context.Context, d *client.Delivery) error {
		// The process cannot apply this limit itself, because a crash or a hang is a failure too.
		if n, ok := s.Retries[d.Tag()]; ok {
			d.LimitRetries(n)
		}
		return r.running.exclusively(ctx, &lease{Delivery: d, session: consumer.Session(), handlerCtx: ctx}, h)
	})
	if consumer.Stats().Sessions > 0 {
		r.declared.Store(key, true)
	}
	if err == nil {
		return
	}
	// A process that is replaced while the broker is down cannot unregister. That must not end the other processes.
	e, refused := errors.AsType[*client.StatusError](err)
	if (ctx.Err() != nil || isClosed(drain)) && r.stopping.Err() == nil && !refused {
		r.Logger.Warn("cannot end the session of a process that is being replaced", "error", err)
		return
	}
	if refused && errors.Is(err, client.ErrInvalid) && len(s.worker.Schedules) > 0 && protocol.Opcode(e.Op) != protocol.OpPop {
		err = errors.New(err.Error()) // the ready line is wrong, and not the command line
	}
	r.fail(err)
}

// errRelease makes a message ready again without counting a failure.
const errRelease = client.ErrPostpone(0)

const emptyPollInterval = 100 * time.Millisecond

// stopWhenEmpty stops the run when no subscription has unfinished jobs.
func (r *runner) stopWhenEmpty() {
	// The backlogs are read one after the other, and a job may send to a topic that was already read. Two passes that
	// agree on the number of sent messages prove that all were empty at the same time.
	var wasEmpty bool
	var sentBefore uint64
	for sleep(r.stopping, emptyPollInterval) {
		empty, sent, err := r.readBacklogs()
		if errors.Is(err, client.ErrNotAllowed) {
			r.fail(err)
		}
		if empty && wasEmpty && sent == sentBefore {
			r.stop()
		}
		wasEmpty, sentBefore = empty, sent
	}
}

// readBacklogs reports whether all subscriptions are empty, and how many messages were ever sent to their topics.
func (r *runner) readBacklogs() (empty bool, sent uint64, err error) {
	r.mu.Lock()
	subscriptions := slices.Clone(r.subscriptions)
	r.mu.Unlock()
	for _, s := range subscriptions {
		rows, err := r.client.Backlog(r.stopping, client.BacklogFilter{Topic: s.Topic, Group: s.Group})
		if err != nil || len(rows) == 0 || rows[0].Open > rows[0].Suspended { // there is no row before the group's first pop
			return false, 0, err
		}
		sent += rows[0].Sent
	}
	return len(subscriptions) > 0, sent, nil
}

// sleep waits for d, and reports false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	return !closedWithin(ctx.Done(), d)
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// closedWithin reports whether c is closed within d.
func closedWithin(c <-chan struct{}, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-c:
		return true
	case <-timer.C:
		return false
	}
}
