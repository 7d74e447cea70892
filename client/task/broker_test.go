package task_test

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	_ "github.com/leasemq/leasemq/internal/testing/fastlogin"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// testBroker is a real broker with a fake clock, and a client of it.
type testBroker struct {
	t        *testing.T
	client   *client.Client
	producer *client.Producer
	server   *brokertest.Server
	log      logtest.Buffer // of the client
}

func withBroker(t *testing.T, f func(*testing.T, *testBroker)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		e, err := broker.Open(broker.Options{
			Dir: testdir.New(t), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 4 << 20, RingBytes: 4 << 20,
			Clock: brokertest.NewClock(),
		})
		check(t, err)
		server := brokertest.New(e)
		t.Cleanup(func() {
			server.Close()
			check(t, errors.Join(e.Err(), e.Close()))
		})
		b := &testBroker{t: t, server: server}
		options := client.Options{Dialer: server.Dial, Logger: slog.New(slog.NewTextHandler(&b.log, nil))}
		b.client, err = client.Dial(t.Context(), "broker", options)
		check(t, err)
		t.Cleanup(func() { b.client.Close() })
		b.producer = b.client.Producer(client.ProducerOptions{Create: true})
		f(t, b)
	})
}

func (b *testBroker) dialAs(user, password string) *client.Client {
	c, err := client.Dial(b.t.Context(), "broker", client.Options{Dialer: b.server.Dial, Login: client.LoginAs(user, password)})
	check(b.t, err)
	b.t.Cleanup(func() { c.Close() })
	return c
}

// startWorker runs mux until stop is called or the test ends. It returns when the worker is idle.
func (b *testBroker) startWorker(mux *task.Mux) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error)
	go func() { ended <- mux.Work(ctx, b.client) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-ended; err != nil {
			b.t.Errorf("Run: %v", err)
		}
	})
	b.t.Cleanup(stop)
	synctest.Wait()
	return stop
}

// shortenBackOff saves a test the simulation of many hours. The group's other rules stay.
func (b *testBroker) shortenBackOff(group string) {
	b.t.Helper()
	check(b.t, plumbing.UpdateGroup(b.t.Context(), b.client, group, protocol.GroupRules{BackOffMinMs: 100, BackOffMaxMs: 100}))
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// send sends a job, and stops the test if that fails.
func send[A, R any](t *testing.T, s task.Sender, to *task.Task[A, R], args A, options ...task.SendOption) *task.Job[R] {
	t.Helper()
	job, err := to.Send(t.Context(), s, args, options...)
	check(t, err)
	return job
}
