package standby

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/inspect"
	_ "github.com/leasemq/leasemq/internal/testing/fastlogin"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testbubble"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
)

func TestMain(m *testing.M) {
	testbubble.Prepare()
	testsize.CollectLessOften()
	m.Run()
}

// simulate runs a test on a fake clock, which moves only while all goroutines wait.
func simulate(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	synctest.Test(t, test)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func await(t *testing.T, what string, done func() bool) {
	t.Helper()
	for began := time.Now(); !done(); time.Sleep(20 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			t.Fatalf("after a minute, it is still not true that %s", what)
		}
	}
}

func engineOptions(dir string) broker.Options {
	return broker.Options{
		Dir: dir, IO: mmaplog.IOStaged, SegmentBytes: 64 << 10, SnapshotBytes: 96 << 10, RingBytes: 1 << 20,
		Clock: brokertest.NewClock(), Logger: slog.New(slog.DiscardHandler),
	}
}

// site is an address at which a broker may run.
type site struct {
	*client.Client
	t       *testing.T
	options broker.Options
	engine  *broker.Engine
	server  atomic.Pointer[brokertest.Server] // nil while no broker runs
}

func newSite(t *testing.T, changes ...func(*broker.Options)) *site {
	return startSite(t, testdir.New(t), changes...)
}

func startSite(t *testing.T, dir string, changes ...func(*broker.Options)) *site {
	s := &site{t: t, options: engineOptions(dir)}
	for _, change := range changes {
		change(&s.options)
	}
	s.start()
	t.Cleanup(s.stop)
	return s
}

func (s *site) dial(ctx context.Context) (*client.Client, error) {
	return client.Dial(ctx, "source", client.Options{
		DialFor: -1, StallTimeout: StallTimeout, Logger: slog.New(slog.DiscardHandler),
		Dialer: func(ctx context.Context, addr string) (net.Conn, error) {
			if server := s.server.Load(); server != nil {
				return server.Dial(ctx, addr)
			}
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
		},
	})
}

func (s *site) start() {
	s.t.Helper()
	var err error
	s.engine, err = broker.Open(s.options)
	must(s.t, err)
	s.server.Store(brokertest.New(s.engine))
	s.Client, err = s.dial(s.t.Context())
	must(s.t, err)
}

func (s *site) stop() {
	if server := s.server.Swap(nil); server != nil {
		s.Client.Close()
		server.Close()
		must(s.t, errors.Join(s.engine.Err(), s.engine.Close()))
	}
}

// crash ends the broker as a kill would, before its clients can say goodbye.
func (s *site) crash() {
	s.server.Swap(nil).Close()
	s.engine.Abort()
	s.Client.Close()
}

// send sends n messages of 1 KiB.
func (s *site) send(n int) {
	s.t.Helper()
	p := s.Producer(client.ProducerOptions{Create: true, Compression: client.CompressNone})
	for range n {
		_, err := p.Send(s.t.Context(), &client.Message{Topic: "t", Body: fmt.Appendf(make([]byte, 1000), "job")})
		must(s.t, err)
	}
}

// pop leases up to most messages for an hour.
func (s *site) pop(most int) (*client.Session, []*client.Delivery) {
	s.t.Helper()
	session, err := s.Register(s.t.Context(), "g", client.RegisterOptions{Create: true})
	must(s.t, err)
	var all []*client.Delivery
	for len(all) < most {
		batch, err := session.Pop(s.t.Context(), client.PopOptions{Topic: "t", Max: min(most-len(all), 256), Invisible: time.Hour})
		must(s.t, err)
		if len(batch.Deliveries) == 0 {
			break
		}
		all = append(all, batch.Deliveries...)
	}
	return session, all
}

// work pops and acks up to most messages.
func (s *site) work(most int) []*client.Delivery {
	s.t.Helper()
	session, jobs := s.pop(most)
	for _, d := range jobs {
		_, err := session.Ack(s.t.Context(), d)
		must(s.t, err)
	}
	return jobs
}

func (s *site) stat(name string) uint64 {
	for _, x := range s.engine.Stats() {
		if x.Name == name {
			return x.Value
		}
	}
	return 0
}

// running is a standby in a goroutine.
type running struct {
	*Standby
	t      *testing.T
	source *site
	log    logtest.Buffer
	cancel context.CancelFunc
	ended  chan struct{}
	err    error
}

func startStandby(source *site, dir string, changes ...func(*broker.Options)) *running {
	r := &running{t: source.t, source: source, ended: make(chan struct{})}
	o := engineOptions(dir)
	o.Logger, o.RingBytes = slog.New(slog.NewTextHandler(&r.log, nil)), source.options.RingBytes
	for _, change := range changes {
		change(&o)
	}
	r.Standby = New(Options{Engine: o, Source: "source", Dial: source.dial})
	ctx, cancel := context.WithCancel(context.Background())
	r.cancel = cancel
	go func() {
		defer close(r.ended)
		r.err = r.Run(ctx)
	}()
	r.t.Cleanup(func() {
		cancel()
		if <-r.ended; r.t.Failed() {
			r.t.Logf("the standby ended with %v, and logged:\n%s", r.err, r.log.String())
		}
	})
	return r
}

// newStandby starts a standby in an empty directory, and waits until it has everything.
func newStandby(source *site) *running {
	r := startStandby(source, testdir.New(source.t))
	r.catchUp()
	return r
}

// catchUp waits until the standby has all that the source has stored so far.
func (r *running) catchUp() {
	r.t.Helper()
	must(r.t, r.source.engine.Log().Sync())
	now := time.Now()
	await(r.t, "the standby has caught up", func() bool {
		following, lag, _ := r.progress.read()
		return following && lag < time.Since(now)
	})
}

func (r *running) stop() {
	r.t.Helper()
	r.cancel()
	<-r.ended
	must(r.t, r.err)
}

// failsWith waits until the standby has stopped by itself.
func (r *running) failsWith(text string) {
	r.t.Helper()
	select {
	case <-r.ended:
	case <-time.After(5 * time.Minute):
		r.t.Fatal("the standby still runs")
	}
	if r.err == nil || !strings.Contains(r.err.Error(), text) {
		r.t.Fatalf("the standby ended with %v, want an error with %q", r.err, text)
	}
}

func (r *running) get(path string) (code int, body string) {
	w := httptest.NewRecorder()
	r.Handler().ServeHTTP(w, httptest.NewRequest("GET", path, nil))
	return w.Code, w.Body.String()
}

// promote verifies and promotes the directory of a stopped standby, and starts a broker on it.
func promote(t *testing.T, dir string, changes ...func(*broker.Options)) (*site, Mark) {
	t.Helper()
	return promoteAs(t, dir, Promotion{}, changes...)
}

func promoteAs(t *testing.T, dir string, p Promotion, changes ...func(*broker.Options)) (*site, Mark) {
	t.Helper()
	report, err := inspect.Verify(t.Context(), dir)
	must(t, err)
	if len(report.Findings) > 0 {
		t.Fatalf("the copy is damaged: %v", report.Findings)
	}
	s, err := OpenStopped(dir)
	must(t, err)
	must(t, errors.Join(s.Promote(t.Context(), time.Now(), p), s.Close()))
	return startSite(t, dir, changes...), s.Mark
}

func wantJobs(t *testing.T, s *site, want int) {
	t.Helper()
	if got := len(s.work(want + 1)); got != want {
		t.Errorf("the broker delivers %d jobs, want %d", got, want)
	}
}

func copyTree(t *testing.T, from string) string {
	t.Helper()
	to := filepath.Join(testdir.New(t), "copy")
	must(t, os.CopyFS(to, os.DirFS(from)))
	return to
}
