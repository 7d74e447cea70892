// Package consoletest serves a console with a real broker, and fills the broker with jobs. The tests of package console
// share it with those of the module browsertest. It cannot import package console, whose own tests import it.
package consoletest

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/netserver"
	"github.com/leasemq/leasemq/protocol"
)

// Patience bounds waits for what normally takes milliseconds.
const Patience = time.Minute

// Hostile is text of a user that would run if a page took it for markup.
const Hostile = `<img src=x onerror="document.title='run'"> & co`

// Work is a broker whose group "cards" has failed messages, a lease and one message that waits; and the console of it.
type Work struct {
	*Served
	Dir    string
	T      *testing.T
	URL    string
	Client *client.Client
	Sent   []client.MessageID
	Failed []client.MessageID
	Later  client.DelayedID // becomes visible in a day
	Leased *client.Delivery
	Holder *client.Session
}

// Console is a *console.Console.
type Console interface {
	http.Handler
	io.Closer
	WatchLeader(check func() error)
}

// NewConsole makes a console that connects with s.Dial.
type NewConsole func(s *Served) Console

// Served is a broker with its console.
type Served struct {
	t       *testing.T
	Engine  *broker.Engine
	server  *netserver.Server
	Console Console
	Web     *httptest.Server

	// Unknown is an opcode that the broker refuses on new connections, as an older release does. 0 means none.
	Unknown protocol.Opcode
}

// Serve starts a broker in a directory. at is the address of its console; empty: any free port.
func Serve(t *testing.T, newConsole NewConsole, dir, at string, change ...func(*broker.Options)) *Served {
	t.Helper()
	s := &Served{t: t}
	var err error
	o := broker.Options{Dir: dir, IO: mmaplog.IOStaged, Fsync: mmaplog.SyncInterval, SegmentBytes: 4 << 20, Watermark: 100}
	for _, f := range change {
		f(&o)
	}
	s.Engine, err = broker.Open(o)
	if err != nil {
		t.Fatal(err)
	}
	s.server, err = netserver.Listen(netserver.Options{
		Listen: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler), NewHandler: func(wake func()) netserver.Handler { return s.Engine.NewLoop(wake) },
	})
	if err != nil {
		t.Fatal(err)
	}
	s.Console = newConsole(s)
	s.Web = httptest.NewUnstartedServer(s.Console)
	if at != "" {
		s.Web.Listener.Close()
		if s.Web.Listener, err = net.Listen("tcp", at); err != nil {
			t.Fatal(err)
		}
	}
	s.Web.Start()
	return s
}

// Dial connects to the broker. who and addr are the fields of a console.Asker.
func (s *Served) Dial(ctx context.Context, who, addr string, login client.Login) (*client.Client, error) {
	return client.Dial(ctx, "this process", client.Options{
		ClientInfo: who, Login: login,
		Dialer: func(context.Context, string) (net.Conn, error) {
			conn, err := s.server.Connect(cmp.Or(addr, "console"))
			if err != nil || s.Unknown == 0 {
				return conn, err
			}
			return withoutOpcode(conn, s.Unknown), nil
		},
	})
}

// Stop shuts down the console and the broker.
func (s *Served) Stop() {
	ctx, cancel := context.WithTimeout(context.Background(), Patience)
	defer cancel()
	s.Web.Close()
	if err := errors.Join(s.Console.Close(), s.server.Shutdown(ctx), s.Engine.Close()); err != nil {
		s.t.Error(err)
	}
}

// StartWork returns a Work that is stopped when the test ends.
func StartWork(t *testing.T, newConsole NewConsole) *Work {
	t.Helper()
	dir := testdir.New(t)
	s := Serve(t, newConsole, dir, "")
	ctx, cancel := context.WithTimeout(context.Background(), Patience)
	c, err := s.Dial(ctx, "test", "", client.LoginAs("ada", "s3cret"))
	if err != nil {
		t.Fatal(err)
	}
	w := &Work{T: t, Served: s, Dir: dir, URL: s.Web.URL, Client: c}
	t.Cleanup(func() {
		cancel()
		c.Close()
		w.Stop()
	})
	if err := c.CreateTopicWith(ctx, "payments", client.TopicOptions{Queues: 1}); err != nil {
		t.Fatal(err)
	}
	producer := c.Producer(client.ProducerOptions{})
	for range 5 {
		r, err := producer.Send(ctx, &client.Message{Topic: "payments", Key: "order", Body: []byte(Hostile)})
		if err != nil {
			t.Fatal(err)
		}
		w.Sent = append(w.Sent, r.ID)
	}
	r, err := producer.Send(ctx, &client.Message{Topic: "payments", Key: "later", Body: []byte(Hostile), Delay: 24 * time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	w.Later, _ = r.Delayed()
	w.Holder, err = c.Register(ctx, "cards", client.RegisterOptions{Create: true, ConsumerID: "worker"})
	if err != nil {
		t.Fatal(err)
	}
	batch, err := w.Holder.Pop(ctx, client.PopOptions{Topic: "payments", Max: 4, Await: Patience, Invisible: time.Hour})
	if err != nil || len(batch.Deliveries) != 4 {
		t.Fatalf("%+v, %v", batch, err)
	}
	for i, d := range batch.Deliveries[:3] {
		reason := "card " + strconv.Itoa(i) + " declined " + Hostile
		if i == 2 {
			reason = "no such account"
		}
		if err := w.Holder.Reject(ctx, d, reason); err != nil {
			t.Fatal(err)
		}
		w.Failed = append(w.Failed, d.ID)
	}
	w.Leased = batch.Deliveries[3]
	return w
}

// AwaitDeadCopies waits until the broker has copied the dead letters to their topic, which it does in the background.
func (w *Work) AwaitDeadCopies() {
	w.T.Helper()
	testwait.Until(w.T, "the dead letters are copied", func() bool {
		rows := w.Rows("topics", url.Values{"q": {protocol.DeadLetterPrefix}})
		return len(rows) == 1 && rows[0]["stored"] == strconv.Itoa(len(w.Failed))
	})
}

// Ask asks the console a question and reads the answer into answer.
func (w *Work) Ask(path string, q url.Values, answer any) {
	w.T.Helper()
	r, err := http.Get(w.URL + "/api/" + path + "?" + q.Encode())
	w.Read(r, err, http.StatusOK, answer)
}

// Rows asks for a list.
func (w *Work) Rows(path string, q url.Values) []map[string]any {
	w.T.Helper()
	var answer struct {
		List struct{ Rows []map[string]any }
	}
	w.Ask(path, q, &answer)
	return answer.List.Rows
}

// Act has the console do something, like its page.
func (w *Work) Act(path string, q url.Values, code int, answer any) {
	w.T.Helper()
	r, err := w.Post(path, q, map[string]string{"X-Leasemq-Console": "1", "Origin": w.URL})
	w.Read(r, err, code, answer)
}

// Post sends a form to the console with the given headers.
func (w *Work) Post(path string, q url.Values, header map[string]string) (*http.Response, error) {
	w.T.Helper()
	r, err := http.NewRequest(http.MethodPost, w.URL+"/api/"+path, strings.NewReader(q.Encode()))
	if err != nil {
		w.T.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	for name, value := range header {
		r.Header.Set(name, value)
	}
	return http.DefaultClient.Do(r)
}

// Read checks that a response has the status code, and decodes it into answer unless that is nil.
func (w *Work) Read(r *http.Response, err error, code int, answer any) {
	w.T.Helper()
	if err != nil {
		w.T.Fatal(err)
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err != nil {
		w.T.Fatal(err)
	}
	if r.StatusCode != code {
		w.T.Fatalf("%s: %d, not %d: %s", r.Request.URL, r.StatusCode, code, body)
	}
	if answer == nil {
		return
	}
	if err := json.Unmarshal(body, answer); err != nil {
		w.T.Fatalf("%v: %s", err, body)
	}
}

// ActAnswer is the answer to an action on several jobs.
type ActAnswer struct{ Matched, Done string }

// WatchLeader makes c the console of a cluster, which has no leader while the result is true.
func WatchLeader(c Console) *atomic.Bool {
	missing := new(atomic.Bool)
	c.WatchLeader(func() error {
		if missing.Load() {
			return errors.New("the cluster has no leader")
		}
		return nil
	})
	return missing
}

// Elsewhere is an address of another machine, as documents use them.
const Elsewhere = "192.0.2.7"

// ServeFar serves the console over TLS as a machine at addr sees it.
func (w *Work) ServeFar(addr string) (url string, trust *tls.Config) {
	web := httptest.NewTLSServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		r.RemoteAddr = addr + ":4711"
		w.Console.ServeHTTP(out, r)
	}))
	w.T.Cleanup(web.Close)
	return web.URL, web.Client().Transport.(*http.Transport).TLSClientConfig
}
