package console

import (
	"context"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func TestMain(m *testing.M) {
	testsize.CollectLessOften()
	m.Run()
}

func newConsole(s *consoletest.Served) consoletest.Console {
	dial := func(ctx context.Context, a Asker, login client.Login) (*client.Client, error) {
		return s.Dial(ctx, a.Who, a.Addr, login)
	}
	return New(dial, loginlimit.New(slog.New(slog.DiscardHandler)))
}

func serve(t *testing.T, dir, at string, change ...func(*broker.Options)) *consoletest.Served {
	t.Helper()
	return consoletest.Serve(t, newConsole, dir, at, change...)
}

func startWork(t *testing.T) *consoletest.Work {
	t.Helper()
	return consoletest.StartWork(t, newConsole)
}

type failedAnswer struct {
	Total string
	List  list[struct{ Kind, Count, Error string }]
}

func TestFailedMessagesAreRetriedAndDropped(t *testing.T) {
	w := startWork(t)
	group := url.Values{"group": {"cards"}}
	var failed failedAnswer
	w.Ask("failed", group, &failed)
	if failed.Total != "3" || len(failed.List.Rows) != 2 || failed.List.Rows[0].Count != "2" || !strings.Contains(failed.List.Rows[0].Error, consoletest.Hostile) {
		t.Fatalf("%+v", failed)
	}

	declined := url.Values{"group": {"cards"}, "kind": {failed.List.Rows[0].Kind}}
	var letters struct{ List list[letterRow] }
	w.Ask("letters", declined, &letters)
	if len(letters.List.Rows) != 2 || letters.List.Rows[0].Key != "order" || letters.List.Rows[0].Consumer != "worker" {
		t.Fatalf("%+v", letters)
	}
	var done consoletest.ActAnswer
	w.Act("retry", declined, http.StatusOK, &done)
	if done != (consoletest.ActAnswer{Matched: "2", Done: "2"}) {
		t.Fatalf("retried: %+v", done)
	}
	w.Act("drop", url.Values{"group": {"cards"}, "id": {w.Failed[2].String()}}, http.StatusOK, &done)
	if done != (consoletest.ActAnswer{Matched: "1", Done: "1"}) {
		t.Fatalf("dropped: %+v", done)
	}

	groups := w.Rows("groups", nil)
	if len(groups) != 1 || groups[0]["ready"] != "3" || groups[0]["failed"] != "0" || groups[0]["held"] != "1" {
		t.Fatalf("%v", groups)
	}
}

func TestLeaseIsReleasedAndSessionFenced(t *testing.T) {
	w := startWork(t)
	leases := w.Rows("leases", url.Values{"group": {"cards"}})
	if len(leases) != 1 || leases[0]["id"] != w.Leased.ID.String() || leases[0]["consumer"] != "worker" {
		t.Fatalf("%+v", leases)
	}
	id, token, session := leases[0]["id"].(string), leases[0]["token"].(string), leases[0]["session"].(string)
	which := url.Values{"group": {"cards"}, "id": {id}, "token": {token}}
	var extended struct {
		Left float64 `json:"left_s"`
	}
	w.Act("extend", url.Values{"group": {"cards"}, "id": {id}, "token": {token}, "seconds": {"600"}}, http.StatusOK, &extended)
	if extended.Left < 600 {
		t.Errorf("the lease ends in %g s", extended.Left)
	}
	w.Act("release", which, http.StatusOK, nil)
	ctx, cancel := context.WithTimeout(t.Context(), consoletest.Patience)
	defer cancel()
	results, err := w.Holder.Ack(ctx, w.Leased)
	if err == nil && results[0].Err == nil {
		t.Error("the ack of a released lease counted")
	}
	w.Act("release", which, http.StatusConflict, nil)
	for x, err := range admin.Actions(ctx, w.Client, admin.ActionFilter{Max: 1}) {
		if err != nil || x.Name != "lease release" || x.Status != client.StatusNotLeased || x.ClientInfo != "console, browser at 127.0.0.1" {
			t.Errorf("who did it: %+v, %v", x, err)
		}
	}

	w.Act("fence", url.Values{"group": {"cards"}, "session": {session}}, http.StatusOK, nil)
	select {
	case <-w.Holder.Lost():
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
	w.Ask("message", url.Values{"id": {w.Failed[2].String()}}, &m)
	if m.Body != consoletest.Hostile || len(m.Groups) != 1 || m.Groups[0].State != "dead" || len(m.Groups[0].Attempts) != 1 || m.Groups[0].Attempts[0].Error != "no such account" {
		t.Errorf("%+v", m)
	}
}

func TestTopicsAndTheirMessages(t *testing.T) {
	w := startWork(t)
	w.AwaitDeadCopies()
	topics := w.Rows("topics", url.Values{"sort": {"stored"}, "down": {"1"}})
	if len(topics) != 2 || topics[0]["topic"] != "payments" || topics[0]["stored"] != "5" {
		t.Errorf("%v", topics)
	}
	stored := w.Rows("stored", url.Values{"topic": {"payments"}})
	if len(stored) != 5 || stored[0]["key"] != "order" {
		t.Errorf("%v", stored)
	}
	r, err := http.Get(w.URL + "/api/stored?topic=none")
	w.Read(r, err, http.StatusNotFound, nil)
}

func TestRequestsOfOtherSitesAreRefused(t *testing.T) {
	w := startWork(t)
	all := url.Values{"group": {"cards"}, "all": {"1"}}
	for name, header := range map[string]map[string]string{
		"a form of another site":   {"Origin": "http://elsewhere.example"},
		"a form without an origin": {},
		"a script":                 {"Origin": "http://elsewhere.example", "X-Leasemq-Console": "1"},
	} {
		r, err := w.Post("drop", all, header)
		t.Log(name)
		w.Read(r, err, http.StatusForbidden, nil)
	}
	var failed failedAnswer
	w.Ask("failed", url.Values{"group": {"cards"}}, &failed)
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
		{"release", url.Values{"group": {"cards"}, "id": {w.Leased.ID.String()}, "token": {"-1"}}, http.StatusBadRequest},
		{"fence", url.Values{"group": {"cards"}}, http.StatusBadRequest},
		{"pause", url.Values{"group": {"nobody"}}, http.StatusNotFound},
		{"reset", url.Values{"group": {"nobody"}, "to": {"latest"}}, http.StatusNotFound},
		{"reset", url.Values{"group": {"cards"}, "to": {"yesterday"}}, http.StatusBadRequest},
		{"reset", url.Values{"group": {"cards"}, "to": {"in 2h"}}, http.StatusBadRequest},
	} {
		var answer struct{ Error string }
		w.Act(x.path, x.q, x.code, &answer)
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
		r, err := http.Get(w.URL + "/" + strings.TrimSuffix(file.Name(), "index.html"))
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
	ctx, cancel := context.WithTimeout(t.Context(), consoletest.Patience)
	defer cancel()
	long := strings.Repeat(consoletest.Hostile, 2*maxShownBody/len(consoletest.Hostile))
	sent, err := w.Client.Producer(client.ProducerOptions{}).Send(ctx, &client.Message{Topic: "payments", Body: []byte(long)})
	if err != nil {
		t.Fatal(err)
	}
	var m struct {
		Body string
		Cut  bool
	}
	w.Ask("message", url.Values{"id": {sent.ID.String()}}, &m)
	if !m.Cut || len(m.Body) != maxShownBody || !strings.HasPrefix(long, m.Body) {
		t.Errorf("%d bytes are shown, cut: %v", len(m.Body), m.Cut)
	}
	r, err := http.Get(w.URL + "/api/body?id=" + sent.ID.String())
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
	if _, err := clienthook.Of(w.Client).Recall(ctx, "payments", w.Later); err != nil {
		t.Fatal(err)
	}
	r, err = http.Get(w.URL + "/api/body?id=" + w.Later.ID.String())
	w.Read(r, err, http.StatusNotFound, nil)
}
