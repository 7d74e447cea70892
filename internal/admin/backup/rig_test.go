package backup

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	_ "github.com/leasemq/leasemq/internal/testing/fastlogin"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
)

func TestMain(m *testing.M) {
	testsize.CollectLessOften()
	m.Run()
}

// running is a broker in this process, and a client of it.
type running struct {
	t      *testing.T
	engine *broker.Engine
	server *brokertest.Server
	*client.Client
}

// start starts a broker with small segments.
func start(t *testing.T, dir string) *running { return startWith(t, dir, broker.Retention{}) }

func startWith(t *testing.T, dir string, retention broker.Retention) *running {
	return startChanged(t, dir, func(o *broker.Options) { o.Retention = retention })
}

func startChanged(t *testing.T, dir string, change func(*broker.Options)) *running {
	t.Helper()
	o := broker.Options{
		Dir: dir, IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 64 << 10, SnapshotBytes: 96 << 10, RingBytes: 1 << 20,
		Logger: slog.New(slog.DiscardHandler),
	}
	change(&o)
	e, err := broker.Open(o)
	if err != nil {
		t.Fatal(err)
	}
	r := &running{t: t, engine: e, server: brokertest.New(e)}
	if r.Client, err = client.Dial(within(t), "broker", client.Options{Dialer: r.server.Dial}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.stop)
	return r
}

func (r *running) stop() {
	if r.engine == nil {
		return
	}
	r.Client.Close()
	r.server.Close()
	if err := errors.Join(r.engine.Err(), r.engine.Close()); err != nil {
		r.t.Error(err)
	}
	r.engine = nil
}

func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// send sends messages of 1 KiB whose bodies begin with a name each.
func (r *running) send(names ...string) {
	r.t.Helper()
	p := r.Producer(client.ProducerOptions{Compression: client.CompressNone})
	for _, name := range names {
		if _, err := p.Send(within(r.t), message(name)); err != nil {
			r.t.Fatal(err)
		}
	}
}

func message(name string) *client.Message {
	return &client.Message{Topic: "t", Body: append([]byte(name+"\n"), make([]byte, 1000)...)}
}

func nameOf(t *testing.T, d *client.Delivery) string {
	t.Helper()
	body, err := d.Body()
	if err != nil {
		t.Fatal(err)
	}
	for i, b := range body {
		if b == '\n' {
			return string(body[:i])
		}
	}
	t.Fatalf("a message that nobody has sent: %.40q", body)
	return ""
}

// drain pops and acks all that the group is given, until nothing is ready.
func (r *running) drain(group string) map[string]*client.Delivery {
	r.t.Helper()
	s, err := r.Register(within(r.t), group, client.RegisterOptions{Create: true})
	if err != nil {
		r.t.Fatal(err)
	}
	got := map[string]*client.Delivery{}
	for {
		batch, err := s.Pop(within(r.t), client.PopOptions{Topic: "t", Max: 256, Invisible: time.Hour})
		if err != nil {
			r.t.Fatal(err)
		}
		if len(batch.Deliveries) == 0 {
			return got
		}
		for _, d := range batch.Deliveries {
			name := nameOf(r.t, d)
			if got[name] != nil {
				r.t.Errorf("%s came twice", name)
			}
			got[name] = d
		}
		if _, err := s.Ack(within(r.t), batch.Deliveries...); err != nil {
			r.t.Fatal(err)
		}
	}
}

// copyTree copies a directory as it is, as a kill would leave it.
func copyTree(t *testing.T, from string) string {
	t.Helper()
	to := filepath.Join(testdir.New(t), "copy")
	if err := os.CopyFS(to, os.DirFS(from)); err != nil {
		t.Fatal(err)
	}
	return to
}
