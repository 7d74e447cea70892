package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/relay"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

const (
	// calmTime is the least time for which workers run undisturbed, so that a new worker's pop has reached the broker.
	calmTime = 200 * time.Millisecond
	// crewPatience bounds each wait. It allows for a hand-over that takes a whole session timeout.
	crewPatience = 2 * jobsTimeout
	// crewPoll is how often a wait checks its condition.
	crewPoll = 20 * time.Millisecond
)

// Crew disturbs worker processes in the middle of their jobs, for "leasemq bench kills" and "leasemq demo". Each trial
// has new workers, because the broker treats a worker differently if it dies soon after taking over a job. The caller
// must call Close.
type Crew struct {
	Client   *client.Client
	Group    string // it must exist, and so must a topic with the same name
	Handlers int    // the number of jobs that a worker runs at once
	// Command returns the process of a worker with that consumer id. The process must print a WorkerEvent when a job
	// starts, and finish no job until its standard input has ended.
	Command func(name string) (*exec.Cmd, error)
	Body    func(n uint64) []byte // returns the body of job n

	LacksWill  bool          // a worker had no will, so StartBusy does not wait for one
	AfterCrash time.Duration // the last client.SessionStatus.AfterCrash that StartBusy has read
	NumJobs    uint64        // the jobs that were sent
	Started    []*WorkerChild

	producer *client.Producer
	workers  []*crewWorker // those of the current trial
}

type crewWorker struct {
	*WorkerChild
	hold        io.Closer       // until it is closed, the worker finishes no job
	stderr      strings.Builder // may be read once the process has ended
	isSignalled bool
}

// Moved is the result of Crew.HandOver.
type Moved struct {
	From        *WorkerChild
	At          time.Time     // of the signal
	First, Last time.Duration // from the signal until the first and the last job started on the other worker
}

// Close kills the workers of an unfinished trial.
func (c *Crew) Close() {
	for _, w := range c.workers {
		w.Kill()
	}
}

// HandOver sends a signal to a busy worker, and returns when an idle one has started all of its jobs. Finish ends the
// trial.
func (c *Crew) HandOver(ctx context.Context, signal syscall.Signal) (m Moved, err error) {
	if m.From, err = c.StartBusy(ctx); err != nil {
		return m, err
	}
	victim := c.workers[len(c.workers)-1]
	successor, err := c.startIdle(ctx)
	if err != nil {
		return m, err
	}
	victim.isSignalled, m.At = true, time.Now()
	if err := victim.Signal(signal); err != nil {
		return m, err
	}
	starts, err := c.awaitStarts(ctx, successor)
	if err != nil {
		return m, err
	}
	m.First, m.Last = starts[0].At.Sub(m.At), starts[len(starts)-1].At.Sub(m.At)
	if m.First < 0 {
		return m, errors.New("bench: a job moved to another worker before its worker got the signal")
	}
	return m, nil
}

// Cut takes down the proxy through which the busy workers connect, and ends the trial. It counts the jobs that start
// again, whether on the same worker or another.
func (c *Crew) Cut(ctx context.Context, proxy *relay.Relay, outage time.Duration) (repeated int, err error) {
	busy := c.workers
	if _, err := c.startIdle(ctx); err != nil {
		return 0, err
	}
	workers := c.workers
	proxy.Down()
	if err := rig.Sleep(ctx, outage); err != nil {
		return 0, err
	}
	proxy.Up()
	if err := c.awaitReconnects(ctx, busy); err != nil {
		return 0, err
	}
	err = c.Finish(ctx)
	starts := map[string]int{}
	for _, w := range workers {
		for _, e := range w.EventsOf(EventStart) {
			if starts[e.Job]++; starts[e.Job] == 2 {
				repeated++
			}
		}
	}
	return repeated, err
}

// start starts a worker that holds its jobs. The flags override those of Command.
func (c *Crew) start(flags ...string) (*crewWorker, error) {
	name := fmt.Sprintf("worker-%d", len(c.Started)+1)
	cmd, err := c.Command(name)
	if err != nil {
		return nil, fmt.Errorf("bench: worker process: %w", err)
	}
	w := &crewWorker{}
	cmd.Args, cmd.Stderr = append(cmd.Args, flags...), &w.stderr
	if w.hold, err = cmd.StdinPipe(); err != nil {
		return nil, fmt.Errorf("bench: worker process: %w", err)
	}
	if w.WorkerChild, err = StartWorkerProcess(name, cmd); err != nil {
		return nil, err
	}
	c.workers, c.Started = append(c.workers, w), append(c.Started, w.WorkerChild)
	return w, nil
}

// StartBusy starts a worker with further flags, and returns once each of its handlers runs a new job and it has its
// will. No other worker may be idle.
func (c *Crew) StartBusy(ctx context.Context, flags ...string) (*WorkerChild, error) {
	w, err := c.start(flags...)
	if err != nil {
		return nil, err
	}
	if c.producer == nil {
		c.producer = c.Client.Producer(client.ProducerOptions{})
	}
	for range c.Handlers {
		if _, err := c.producer.Send(ctx, &client.Message{Topic: c.Group, Body: c.Body(c.NumJobs)}); err != nil {
			return nil, fmt.Errorf("bench: send: %w", err)
		}
		c.NumJobs++
	}
	starts, err := c.awaitStarts(ctx, w)
	if err != nil || c.LacksWill {
		return w.WorkerChild, err
	}
	return w.WorkerChild, c.awaitSession(ctx, w, "had a will", func(s *client.SessionStatus) bool {
		if s != nil {
			if c.AfterCrash = s.AfterCrash; s.AfterCrash == 0 && s.AfterFreeze > 0 {
				return true
			}
		}
		c.LacksWill = runtime.GOOS != "linux" || time.Since(starts[0].At) > rig.WillPatience
		return c.LacksWill
	})
}

// startIdle starts a worker that finishes jobs at once, and returns when it waits for one.
func (c *Crew) startIdle(ctx context.Context) (*crewWorker, error) {
	w, err := c.start()
	if err != nil {
		return nil, err
	}
	w.hold.Close()
	hasSession := func(s *client.SessionStatus) bool { return s != nil }
	if err := c.awaitSession(ctx, w, "had registered", hasSession); err != nil {
		return nil, err
	}
	// A fixed time would always meet the same phase of the workers' timers.
	return w, rig.Sleep(ctx, calmTime+rand.N(calmTime))
}

// awaitReconnects waits until the broker has heard from each worker again, or has ended its session. The jobs then run
// a little longer, because the reconnect itself might lose them.
func (c *Crew) awaitReconnects(ctx context.Context, workers []*crewWorker) error {
	restored := time.Now()
	for _, w := range workers {
		isBack := func(s *client.SessionStatus) bool { return s == nil || s.Silent < time.Since(restored) }
		if err := c.awaitSession(ctx, w, "had reconnected", isBack); err != nil {
			return err
		}
	}
	return rig.Sleep(ctx, calmTime)
}

// Finish lets all jobs finish, and then shuts the workers down gracefully.
func (c *Crew) Finish(ctx context.Context) error {
	for _, w := range c.workers {
		w.hold.Close()
	}
	err := c.await(ctx, "all jobs were done", func(ctx context.Context) (bool, error) {
		done, err := rig.CountDone(ctx, c.Client, c.Group)
		return done >= c.NumJobs, err
	})
	if err != nil {
		return err
	}
	for _, w := range c.workers {
		err = errors.Join(err, w.Stop(rig.StopPatience))
	}
	c.workers = nil
	return err
}

// awaitStarts waits until each handler of w has started a job. Events have their own times, so polling adds nothing.
func (c *Crew) awaitStarts(ctx context.Context, w *crewWorker) (starts []WorkerEvent, err error) {
	err = c.await(ctx, w.Name+" had started its jobs", func(context.Context) (bool, error) {
		starts = w.EventsOf(EventStart)
		return len(starts) >= c.Handlers, nil
	})
	return starts, err
}

// awaitSession waits until is returns true for the session of w, which is nil if w has none.
func (c *Crew) awaitSession(ctx context.Context, w *crewWorker, what string,
	is func(*client.SessionStatus) bool,
) error {
	return c.await(ctx, w.Name+" "+what, func(ctx context.Context) (bool, error) {
		for s, err := range c.Client.Sessions(ctx, c.Group) {
			if err != nil {
				return false, err
			}
			if s.ConsumerID == w.Name {
				return is(s), nil
			}
		}
		return is(nil), nil
	})
}

// await polls until is returns true. It fails after crewPatience, or if a worker ends by itself.
func (c *Crew) await(ctx context.Context, what string, is func(context.Context) (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, crewPatience)
	defer cancel()
	for {
		ok, err := is(ctx)
		if ok && err == nil {
			return nil
		}
		if err == nil {
			err = rig.Sleep(ctx, crewPoll)
		}
		if err != nil {
			return fmt.Errorf("bench: waiting until %s: %w", what, err)
		}
		for _, w := range c.workers {
			if w.isSignalled {
				continue
			}
			select {
			case <-w.done:
				return fmt.Errorf("bench: %s ended (%s): %s", w.Name, w.cmd.ProcessState, strings.TrimSpace(w.stderr.String()))
			default:
			}
		}
	}
}
