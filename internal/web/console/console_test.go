package console

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/netserver"
	"github.com/leasemq/leasemq/protocol"
)

// patience bounds waits for what normally takes milliseconds.
const patience = time.Minute

// hostile is text of a user that would run if a page took it for markup.
const hostile = `<img src=x onerror="document.title='run'"> & co`

// work is a broker whose group "cards" has failed messages, a lease and one message that waits; and the console of it.
type work struct {
	*served
	dir    string
	t      *testing.T
	url    string
	client *client.Client
	sent   []client.MessageID
	failed []client.MessageID
	later  client.DelayedID // becomes visible in a day
	leased *client.Delivery
	holder *client.Session
}

// served is a broker with its console.
type served struct {
	t       *testing.T
	engine  *broker.Engine
	server  *netserver.Server
	console *Console
	web     *httptest.Server
}

// serve starts a broker in a directory. at is the address of its console; empty: any free port.
func serve(t *testing.T, dir, at string, change ...func(*broker.Options)) *served {
	t.Helper()
	s := &served{t: t}
	var err error
	o := broker.Options{Dir: dir, IO: mmaplog.IOStaged, Fsync: mmaplog.SyncInterval, SegmentBytes: 4 << 20, Watermark: 100}
	for _, f := range change {
		f(&o)
	}
	s.engine, err = broker.Open(o)
	if err != nil {
		t.Fatal(err)
	}
	s.server, err = netserver.Listen(netserver.Options{
		Listen: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler), NewHandler: func(wake func()) netserver.Handler { return s.engine.NewLoop(wake) },
	})
	if err != nil {
		t.Fatal(err)
	}
	s.console = New(s.dial, loginlimit.New(slog.New(slog.DiscardHandler)))
	s.web = httptest.NewUnstartedServer(s.console)
	if at != "" {
		s.web.Listener.Close()
		if s.web.Listener, err = net.Listen("tcp", at); err != nil {
			t.Fatal(err)
		}
	}
	s.web.Start()
	return s
}

func (s *served) dial(ctx context.Context, a Asker, login client.Login) (*client.Client, error) {
	return client.Dial(ctx, "this process", client.Options{
		ClientInfo: a.Who, Login: login,
		Dialer: func(context.Context, string) (net.Conn, error) { return s.server.Connect(cmp.Or(a.Addr, "console")) },
	})
}

func (s *served) stop() {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	s.web.Close()
	if err := errors.Join(s.console.Close(), s.server.Shutdown(ctx), s.engine.Close()); err != nil {
		s.t.Error(err)
	}
}

func startWork(t *testing.T) *work {
	t.Helper()
	dir := testdir.New(t)
	s := serve(t, dir, "")
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	c, err := s.dial(ctx, Asker{Who: "test"}, client.LoginAs("ada", "s3cret"))
	if err != nil {
		t.Fatal(err)
	}
	w := &work{t: t, served: s, dir: dir, url: s.web.URL, client: c}
	t.Cleanup(func() {
		cancel()
		c.Close()
		w.stop()
	})
	if err := c.CreateTopic(ctx, "payments", 1); err != nil {
		t.Fatal(err)
	}
	producer := c.Producer(client.ProducerOptions{})
	for range 5 {
		r, err := producer.Send(ctx, &client.Message{Topic: "payments", Key: "order", Body: []byte(hostile)})
		if err != nil {
			t.Fatal(err)
		}
		w.sent = append(w.sent, r.ID)
	}
	r, err := producer.Send(ctx, &client.Message{Topic: "payments", Key: "later", Body: []byte(hostile), Delay: 24 * time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	w.later, _ = r.Delayed()
	w.holder, err = c.Register(ctx, "cards", client.RegisterOptions{Create: true, ConsumerID: "worker"})
	if err != nil {
		t.Fatal(err)
	}
	batch, err := w.holder.Pop(ctx, client.PopOptions{Topic: "payments", Max: 4, Await: patience, Invisible: time.Hour})
	if err != nil || len(batch.Deliveries) != 4 {
		t.Fatalf("%+v, %v", batch, err)
	}
	for i, d := range batch.Deliveries[:3] {
		reason := "card " + strconv.Itoa(i) + " declined " + hostile
		if i == 2 {
			reason = "no such account"
		}
		if err := w.holder.Reject(ctx, d, reason); err != nil {
			t.Fatal(err)
		}
		w.failed = append(w.failed, d.ID)
	}
	w.leased = batch.Deliveries[3]
	return w
}

// awaitDeadCopies waits until the broker has copied the dead letters to their topic, which it does in the background.
func (w *work) awaitDeadCopies() {
	w.t.Helper()
	testwait.Until(w.t, "the dead letters are copied", func() bool {
		rows := w.rows("topics", url.Values{"q": {protocol.DeadLetterPrefix}})
		return len(rows) == 1 && rows[0]["stored"] == strconv.Itoa(len(w.failed))
	})
}

// awaitNote waits until a heartbeat has carried a note on the progress of the lease to the broker.
func (w *work) awaitNote(note string) {
	w.t.Helper()
	testwait.Until(w.t, "the broker has the note", func() bool { return strings.Contains(fmt.Sprint(w.rows("leases", nil)), note) })
}

// ask asks the console a question and reads the answer into answer.
func (w *work) ask(path string, q url.Values, answer any) {
	w.t.Helper()
	r, err := http.Get(w.url + "/api/" + path + "?" + q.Encode())
	w.read(r, err, http.StatusOK, answer)
}

// rows asks for a list.
func (w *work) rows(path string, q url.Values) []map[string]any {
	w.t.Helper()
	var answer struct{ List list[map[string]any] }
	w.ask(path, q, &answer)
	return answer.List.Rows
}

// act has the console do something, like its page.
func (w *work) act(path string, q url.Values, code int, answer any) {
	w.t.Helper()
	r, err := w.post(path, q, map[string]string{"X-Leasemq-Console": "1", "Origin": w.url})
	w.read(r, err, code, answer)
}

func (w *work) post(path string, q url.Values, header map[string]string) (*http.Response, error) {
	w.t.Helper()
	r, err := http.NewRequest(http.MethodPost, w.url+"/api/"+path, strings.NewReader(q.Encode()))
	if err != nil {
		w.t.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	for name, value := range header {
		r.Header.Set(name, value)
	}
	return http.DefaultClient.Do(r)
}

func (w *work) read(r *http.Response, err error, code int, answer any) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err != nil {
		w.t.Fatal(err)
	}
	if r.StatusCode != code {
		w.t.Fatalf("%s: %d, not %d: %s", r.Request.URL, r.StatusCode, code, body)
	}
	if answer == nil {
		return
	}
	if err := json.Unmarshal(body, answer); err != nil {
		w.t.Fatalf("%v: %s", err, body)
	}
}

type failedAnswer struct {
	Total string
	List  list[struct{ Kind, Count, Error string }]
}

type actAnswer struct{ Matched, Done string }

func TestFailedMessagesAreRetriedAndDropped(t *testing.T) {
	w := startWork(t)
	group := url.Values{"group": {"cards"}}
	var failed failedAnswer
	w.ask("failed", group, &failed)
	if failed.Total != "3" || len(failed.List.Rows) != 2 || failed.List.Rows[0].Count != "2" || !strings.Contains(failed.List.Rows[0].Error, hostile) {
		t.Fatalf("%+v", failed)
	}

	declined := url.Values{"group": {"cards"}, "kind": {failed.List.Rows[0].Kind}}
	var letters struct{ List list[letterRow] }
	w.ask("letters", declined, &letters)
	if len(letters.List.Rows) != 2 || letters.List.Rows[0].Key != "order" || letters.List.Rows[0].Consumer != "worker" {
		t.Fatalf("%+v", letters)
	}
	var done actAnswer
	w.act("retry", declined, http.StatusOK, &done)
	if done != (actAnswer{"2", "2"}) {
		t.Fatalf("retried: %+v", done)
	}
	w.act("drop", url.Values{"group": {"cards"}, "id": {w.failed[2].String()}}, http.StatusOK, &done)
	if done != (actAnswer{"1", "1"}) {
		t.Fatalf("dropped: %+v", done)
	}

	groups := w.rows("groups", nil)
	if len(groups) != 1 || groups[0]["ready"] != "3" || groups[0]["failed"] != "0" || groups[0]["held"] != "1" {
		t.Fatalf("%v", groups)
	}
}

func TestLeaseIsReleasedAndSessionFenced(t *testing.T) {
	w := startWork(t)
	leases := w.rows("leases", url.Values{"group": {"cards"}})
	if len(leases) != 1 || leases[0]["id"] != w.leased.ID.String() || leases[0]["consumer"] != "worker" {
		t.Fatalf("%+v", leases)
	}
	id, token, session := leases[0]["id"].(string), leases[0]["token"].(string), leases[0]["session"].(string)
	which := url.Values{"group": {"cards"}, "id": {id}, "token": {token}}
	var extended struct {
		Left float64 `json:"left_s"`
	}
	w.act("extend", url.Values{"group": {"cards"}, "id": {id}, "token": {token}, "seconds": {"600"}}, http.StatusOK, &extended)
	if extended.Left < 600 {
		t.Errorf("the lease ends in %g s", extended.Left)
	}
	w.act("release", which, http.StatusOK, nil)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	results, err := w.holder.Ack(ctx, w.leased)
	if err == nil && results[0].Err == nil {
		t.Error("the ack of a released lease counted")
	}
	w.act("release", which, http.StatusConflict, nil)
	for x, err := range w.client.Actions(ctx, client.ActionFilter{Max: 1}) {
		if err != nil || x.Name != "lease release" || x.Status != protocol.NotLeased || x.ClientInfo != "console, browser at 127.0.0.1" {
			t.Errorf("who did it: %+v, %v", x, err)
		}
	}

	w.act("fence", url.Values{"group": {"cards"}, "session": {session}}, http.StatusOK, nil)
	select {
	case <-w.holder.Lost():
	case <-ctx.Done():
		t.Error("the session goes on")
	}
}

func TestStoryOfAMessage(t *testing.T) {
	w := startWork(t)
	var m struct {
		State, Body string
		Groups      []struct {
			State    string
			Attempts []struct{ Error string }
		}
	}
	w.ask("message", url.Values{"id": {w.failed[2].String()}}, &m)
	if m.Body != hostile || len(m.Groups) != 1 || m.Groups[0].State != "dead" || len(m.Groups[0].Attempts) != 1 || m.Groups[0].Attempts[0].Error != "no such account" {
		t.Errorf("%+v", m)
	}
}

func TestTopicsAndTheirMessages(t *testing.T) {
	w := startWork(t)
	w.awaitDeadCopies()
	topics := w.rows("topics", url.Values{"sort": {"stored"}, "down": {"1"}})
	if len(topics) != 2 || topics[0]["topic"] != "payments" || topics[0]["stored"] != "5" {
		t.Errorf("%v", topics)
	}
	stored := w.rows("stored", url.Values{"topic": {"payments"}})
	if len(stored) != 5 || stored[0]["key"] != "order" {
		t.Errorf("%v", stored)
	}
	r, err := http.Get(w.url + "/api/stored?topic=none")
	w.read(r, err, http.StatusNotFound, nil)
}

func TestRequestsOfOtherSitesAreRefused(t *testing.T) {
	w := startWork(t)
	all := url.Values{"group": {"cards"}, "all": {"1"}}
	for name, header := range map[string]map[string]string{
		"a form of another site":   {"Origin": "http://elsewhere.example"},
		"a form without an origin": {},
		"a script":                 {"Origin": "http://elsewhere.example", "X-Leasemq-Console": "1"},
	} {
		r, err := w.post("drop", all, header)
		t.Log(name)
		w.read(r, err, http.StatusForbidden, nil)
	}
	var failed failedAnswer
	w.ask("failed", url.Values{"group": {"cards"}}, &failed)
	if failed.Total != "3" {
		t.Errorf("%s dead letters are left of 3", failed.Total)
	}
}

func TestBadRequestsOfThePage(t *testing.T) {
	w := startWork(t)
	for _, x := range []struct {
		path string
		q    url.Values
		code int
	}{
		{"drop", url.Values{"group": {"cards"}}, http.StatusBadRequest}, // not everything by mistake
		{"drop", url.Values{"group": {"cards"}, "id": {"x"}}, http.StatusBadRequest},
		{"release", url.Values{"group": {"cards"}, "id": {w.leased.ID.String()}, "token": {"-1"}}, http.StatusBadRequest},
		{"fence", url.Values{"group": {"cards"}}, http.StatusBadRequest},
		{"pause", url.Values{"group": {"nobody"}}, http.StatusNotFound},
		{"reset", url.Values{"group": {"nobody"}, "to": {"latest"}}, http.StatusNotFound},
		{"reset", url.Values{"group": {"cards"}, "to": {"yesterday"}}, http.StatusBadRequest},
		{"reset", url.Values{"group": {"cards"}, "to": {"in 2h"}}, http.StatusBadRequest},
	} {
		var answer struct{ Error string }
		w.act(x.path, x.q, x.code, &answer)
		if answer.Error == "" {
			t.Errorf("%s %v: no error is told", x.path, x.q)
		}
	}
}

func TestPageLoadsNothingFromElsewhere(t *testing.T) {
	w := startWork(t)
	names, err := fs.ReadDir(files, "page")
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range names {
		r, err := http.Get(w.url + "/" + strings.TrimSuffix(file.Name(), "index.html"))
		if err != nil {
			t.Fatal(err)
		}
		r.Body.Close()
		if r.StatusCode != http.StatusOK || !strings.Contains(r.Header.Get("Content-Security-Policy"), "default-src 'none'") {
			t.Errorf("/%s: %d, %v", file.Name(), r.StatusCode, r.Header)
		}
	}
}

// The page shows the beginning of a long body, and all of it can be had as a file that no browser runs.
func TestWholeBody(t *testing.T) {
	w := startWork(t)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	long := strings.Repeat(hostile, 2*maxShownBody/len(hostile))
	sent, err := w.client.Producer(client.ProducerOptions{}).Send(ctx, &client.Message{Topic: "payments", Body: []byte(long)})
	if err != nil {
		t.Fatal(err)
	}
	var m struct {
		Body string
		Cut  bool
	}
	w.ask("message", url.Values{"id": {sent.ID.String()}}, &m)
	if !m.Cut || len(m.Body) != maxShownBody || !strings.HasPrefix(long, m.Body) {
		t.Errorf("%d bytes are shown, cut: %v", len(m.Body), m.Cut)
	}
	r, err := http.Get(w.url + "/api/body?id=" + sent.ID.String())
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	whole, err := io.ReadAll(r.Body)
	if err != nil || string(whole) != long {
		t.Errorf("%d bytes of %d, %v", len(whole), len(long), err)
	}
	if h := r.Header; !strings.HasPrefix(h.Get("Content-Disposition"), "attachment") || h.Get("Content-Type") != "application/octet-stream" || h.Get("X-Content-Type-Options") != "nosniff" {
		t.Errorf("a browser may show it: %v", h)
	}
	if _, err := w.client.Recall(ctx, "payments", w.later); err != nil {
		t.Fatal(err)
	}
	r, err = http.Get(w.url + "/api/body?id=" + w.later.ID.String())
	w.read(r, err, http.StatusNotFound, nil)
}
