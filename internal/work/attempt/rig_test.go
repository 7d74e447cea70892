package attempt_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/enginehook"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/work/attempt"
	"github.com/leasemq/leasemq/mmaplog"
)

// rig is a broker with a fake clock, and one worker of the group tasks that runs a function for each tag.
type rig struct {
	*testing.T
	options broker.Options
	engine  *broker.Engine
	server  atomic.Pointer[brokertest.Server]
	c       *client.Client
	ctx     context.Context

	mu    sync.Mutex
	tasks map[string]func(*job) error
	calls map[string]int
}

// job is an attempt with a few shortcuts.
type job struct {
	*attempt.Branch
	r   *rig
	d   *client.Delivery
	ctx context.Context
}

func simulate(t *testing.T, test func(*rig), options ...func(*broker.Options)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := &rig{T: t, ctx: t.Context(), tasks: map[string]func(*job) error{}, calls: map[string]int{}, options: broker.Options{
			Dir: testdir.New(t), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, Clock: brokertest.NewClock(),
			SegmentBytes: 1 << 20, Logger: slog.New(slog.DiscardHandler),
			Internal: enginehook.Options{Verify: true},
		}}
		for _, o := range options {
			o(&r.options)
		}
		r.open()
		t.Cleanup(r.close)
		var err error
		r.c, err = client.Dial(r.ctx, "broker", client.Options{
			Dialer: func(ctx context.Context, addr string) (net.Conn, error) { return r.server.Load().Dial(ctx, addr) },
			Logger: slog.New(slog.DiscardHandler),
		})
		r.must(err)
		t.Cleanup(func() { r.c.Close() })
		r.must(r.c.CreateTopicWith(r.ctx, "tasks", client.TopicOptions{Queues: 2}))
		test(r)
	})
}

func (r *rig) open() {
	var err error
	r.engine, err = broker.Open(r.options)
	r.must(err)
	r.server.Store(brokertest.New(r.engine))
}

func (r *rig) close() {
	r.server.Load().Close()
	r.must(r.engine.Close())
}

func (r *rig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// task registers a function. Its job is rejected after its first failure.
func (r *rig) task(tag string, f func(*job) error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.tasks[tag] = f
}

// work starts a worker with one handler for the group with a topic's name.
func (r *rig) work(topic string) (stop func()) { return r.workIn(topic, topic) }

func (r *rig) workIn(group, topic string) (stop func()) {
	ctx, cancel := context.WithCancel(r.ctx)
	var running sync.WaitGroup
	running.Go(func() {
		if err := r.c.Consumer(group, topic, client.ConsumerOptions{Create: true, Workers: 1}).Run(ctx, r.handle); err != nil {
			r.Error(err)
		}
	})
	stop = func() {
		cancel()
		running.Wait()
	}
	r.Cleanup(stop)
	synctest.Wait()
	return stop
}

func (r *rig) handle(ctx context.Context, d *client.Delivery) error {
	r.mu.Lock()
	f := r.tasks[d.Tag()]
	r.mu.Unlock()
	d.LimitRetries(0)
	a, err := attempt.Begin(ctx, d, func(why error) error { return errors.Join(why, client.ErrPostpone(time.Minute)) })
	if err != nil {
		return err
	}
	r.count(d.Tag())
	return a.Finish(f(&job{a.Root, r, d, ctx}))
}

// count counts an event, and returns how often it has happened.
func (r *rig) count(event string) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.calls[event]++
	return r.calls[event]
}

func (r *rig) wantCount(event string, want int) {
	r.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.calls[event] != want {
		r.Errorf("%s has happened %d times, want %d", event, r.calls[event], want)
	}
}

func message(tag, body string) *client.Message {
	return &client.Message{Topic: "tasks", Tag: tag, Body: []byte(body)}
}

func (r *rig) send(m *client.Message) client.JobRef {
	r.Helper()
	sent, err := r.c.Producer(client.ProducerOptions{}).Send(r.ctx, m)
	r.must(err)
	return client.JobRef{Topic: m.Topic, ID: sent.ID}
}

// wantEnd waits for the end of a job, and checks that its result or its error contains a text.
func (r *rig) wantEnd(ref client.JobRef, ending client.Ending, text string) {
	r.Helper()
	ctx, cancel := context.WithTimeout(r.ctx, 30*time.Second)
	defer cancel()
	end, err := r.c.Wait(ctx, ref)
	if got := string(end.Result) + end.Error; err != nil || end.Ending != ending || !strings.Contains(got, text) {
		r.Fatalf("the job is %s with %q and the error %v, want %s with %q", end.Ending, got, err, ending, text)
	}
}

func (r *rig) wantState(ref client.JobRef, state string) client.JobView {
	r.Helper()
	time.Sleep(100 * time.Millisecond)
	view, err := r.c.InspectJob(r.ctx, ref)
	if err != nil || view.State != state {
		r.Fatalf("the job is %+v with the error %v, want %s", view, err, state)
	}
	return view
}

func (r *rig) steps(ref client.JobRef) []client.Step {
	r.Helper()
	m, err := r.c.FindJob(r.ctx, client.JobRef{ID: ref.ID})
	r.must(err)
	list, err := r.c.ListSteps(r.ctx, client.StepsOptions{Group: ref.Topic, Topic: ref.Topic, Queue: m.Queue, Offset: m.Offset})
	r.must(err)
	return list.Steps
}

func (r *rig) stat(name string) uint64 {
	r.Helper()
	stats, err := admin.Stats(r.ctx, r.c)
	r.must(err)
	return stats[slices.IndexFunc(stats, func(s admin.Stat) bool { return s.Name == name })].Value
}

func (r *rig) wantNoSteps() {
	r.Helper()
	time.Sleep(2 * time.Second)
	if steps, suspended := r.stat("steps"), r.stat("messages_suspended"); steps+suspended != 0 {
		r.Errorf("%d steps and %d suspended jobs remain", steps, suspended)
	}
}

// retryDead retries one dead job.
func (r *rig) retryDead(ref client.JobRef) {
	r.Helper()
	_, err := r.c.RetryDead(r.ctx, ref.Topic, client.DeadQuery{ID: ref.ID}, client.DeadOptions{})
	r.must(err)
}

// run saves a value under a name, and counts the calls of its function as an event with that name.
func (j *job) run(name, value string) (string, error) {
	stored, saved, err := j.BeginRun(name)
	if err == nil && !saved {
		j.r.count(name)
		stored, err = j.Save(name, []byte(value), 0)
	}
	return string(stored), err
}

// call awaits one child, and returns its result. A failure becomes an error that rejects the job.
func (j *job) call(name string, m *client.Message, timeout time.Duration) (string, error) {
	ended, _, err := j.Gather(name, []attempt.Child{{Message: m}}, timeout)
	if err != nil {
		return "", err
	}
	if x := ended[0]; x.State != client.StepDone {
		return "", childFailed{client.ErrReject(fmt.Sprintf("child %s %s: %s", x.State, x.Ending, x.Value))}
	}
	return string(ended[0].Value), nil
}

type childFailed struct{ error }

func (e childFailed) Unwrap() error { return e.error }

func (j *job) body() string {
	body, _ := j.d.Body()
	return string(body)
}

// answer sets the job's result, unless err is not nil.
func (j *job) answer(result string, err error) error {
	if err != nil {
		return err
	}
	return j.d.SetResult([]byte(result))
}
