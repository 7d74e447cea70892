package httpapi

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/system/enginehook"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/testing/testbubble"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
)

// jobs is the path of the topic that every world has. The group g reads it.
const jobs = "/v1/topics/jobs"

var quiet = slog.New(slog.DiscardHandler)

func TestMain(m *testing.M) {
	testsize.CollectLessOften()
	testbubble.Prepare()
	os.Exit(m.Run())
}

// world is a broker and its API, on a fake clock and an in-memory network.
type world struct {
	t        *testing.T
	dir      string // the broker's data
	api      *Server
	front    *brokertest.Server
	restart  func() // restarts the broker, which empties its caches
	admin    *client.Client
	listener *pipeListener
	http     *http.Client
	badIndex atomic.Bool // reads of the queue index return wrong bytes
	badDisk  atomic.Bool // reads of the log fail
	down     atomic.Bool // the API cannot reach the broker, as in a cluster without a leader

	mu       sync.Mutex
	apiConns []net.Conn
}

// worldFS is the machine's file system, whose reads fail while the world has badDisk set.
type worldFS struct {
	mmaplog.FS
	w *world
}

type worldFile struct {
	mmaplog.File
	w *world
}

func (d worldFS) OpenFile(name string, flag int, perm os.FileMode) (mmaplog.File, error) {
	f, err := d.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return worldFile{f, d.w}, nil
}

func (f worldFile) ReadAt(b []byte, off int64) (int, error) {
	if f.w.badDisk.Load() {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(b, off)
}

func simulate(t *testing.T, test func(*testing.T, *world), adjust ...func(*Options)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &world{t: t, dir: testdir.New(t), listener: newPipeListener()}
		options := broker.Options{
			Dir: w.dir, IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, Clock: brokertest.NewClock(), Logger: quiet,
			SegmentBytes: 8 << 20, RingBytes: 16 << 20,
			Internal: enginehook.Options{
				FS: worldFS{mmaplog.OS, w},
				IndexRead: func(f *os.File, b []byte, off int64) (int, error) {
					for w.badIndex.Load() && len(b) >= consumequeue.BlockBytes { // delays the repair
						time.Sleep(time.Second)
					}
					n, err := f.ReadAt(b, off)
					if w.badIndex.Load() {
						b[0] ^= 1
					}
					return n, err
				},
			},
		}
		var engine *broker.Engine
		start := func() {
			var err error
			engine, err = broker.Open(options)
			must(t, err)
			w.front = brokertest.New(engine)
		}
		stop := func() {
			w.front.Close()
			engine.Close()
		}
		w.restart = func() {
			w.loseLeader()
			_, err := engine.Snapshot()
			must(t, err)
			stop()
			start()
			synctest.Wait() // the reads that follow a start must not race with a fault that the test injects next
			w.down.Store(false)
		}
		start()
		defer stop()
		w.admin = w.dial("root")
		defer w.admin.Close()
		must(t, w.admin.CreateTopicWith(t.Context(), "jobs", client.TopicOptions{Queues: 1}))
		w.addGroup("g")

		o := Options{
			Listener: w.listener, MaxConnections: 100, Connect: w.connect, LoginLimit: loginlimit.New(quiet),
			HasLeader: func() bool { return !w.down.Load() }, Logger: quiet,
			DefaultGroup: engine.DefaultGroup,
			MayLook:      engine.MayLook,
		}
		for _, f := range adjust {
			f(&o)
		}
		w.api = Start(o)
		defer time.Sleep(time.Second) // net/http waits before it closes a connection with unread data
		defer w.api.Shutdown()
		w.http = &http.Client{Transport: &http.Transport{
			DialContext: func(context.Context, string, string) (net.Conn, error) { return w.listener.dial() },
		}}
		defer w.http.CloseIdleConnections()
		test(t, w)
	})
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func passwordOf(user string) string { return user + "'s password" }

// as returns the header with which a request logs in as a user of addUser.
func as(user string) string { return basic(user, passwordOf(user)) }

func basic(user, password string) string {
	return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password))
}

func (w *world) dial(user string) *client.Client {
	c, err := client.Dial(w.t.Context(), "broker",
		client.Options{Dialer: w.front.Dial, Login: client.LoginAs(user, passwordOf(user)), Logger: quiet})
	must(w.t, err)
	return c
}

func (w *world) connect(ctx context.Context, _ string) (net.Conn, error) {
	if w.down.Load() {
		return nil, errors.New("there is no leader")
	}
	c, err := w.front.Dial(ctx, "")
	if err == nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.apiConns = append(w.apiConns, c)
	}
	return c, err
}

// loseLeader breaks the API's connections to the broker, and refuses new ones until w.down is cleared.
func (w *world) loseLeader() {
	w.down.Store(true)
	w.mu.Lock()
	for _, c := range w.apiConns {
		c.Close()
	}
	w.mu.Unlock()
	synctest.Wait()
}

func (w *world) addGroup(name string) {
	must(w.t, w.admin.CreateGroupWith(w.t.Context(), name, client.GroupOptions{}))
	_, err := w.admin.Subscribe(w.t.Context(), name, "jobs", client.SubscribeOptions{})
	must(w.t, err)
}

func (w *world) rights(texts ...string) (list []admin.UserRight) {
	for _, text := range texts {
		right, err := admin.ParseRight(text)
		must(w.t, err)
		list = append(list, right)
	}
	return list
}

// addUser adds a user. The first call also adds root, who has all rights.
func (w *world) addUser(name string, rights ...string) {
	if users, _ := admin.Users(w.t.Context(), w.admin); len(users) == 0 {
		must(w.t, admin.AddUser(w.t.Context(), w.admin, "root", passwordOf("root"), nil))
	}
	must(w.t, admin.AddUser(w.t.Context(), w.admin, name, passwordOf(name), nil, w.rights(rights...)...))
}

// wantStored checks how many messages the topic jobs has ever stored.
func (w *world) wantStored(n uint64) {
	w.t.Helper()
	topics, err := w.admin.ListTopics(w.t.Context())
	must(w.t, err)
	for _, topic := range topics {
		if topic.Name == "jobs" && topic.Sent != n {
			w.t.Errorf("%d messages are stored, want %d", topic.Sent, n)
		}
	}
}

func (w *world) stat(name string) uint64 {
	stats, err := admin.Stats(w.t.Context(), w.admin)
	must(w.t, err)
	for _, s := range stats {
		if s.Name == name {
			return s.Value
		}
	}
	w.t.Fatalf("there is no metric %s", name)
	return 0
}

// work runs a worker of the group g until stop is called.
func (w *world) work(handler client.Handler) (stop func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = w.admin.Consumer("g", "jobs", client.ConsumerOptions{}).Run(ctx, handler) })
	return func() {
		cancel()
		running.Wait()
	}
}

// newRequest returns the request for a line like "GET /path". A header looks like "Name: value".
func (w *world) newRequest(line string, body io.Reader, headers ...string) *http.Request {
	method, target, _ := strings.Cut(line, " ")
	r, err := http.NewRequest(method, "http://localhost"+target, body)
	must(w.t, err)
	for _, header := range headers {
		if name, value, _ := strings.Cut(header, ": "); name == "Host" {
			r.Host = value
		} else {
			r.Header.Add(name, value)
		}
	}
	return r
}

func (w *world) do(line string, headers ...string) *response {
	w.t.Helper()
	return w.roundTrip(w.newRequest(line, nil, headers...))
}

func (w *world) post(target, body string, headers ...string) *response {
	w.t.Helper()
	return w.roundTrip(w.newRequest("POST "+target, strings.NewReader(body), headers...))
}

// send stores a message in the topic jobs, and returns its path.
func (w *world) send(body string, headers ...string) string {
	w.t.Helper()
	return w.post(jobs+"/messages", body, headers...).want(201).header.Get("Location")
}

// begin runs a request in the background, and returns when it waits.
func (w *world) begin(line string, headers ...string) <-chan *response {
	done := make(chan *response, 1)
	go func() { done <- w.do(line, headers...) }()
	synctest.Wait()
	return done
}

// roundTrip makes a request, and checks the response against the OpenAPI file.
func (w *world) roundTrip(request *http.Request) *response {
	w.t.Helper()
	began := time.Now()
	raw, err := w.http.Do(request)
	r := w.read(request, raw, err)
	r.took = time.Since(began)
	return r
}

func (w *world) read(request *http.Request, raw *http.Response, err error) *response {
	w.t.Helper()
	r := &response{t: w.t, what: fmt.Sprintf("%s %.200s", request.Method, request.URL)}
	if err != nil {
		w.t.Errorf("%s: %.300v", r.what, err)
		return r
	}
	defer raw.Body.Close()
	body, err := io.ReadAll(raw.Body)
	r.status, r.header, r.body = raw.StatusCode, raw.Header, string(body)
	if err = errors.Join(err, checkAgainstFile(request, r)); err != nil {
		w.t.Errorf("%s: %d %.300s: %.1000v", r.what, r.status, r.body, err)
	}
	if r.header.Get("X-Content-Type-Options") != "nosniff" || r.header.Get("Access-Control-Allow-Origin") != "" {
		w.t.Errorf("%s: the headers are not safe for browsers: %v", r.what, r.header)
	}
	return r
}

type response struct {
	t      *testing.T
	what   string
	status int
	header http.Header
	body   string
	took   time.Duration
}

// want checks the status, and that the body contains some texts.
func (r *response) want(status int, texts ...string) *response {
	r.t.Helper()
	if r.status != status {
		r.t.Errorf("%s: got %d %.300s, want %d", r.what, r.status, r.body, status)
	}
	for _, text := range texts {
		if r.status == status && !strings.Contains(r.body, text) {
			r.t.Errorf("%s: got %.500s, want %s", r.what, r.body, text)
		}
	}
	return r
}

// after checks on the fake clock that the response took between d and a second more.
func (r *response) after(d time.Duration) *response {
	r.t.Helper()
	if r.took < d || r.took > d+time.Second {
		r.t.Errorf("%s: the response came after %v, want %v", r.what, r.took, d)
	}
	return r
}

func (r *response) field(name string) string {
	var fields map[string]any
	_ = json.Unmarshal([]byte(r.body), &fields) // another body has no fields
	text, _ := fields[name].(string)
	return text
}

// pipeListener is a listener on an in-memory network.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
	close  func()
	caller atomic.Pointer[string] // the address of new connections
}

func newPipeListener() *pipeListener {
	l := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
	l.close = sync.OnceFunc(func() { close(l.closed) })
	l.caller.Store(new("127.0.0.1:1"))
	return l
}

func (l *pipeListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)} }

func (l *pipeListener) Close() error {
	l.close()
	return nil
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) dial() (net.Conn, error) {
	ours, theirs := net.Pipe()
	select {
	case l.conns <- addressedConn{theirs, net.TCPAddrFromAddrPort(netip.MustParseAddrPort(*l.caller.Load()))}:
		return ours, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

type addressedConn struct {
	net.Conn
	remote net.Addr
}

func (c addressedConn) RemoteAddr() net.Addr { return c.remote }
