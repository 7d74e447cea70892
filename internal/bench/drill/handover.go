package drill

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"sync"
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
	handoverTopic = "jobs"
	handoverGroup = "workers"

	// jobLength and jobEvery keep a quarter of the handlers busy, so that a redelivered job finds a free one.
	jobLength      = 400 * time.Millisecond
	jobEvery       = 30 * time.Millisecond
	jobsPerWorker  = 16 // concurrent jobs per worker
	minRunningJobs = 3  // jobs that a worker must be running before it is disturbed
	// killBound is how soon after its will or close grace the jobs of a killed worker must reach other workers.
	killBound = 300 * time.Millisecond
	// leaveBound is how soon the jobs of a worker that shuts down gracefully must reach other workers.
	leaveBound = 100 * time.Millisecond
)

// HandoverOptions configure Handover.
type HandoverOptions struct {
	Broker    bench.ChildOptions
	Worker    WorkerCommand
	Lease     time.Duration // the workers' lease; long, so that expiry plays no part
	Heartbeat time.Duration
	Timeout   time.Duration // the workers' session timeout
	// CloseGrace is how long a session lasts after its connection has closed.
	CloseGrace time.Duration
	// Will gives the workers a will, as Client.Work does.
	Will bool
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

// handover is the state of one Handover.
type handover struct {
	o      HandoverOptions
	client *client.Client
	addr   string
	relay  *relay.Relay // between the first worker and the broker

	workers []*bench.WorkerChild

	mu      sync.Mutex
	sent    int
	sendErr error
}

// Handover measures how soon other workers take over the jobs of a lost worker. It starts a broker and three workers
// with long leases, and sends them jobs. The first worker is cut off from the broker, the second is killed, and the third
// is frozen until well after its session has ended. The first then shuts down gracefully. In the end, every job must
// have been acked exactly once.
func Handover(ctx context.Context, o HandoverOptions) (report HandoverReport, err error) {
	broker, err := bench.StartChild(ctx, o.Broker)
	if err != nil {
		return report, err
	}
	defer func() { err = errors.Join(err, broker.Stop(rig.StopPatience)) }()
	h := &handover{o: o, addr: broker.Addr}
	if h.client, err = client.Dial(ctx, broker.Addr, rig.Quiet("")); err != nil {
		return report, err
	}
	defer h.client.Close()
	if h.relay, err = relay.Open(broker.Addr); err != nil {
		return report, err
	}
	defer h.relay.Close()
	if err := h.prepare(ctx); err != nil {
		return report, err
	}
	defer h.killAll()
	feeding, stop := context.WithCancel(ctx)
	var feeder sync.WaitGroup
	feeder.Go(func() { h.feed(feeding) })
	defer feeder.Wait()
	defer stop()

	report.LeaseS = o.Lease.Seconds()
	if err := h.disturb(ctx, &report); err != nil {
		return report, err
	}
	stop()
	feeder.Wait()
	return report, h.drain(ctx, &report)
}

func (h *handover) prepare(ctx context.Context) error {
	rules := protocol.GroupRules{
		HeartbeatMs: uint32(h.o.Heartbeat.Milliseconds()), SessionTimeoutMs: uint32(h.o.Timeout.Milliseconds()),
	}
	if err := plumbing.CreateGroup(ctx, h.client, handoverGroup, rules); err != nil {
		return err
	}
	if err := h.client.CreateTopicWith(ctx, handoverTopic, client.TopicOptions{Queues: 4}); err != nil {
		return err
	}
	return errors.Join(h.start("a", h.relay.Addr()), h.start("b", h.addr), h.start("c", h.addr))
}

func (h *handover) start(name, addr string) error {
	w, err := StartWorker(name, h.o.Worker, WorkerOptions{
		Addr: addr, Group: handoverGroup, Topic: handoverTopic, ConsumerID: "worker-" + name,
		Workers: jobsPerWorker, Lease: h.o.Lease, FinishJobs: -1, CloseGrace: h.o.CloseGrace, Will: h.o.Will,
	})
	if err != nil {
		return err
	}
	h.workers = append(h.workers, w)
	return nil
}

func (h *handover) killAll() {
	for _, w := range h.workers {
		w.Kill()
	}
}

// feed sends jobs until ctx ends. Jobs that become due during a send follow in one batch, so that a slow disk does not
// lower the rate below what keeps the workers busy.
func (h *handover) feed(ctx context.Context) {
	producer := h.client.Producer(client.ProducerOptions{})
	began, every := time.Now(), time.NewTicker(jobEvery)
	defer every.Stop()
	for n := 0; ; {
		select {
		case <-ctx.Done():
			return
		case <-every.C:
		}
		var jobs []*client.Message
		for due := int(time.Since(began) / jobEvery); n < due || len(jobs) == 0; n++ {
			jobs = append(jobs, &client.Message{Body: fmt.Appendf(nil, "job-%d %v", n, jobLength)})
		}
		// Do not cancel the send, because a send with an unknown outcome cannot be counted.
		_, err := producer.SendBatch(context.WithoutCancel(ctx), handoverTopic, jobs)
		h.mu.Lock()
		if err != nil {
			h.sendErr = err
			h.mu.Unlock()
			return
		}
		h.sent += len(jobs)
		h.mu.Unlock()
	}
}

// disturb disturbs the three workers in turn, and records the results in r.
func (h *handover) disturb(ctx context.Context, r *HandoverReport) (err error) {
	a, b, c := h.workers[0], h.workers[1], h.workers[2]
	h.o.Say(fmt.Sprintf("three workers take jobs under leases of %v; a session is lost after %v of silence", h.o.Lease, h.o.Timeout))

	if err := h.awaitBusy(ctx, a); err != nil {
		return err
	}
	afterCrash, err := h.afterCrash(ctx)
	if err != nil {
		return err
	}
	var outage time.Duration
	if afterCrash == 0 {
		outage = h.o.Outage
	}
	r.OutageS = outage.Seconds()
	if r.Cut, err = h.cutOff(ctx, a, outage); err != nil {
		return err
	}

	if err := h.awaitBusy(ctx, b); err != nil {
		return err
	}
	at := time.Now()
	if err := b.Kill(); err != nil {
		return err
	}
	h.o.Say(fmt.Sprintf("worker b was killed with -9 in the middle of %d jobs", len(b.Working())))
	if r.Killed, err = h.awaitHandedOver(ctx, b, at, afterCrash+killBound); err != nil {
		return err
	}
	if err := h.start("d", h.addr); err != nil {
		return err
	}

	if err := h.awaitBusy(ctx, c); err != nil {
		return err
	}
	at = time.Now()
	if err := c.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	h.o.Say("worker c was frozen with SIGSTOP in the middle of its jobs")
	if r.Frozen, err = h.awaitHandedOver(ctx, c, at, h.o.Timeout+time.Second); err != nil {
		return err
	}
	if err := rig.Sleep(ctx, time.Until(at.Add(h.o.Timeout+time.Second))); err != nil {
		return err
	}
	mine := c.Working()
	if err := c.Signal(syscall.SIGCONT); err != nil {
		return err
	}
	h.o.Say(fmt.Sprintf("worker c resumes after %.1f s, unaware that its session has ended", time.Since(at).Seconds()))
	if err := h.awaitLateAcks(ctx, c, mine, r); err != nil {
		return err
	}

	if err := h.awaitBusy(ctx, a); err != nil {
		return err
	}
	at = time.Now()
	if err := a.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	h.o.Say("worker a shuts down gracefully without finishing its jobs")
	r.Left, err = h.awaitHandedOver(ctx, a, at, leaveBound)
	return err
}

// afterCrash returns how long the session of the first worker would outlast its process. That is 0 if it has a will,
// which not every system supports.
func (h *handover) afterCrash(ctx context.Context) (time.Duration, error) {
	if !h.o.Will {
		return h.o.CloseGrace, nil
	}
	for deadline := time.Now().Add(rig.WillPatience); ; {
		afterCrash, err := h.readAfterCrash(ctx)
		if err != nil || afterCrash == 0 || runtime.GOOS != "linux" || time.Now().After(deadline) {
			return afterCrash, err
		}
		if err := rig.Sleep(ctx, workStep); err != nil {
			return 0, err
		}
	}
}

// readAfterCrash returns the broker's current client.SessionStatus.AfterCrash of the first worker.
func (h *handover) readAfterCrash(ctx context.Context) (time.Duration, error) {
	for s, err := range h.client.Sessions(ctx, handoverGroup) {
		if err != nil {
			return 0, err
		}
		if s.ConsumerID == "worker-"+h.workers[0].Name {
			return s.AfterCrash, nil
		}
	}
	return 0, errors.New("bench: the first worker has lost its session")
}

// cutOff takes the relay of w down for the length of outage, and reports what became of the jobs that w was running.
func (h *handover) cutOff(ctx context.Context, w *bench.WorkerChild, outage time.Duration) (Kept, error) {
	if err := h.awaitBusy(ctx, w); err != nil {
		return Kept{}, err
	}
	jobs := h.heldAt(w, time.Now())
	h.relay.Down()
	if outage > 0 {
		h.o.Say(fmt.Sprintf("worker %s is healthy, but loses its network for %v in the middle of %d jobs", w.Name, outage, len(jobs)))
	} else {
		h.o.Say(fmt.Sprintf("the connection of worker %s was reset in the middle of %d jobs, and it reconnects", w.Name, len(jobs)))
	}
	if err := rig.Sleep(ctx, outage); err != nil {
		return Kept{}, err
	}
	h.relay.Up()
	return h.awaitKept(ctx, w, jobs)
}

// await waits until is returns true, and calls it after each event of a worker. It fails after patience, or if a send
// has failed. what describes the condition in the error.
func (h *handover) await(ctx context.Context, patience time.Duration, what string, is func() bool) error {
	ctx, cancel := context.WithTimeoutCause(ctx, patience, fmt.Errorf("bench: timed out after %v of waiting until %s", patience, what))
	defer cancel()
	var unsent error
	err := AwaitWorkers(ctx, h.workers, func() bool {
		h.mu.Lock()
		unsent = h.sendErr
		h.mu.Unlock()
		return unsent != nil || is()
	})
	return errors.Join(err, unsent)
}

const actPatience = 30 * time.Second

// awaitBusy waits until w runs at least minRunningJobs jobs that are less than half done. None of its jobs may
// come from an earlier fault, because a job that loses a second session waits for a back-off.
func (h *handover) awaitBusy(ctx context.Context, w *bench.WorkerChild) error {
	return h.await(ctx, actPatience, "worker "+w.Name+" was busy", func() bool {
		young := 0
		for _, e := range w.Working() {
			if e.Attempt > 1 {
				return false
			}
			if time.Since(e.At) < jobLength/2 {
				young++
			}
		}
		return young >= minRunningJobs
	})
}

// awaitKept waits for the outcome of each of the given jobs of w.
func (h *handover) awaitKept(ctx context.Context, w *bench.WorkerChild, jobs map[string]bool) (out Kept, err error) {
	err = h.await(ctx, actPatience, "the jobs of worker "+w.Name+" had come to an end", func() bool {
		over := map[string]bool{} // by job: whether it was acked
		events, _ := w.Events(0)
		for _, e := range events {
			if _, settled := over[e.Job]; !jobs[e.Job] || settled {
				continue
			}
			switch e.Event {
			case bench.EventSettled:
				over[e.Job] = true
			case bench.EventRefused, bench.EventCancelled:
				over[e.Job] = false
			}
		}
		out = Kept{Jobs: len(jobs)}
		for _, well := range over {
			if well {
				out.Settled++
			}
		}
		return len(over) == len(jobs)
	})
	return out, err
}

// awaitHandedOver waits until every job that w was running at the given time has started on another worker.
func (h *handover) awaitHandedOver(ctx context.Context, w *bench.WorkerChild, at time.Time, bound time.Duration) (Handed, error) {
	out := Handed{BoundMs: ms(bound)}
	err := h.await(ctx, bound+actPatience, "the jobs of worker "+w.Name+" ran elsewhere", func() bool {
		jobs := h.heldAt(w, at)
		out.Jobs, out.FirstMs, out.LastMs = len(jobs), 0, 0
		for job := range jobs {
			began, ok := h.startedElsewhere(w, job, at)
			if !ok {
				return false
			}
			took := ms(began.Sub(at))
			out.LastMs = max(out.LastMs, took)
			if out.FirstMs == 0 || took < out.FirstMs {
				out.FirstMs = took
			}
		}
		return out.Jobs > 0
	})
	return out, err
}

func ms(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// heldAt returns the jobs that w was running at the given time and has not completed since.
func (h *handover) heldAt(w *bench.WorkerChild, at time.Time) map[string]bool {
	events, _ := w.Events(0)
	jobs := map[string]bool{}
	for _, e := range events {
		switch {
		case e.Event == bench.EventStart && e.At.Before(at):
			jobs[e.Job] = true
		case e.Event == bench.EventDone, e.Event == bench.EventCancelled && e.At.Before(at):
			delete(jobs, e.Job)
		}
	}
	return jobs
}

// startedElsewhere returns when a worker other than w first started the job after the given time.
func (h *handover) startedElsewhere(w *bench.WorkerChild, job string, at time.Time) (began time.Time, ok bool) {
	for _, other := range h.workers {
		if other == w {
			continue
		}
		events, _ := other.Events(0)
		for _, e := range events {
			if e.Event == bench.EventStart && e.Job == job && e.At.After(at) && (!ok || e.At.Before(began)) {
				began, ok = e.At, true
			}
		}
	}
	return began, ok
}

// awaitLateAcks waits until the resumed worker has an answer to the ack of each of its old jobs, and counts the
// outcomes in r.
func (h *handover) awaitLateAcks(ctx context.Context, w *bench.WorkerChild, jobs map[string]bench.WorkerEvent, r *HandoverReport) error {
	return h.await(ctx, actPatience, "worker "+w.Name+" heard that it had been lost", func() bool {
		events, _ := w.Events(0)
		heard := 0
		r.Cancelled, r.Refused, r.LateTaken = 0, 0, 0
		for _, e := range events {
			if mine, ok := jobs[e.Job]; !ok || mine.Token != e.Token {
				continue
			}
			switch e.Event {
			case bench.EventCancelled:
				r.Cancelled++
				r.CancelWhy = e.Why
			case bench.EventRefused:
				heard++
				r.Refused++
				r.RefuseWhy = e.Why
			case bench.EventSettled:
				heard++
				r.LateTaken++
			}
		}
		return heard >= len(jobs)
	})
}

// drain waits up to drainPatience for the group to finish all jobs that were sent, and then stops the workers. It
// records in r how many jobs were sent, lost and acked twice. A job that is unfinished when the wait ends counts as
// lost; the timeout is not an error.
func (h *handover) drain(ctx context.Context, r *HandoverReport) error {
	r.Sent = h.sent
	var settled uint64
	for deadline := time.Now().Add(drainPatience); ; {
		var err error
		if settled, err = rig.CountDone(ctx, h.client, handoverGroup); err != nil {
			return err
		}
		if settled >= uint64(h.sent) || time.Now().After(deadline) {
			break
		}
		if err := rig.Sleep(ctx, workStep); err != nil {
			return err
		}
	}
	r.Lost = h.sent - int(settled)
	for _, w := range h.workers {
		if err := w.Stop(rig.StopPatience); err != nil {
			return err
		}
	}
	times := map[string]int{}
	for _, w := range h.workers {
		events, _ := w.Events(0)
		for _, e := range events {
			if e.Event == bench.EventSettled {
				times[e.Job]++
			}
		}
	}
	for n := range maps.Values(times) {
		r.Twice += max(n-1, 0)
	}
	return nil
}
