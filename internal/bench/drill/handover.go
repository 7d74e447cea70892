package drill

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/relay"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

const (
	handoverGroup = "workers" // also the name of the topic
	jobsPerWorker = 8
	// lateAckPatience bounds the wait for the acks of a worker that has resumed.
	lateAckPatience = 30 * time.Second
	// killBound is how soon after its will or close grace the jobs of a killed worker must reach other workers.
	killBound = 300 * time.Millisecond
	// leaveBound is how soon the jobs of a worker that shuts down gracefully must reach other workers.
	leaveBound = 100 * time.Millisecond
)

// HandoverOptions configure Handover.
type HandoverOptions struct {
	Broker    bench.ChildOptions
	Lease     time.Duration // the workers' lease; long, so that expiry plays no part
	Heartbeat time.Duration
	Timeout   time.Duration // the workers' session timeout
	// Outage is how long the first worker stays cut off, if it has a will. Otherwise it can reconnect at once.
	Outage time.Duration
	Say    func(string) // receives progress messages
}

// Handed reports how soon other workers took over the running jobs of a worker.
type Handed struct {
	Jobs    int     `json:"jobs"`
	FirstMs float64 `json:"first_ms"` // until the first job started on another worker
	LastMs  float64 `json:"last_ms"`  // until the last job did
	BoundMs float64 `json:"bound_ms"`
}

// Late reports whether the hand-over exceeded its bound, or had no jobs to measure.
func (h *Handed) Late() bool { return h.Jobs == 0 || h.LastMs > h.BoundMs }

// Kept reports how many running jobs a worker finished although its connection was reset.
type Kept struct {
	Jobs    int `json:"jobs"`
	Settled int `json:"settled"` // acked by this worker without being cancelled
}

// Lost reports whether the worker lost a job, or had no jobs to measure.
func (k *Kept) Lost() bool { return k.Jobs == 0 || k.Settled < k.Jobs }

// HandoverReport is the result of Handover.
type HandoverReport struct {
	LeaseS float64 `json:"lease_s"`
	Sent   int     `json:"sent"`

	OutageS float64 `json:"outage_s"` // how long the worker of Cut could not reconnect

	Cut    Kept   `json:"cut"`    // its connection was reset
	Killed Handed `json:"killed"` // with kill -9
	Frozen Handed `json:"frozen"` // with SIGSTOP, and resumed after its session ended
	Left   Handed `json:"left"`   // shut down gracefully

	Cancelled int    `json:"frozen_cancelled"` // handlers cancelled when the frozen worker resumed
	CancelWhy string `json:"frozen_cancelled_why"`
	Refused   int    `json:"frozen_refused"` // its late acks that the broker refused
	RefuseWhy string `json:"frozen_refused_why"`
	LateTaken int    `json:"frozen_late_acks_taken"` // its late acks that the broker accepted; must be 0
	Lost      int    `json:"lost"`
	Twice     int    `json:"settled_twice"`
}

// Broken reports whether the broker has violated a guarantee that does not depend on the speed of the machine.
// [Handed.Late] judges the times.
func (r *HandoverReport) Broken() bool {
	return r.Cut.Lost() || min(r.Killed.Jobs, r.Frozen.Jobs, r.Left.Jobs) == 0 || r.Lost+r.Twice+r.LateTaken > 0 ||
		r.Cancelled == 0 || r.Refused == 0
}

// Handover has a bench.Crew disturb four busy workers with long leases. The first is cut off from the broker, the
// second is killed, the third is frozen until its jobs have moved, and the fourth shuts down gracefully. In the end,
// every job must have been acked exactly once.
func Handover(ctx context.Context, o HandoverOptions) (r HandoverReport, err error) {
	broker, err := bench.StartChild(ctx, o.Broker)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, broker.Stop(rig.StopPatience)) }()
	c, err := client.Dial(ctx, broker.Addr, rig.Quiet(""))
	if err != nil {
		return r, err
	}
	defer c.Close()
	rules := protocol.GroupRules{
		HeartbeatMs: uint32(o.Heartbeat.Milliseconds()), SessionTimeoutMs: uint32(o.Timeout.Milliseconds()),
	}
	if err := plumbing.CreateGroup(ctx, c, handoverGroup, rules); err != nil {
		return r, err
	}
	if err := c.CreateTopicWith(ctx, handoverGroup, client.TopicOptions{Queues: 4}); err != nil {
		return r, err
	}
	crew := &bench.Crew{
		Client: c, Group: handoverGroup, Handlers: jobsPerWorker,
		Body: func(n uint64) []byte { return fmt.Appendf(nil, "job-%d %v", n, o.Lease) },
		Command: func(name string) (*exec.Cmd, error) {
			return WorkerCommand{}.process(WorkerOptions{
				Addr: broker.Addr, Group: handoverGroup, Topic: handoverGroup, ConsumerID: name,
				Workers: jobsPerWorker, Lease: o.Lease, FinishJobs: -1, Will: true, UntilInputEnds: true,
			})
		},
	}
	defer crew.Close()

	o.Say(fmt.Sprintf("workers take jobs under leases of %v; a session is lost after %v of silence",
		o.Lease, o.Timeout))
	if err := r.cut(ctx, o, crew, broker.Addr); err != nil {
		return r, err
	}
	for _, trial := range []struct {
		what   string
		signal syscall.Signal
		bound  time.Duration
		result *Handed
	}{
		{"is killed with -9", syscall.SIGKILL, crew.AfterCrash + killBound, &r.Killed},
		{"is frozen with SIGSTOP", syscall.SIGSTOP, o.Timeout + time.Second, &r.Frozen},
		{"shuts down gracefully", syscall.SIGTERM, leaveBound, &r.Left},
	} {
		o.Say(fmt.Sprintf("a worker %s in the middle of %d jobs", trial.what, jobsPerWorker))
		moved, err := crew.HandOver(ctx, trial.signal)
		if err == nil && trial.signal == syscall.SIGSTOP {
			o.Say(fmt.Sprintf("it resumes after %.1f s, unaware that its session has ended", moved.Last.Seconds()))
			err = r.resume(ctx, moved.From)
		}
		if err == nil {
			err = crew.Finish(ctx)
		}
		if err != nil {
			return r, err
		}
		*trial.result = Handed{jobsPerWorker, ms(moved.First), ms(moved.Last), ms(trial.bound)}
	}
	r.LeaseS, r.Sent = o.Lease.Seconds(), int(crew.NumJobs)
	_, done := countEvents(crew.Started, bench.EventDone)
	acks, acked := countEvents(crew.Started, bench.EventSettled)
	r.Lost, r.Twice = r.Sent-done, acks-acked
	return r, nil
}

// cut disconnects a busy worker, and records how many jobs it has kept.
func (r *HandoverReport) cut(ctx context.Context, o HandoverOptions, crew *bench.Crew, brokerAddr string) error {
	proxy, err := relay.Open(brokerAddr)
	if err != nil {
		return err
	}
	defer proxy.Close()
	w, err := crew.StartBusy(ctx, "--addr", proxy.Addr())
	if err != nil {
		return err
	}
	what := fmt.Sprintf("is healthy, but loses its network for %v", o.Outage)
	if crew.LacksWill {
		what, o.Outage = "loses its connection and reconnects", 0
	}
	o.Say(fmt.Sprintf("a worker %s in the middle of %d jobs", what, jobsPerWorker))
	repeated, err := crew.Cut(ctx, proxy, o.Outage)
	r.OutageS = o.Outage.Seconds()
	r.Cut = Kept{Jobs: jobsPerWorker, Settled: min(len(w.EventsOf(bench.EventDone)), jobsPerWorker-repeated)}
	return err
}

// resume lets a frozen worker go on, and records what becomes of its jobs, which another worker has taken over.
func (r *HandoverReport) resume(ctx context.Context, w *bench.WorkerChild) error {
	if err := w.Signal(syscall.SIGCONT); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, lateAckPatience,
		fmt.Errorf("bench: the acks of the resumed worker had no answers after %v", lateAckPatience))
	defer cancel()
	count := func(kind string) (n int, why string) {
		for _, e := range w.EventsOf(kind) {
			n, why = n+1, e.Why
		}
		return n, why
	}
	return AwaitWorkers(ctx, []*bench.WorkerChild{w}, func() bool {
		r.Refused, r.RefuseWhy = count(bench.EventRefused)
		r.LateTaken, _ = count(bench.EventSettled)
		r.Cancelled, r.CancelWhy = count(bench.EventCancelled)
		return r.Refused+r.LateTaken >= jobsPerWorker
	})
}

// countEvents returns the number of events of a kind, and of the jobs that have one.
func countEvents(workers []*bench.WorkerChild, kind string) (numEvents, numJobs int) {
	jobs := map[string]bool{}
	for _, w := range workers {
		for _, e := range w.EventsOf(kind) {
			numEvents, jobs[e.Job] = numEvents+1, true
		}
	}
	return numEvents, len(jobs)
}

func ms(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
