package step_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/client/task/tasktest"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// world runs the tasks of a test, either in a tasktest.Queue or on a broker with one handler and a fake clock.
type world struct {
	*testing.T
	ctx    context.Context
	mux    *task.Mux
	sender task.Sender

	queue *tasktest.Queue // nil on a broker

	client          *client.Client
	server          *brokertest.Server
	stopWorker      func()
	progressTimeout time.Duration
	handlers        int                 // 0 for one
	rules           client.GroupOptions // that the worker states
	log             logtest.Buffer      // of the client

	mu     sync.Mutex
	events map[string]int
}

type args struct {
	N int `json:"n"`
}

var (
	parent = task.NewWithResult[args, string]("parent", task.WithSteps(), task.Retries(1))
	child  = task.NewWithResult[args, int]("child", task.Retries(0))
	// elsewhere has no worker.
	elsewhere = task.New[args]("elsewhere", task.Topic("other"))
)

func newWorld(t *testing.T) *world {
	w := &world{T: t, ctx: t.Context(), mux: new(task.Mux), events: map[string]int{}, progressTimeout: 5 * time.Second}
	task.HandleWithResult(w.mux, child, func(_ context.Context, a args) (int, error) {
		if w.count("child"); a.N < 0 && w.count(fmt.Sprint("child ", a.N)) == 1 {
			return 0, client.ErrReject("card declined")
		}
		return a.N * a.N, nil
	})
	return w
}

func inMemory(t *testing.T, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.queue = tasktest.New(t, w.mux)
		w.queue.AllowFailures, w.sender = true, w.queue
		w.queue.NoRestarts = true // the tests count the starts of a job
		test(w)
	})
}

func onBroker(t *testing.T, test func(*world), options ...func(*broker.Options)) {
	synctest.Test(t, func(t *testing.T) {
		w, discard := newWorld(t), slog.New(slog.DiscardHandler)
		o := broker.Options{
			Dir: testdir.New(t), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 4 << 20, RingBytes: 4 << 20,
			Clock: brokertest.NewClock(), Logger: discard,
		}
		for _, change := range options {
			change(&o)
		}
		e, err := broker.Open(o)
		w.must(err)
		w.server = brokertest.New(e)
		t.Cleanup(func() {
			w.server.Close()
			w.must(errors.Join(e.Err(), e.Close()))
		})
		w.client, err = client.Dial(w.ctx, "broker", client.Options{Dialer: w.server.Dial, Logger: slog.New(slog.NewTextHandler(&w.log, nil))})
		w.must(err)
		t.Cleanup(func() { w.client.Close() })
		w.must(plumbing.CreateGroup(w.ctx, w.client, "tasks", protocol.GroupRules{BackOffMinMs: 100, BackOffMaxMs: 100}))
		w.sender = w.client.Producer(client.ProducerOptions{Create: true})
		test(w)
	})
}

// deploy replaces the worker of a broker.
func (w *world) deploy(mux *task.Mux) {
	if w.stopWorker != nil {
		w.stopWorker()
	}
	ctx, cancel := context.WithCancel(w.ctx)
	var running sync.WaitGroup
	running.Go(func() {
		options := func(o *client.ConsumerOptions) { o.ProgressTimeout, o.GroupOptions = w.progressTimeout, w.rules }
		if err := mux.Work(ctx, w.client, client.Handlers(w.handlers), options); err != nil {
			w.Error(err)
		}
	})
	w.stopWorker = func() {
		cancel()
		running.Wait()
	}
	w.Cleanup(w.stopWorker)
	synctest.Wait()
}

// start makes f the function of parent, and sends one job.
func (w *world) start(f func(context.Context) (string, error)) *task.Job[string] {
	task.HandleWithResult(w.mux, parent, func(ctx context.Context, _ args) (string, error) {
		w.count("parent")
		return f(ctx)
	})
	if w.queue == nil {
		w.deploy(w.mux)
	}
	return w.send()
}

func (w *world) send() *task.Job[string] {
	job, err := parent.Send(w.ctx, w.sender, args{})
	w.must(err)
	return job
}

// settle runs what can run before any sleep or time-out of the tests ends.
func (w *world) settle() {
	if w.queue != nil {
		w.queue.Drain()
	} else {
		time.Sleep(time.Second)
	}
}

// nap is the length of sleeps and time-outs.
const nap = 10 * time.Second

// passNap ends the sleeps and time-outs that have begun.
func (w *world) passNap() {
	if w.queue != nil {
		w.queue.DrainDelayed()
	} else {
		time.Sleep(nap + time.Second)
	}
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// count counts an event, and returns how often it has happened.
func (w *world) count(event string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.events[event]++
	return w.events[event]
}

func (w *world) wantCount(event string, want int) {
	w.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.events[event] != want {
		w.Errorf("%s has happened %d times, want %d", event, w.events[event], want)
	}
}

// run is a step whose function counts an event with the step's name, and returns the count.
func (w *world) run(ctx context.Context, name string) (int, error) {
	return step.Run(ctx, name, func(context.Context) (int, error) { return w.count(name), nil })
}

func (w *world) wait(job *task.Job[string]) (string, error) {
	ctx, cancel := context.WithTimeout(w.ctx, 2*time.Minute)
	defer cancel()
	return job.Wait(ctx)
}

func (w *world) wantResult(job *task.Job[string], want string) {
	w.Helper()
	if got, err := w.wait(job); got != want || err != nil {
		w.Fatalf("the job returned %q and %v, want %q", got, err, want)
	}
}

func (w *world) wantDead(job *task.Job[string], reason string) {
	w.Helper()
	_, err := w.wait(job)
	if e, ok := errors.AsType[*task.JobError](err); !ok || e.Ending != client.EndingDead || !strings.Contains(e.Reason, reason) {
		w.Fatalf("the job ended with %v, want it dead with %q", err, reason)
	}
}

func (w *world) wantState(id client.MessageID, want string) {
	w.Helper()
	var got string
	if w.queue == nil {
		view, err := w.client.InspectJob(w.ctx, client.JobRef{ID: id})
		w.must(err)
		got = view.State
	} else {
		for _, j := range w.queue.Jobs() {
			if j.ID == id {
				got = j.State
			}
		}
	}
	if got != want {
		w.Errorf("job %s is %s, want %s", id, got, want)
	}
}
