package console

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/jobsearch"
	"github.com/leasemq/leasemq/protocol"
)

// sendUsers sends messages with the keys user0, user1 and so on to a new topic with two queues.
func (w *work) sendUsers(topic string, n int) []client.SendResult {
	w.t.Helper()
	batch := make([]*client.Message, n)
	for i := range batch {
		batch[i] = &client.Message{Key: fmt.Sprint("user", i), UniqueKey: fmt.Sprint("signup-", i), Body: []byte("x")}
	}
	created := w.client.CreateTopic(w.t.Context(), topic, 2)
	sent, err := w.client.Producer(client.ProducerOptions{}).SendBatch(w.t.Context(), topic, batch)
	if err := errors.Join(created, err); err != nil {
		w.t.Fatal(err)
	}
	return sent
}

// search returns the sorted IDs that a search finds, and the sentences that say what it has left out.
func (w *work) search(q url.Values) (ids, gaps []string) {
	w.t.Helper()
	var a struct {
		Rows []matchRow
		Gaps []string
	}
	w.ask("search", q, &a)
	for _, row := range a.Rows {
		ids = append(ids, row.ID)
	}
	slices.Sort(ids)
	return ids, a.Gaps
}

func TestSearchFindsAnyJob(t *testing.T) {
	w := startWork(t)
	users, admins := w.sendUsers("users", 3*protocol.MaxPeekMessages), w.sendUsers("admins", 20)
	for _, x := range []struct {
		text, topic string
		want        []client.MessageID
	}{
		{"user17", "", []client.MessageID{users[17].ID, admins[17].ID}},
		{" key:user17 ", "users", []client.MessageID{users[17].ID}},
		{"signup-500", "", []client.MessageID{users[500].ID}},
		{users[3].ID.String(), "", []client.MessageID{users[3].ID}},
		{"later", "", []client.MessageID{w.later.ID}},
		{w.later.String(), "", []client.MessageID{w.later.ID}},
		{"user", "", nil},
		{"00000001-0000000000000008", "", nil},
	} {
		var want []string
		for _, id := range x.want {
			want = append(want, id.String())
		}
		slices.Sort(want)
		if got, gaps := w.search(url.Values{"text": {x.text}, "topic": {x.topic}}); !slices.Equal(got, want) || len(gaps) > 0 {
			t.Errorf("%q finds %v with the gaps %q, want %v", x.text, got, gaps, want)
		}
	}
	rows := w.rows("stored", url.Values{"topic": {"users"}, "q": {"key:user17"}})
	if len(rows) != 1 || rows[0]["id"] != users[17].ID.String() {
		t.Errorf("the filter of the topic's page finds %v", rows)
	}
	for query, code := range map[string]int{
		"text=+":                           http.StatusBadRequest,
		"text=" + strings.Repeat("x", 256): http.StatusBadRequest,
		"text=user17&topic=missing":        http.StatusNotFound,
	} {
		r, err := http.Get(w.url + "/api/search?" + query)
		w.read(r, err, code, nil)
	}
}

func TestSearchCoversOnlyTopicsThatTheUserMayLookAt(t *testing.T) {
	w := startWork(t)
	hidden := w.sendUsers("users", 1)[0].ID
	w.addUsers()
	look, err := client.ParseRight("look topic:payments")
	send, err2 := client.ParseRight("send topic:users")
	if err := errors.Join(err, err2, w.client.AddUser(t.Context(), "clerk", "cl3rk", look, send)); err != nil {
		t.Fatal(err)
	}
	clerk := w.visitor()
	clerk.logIn("clerk", "cl3rk", http.StatusOK)
	for text, want := range map[string]int{"order": len(w.sent), "user0": 0, "signup-0": 0, hidden.String(): 0} {
		var a struct{ Rows []matchRow }
		r, err := clerk.Get(w.url + "/api/search?text=" + text)
		if w.read(r, err, http.StatusOK, &a); len(a.Rows) != want {
			t.Errorf("%s finds %+v, want %d messages", text, a.Rows, want)
		}
	}
}

func TestIncompleteSearchSaysSo(t *testing.T) {
	w := startWork(t)
	batch := make([]*client.Message, maxMatches+1)
	for i := range batch {
		batch[i] = &client.Message{Key: "common", Body: []byte("x")}
	}
	if _, err := w.client.Producer(client.ProducerOptions{Create: true}).SendBatch(t.Context(), "many", batch); err != nil {
		t.Fatal(err)
	}
	if ids, gaps := w.search(url.Values{"text": {"common"}}); len(ids) != maxMatches || len(gaps) != 1 {
		t.Errorf("%d matches, with the gaps %q", len(ids), gaps)
	}

	// The time is up after the first page of each queue.
	users := w.sendUsers("users", 4*protocol.MaxPeekMessages)
	requests := 0
	r, err := jobsearch.Search(t.Context(), w.client, jobsearch.Query{
		Topic: "users", Keys: []string{"user0", "user1023"}, Max: maxMatches,
		Expired: func() bool { requests++; return requests > 4 },
	})
	if err != nil || len(r.Matches) != 1 || r.Matches[0].ID.ID != users[1023].ID {
		t.Fatalf("the search must find only the newest message, but returns %+v, %v", r, err)
	}
	want := fmt.Sprintf("It stopped after 5s, and read %d of 1024 messages, the newest first.", r.Read)
	if c := coverageOf(r, 5*time.Second); r.Read == 0 || !c.Expired || !slices.Equal(c.Gaps, []string{want}) {
		t.Errorf("the coverage is %+v", c)
	}
}

// failAt rejects a message with an error from a line of app.py.
func (w *work) failAt(d *client.Delivery, text string, line int) {
	w.t.Helper()
	_, err := w.holder.ChangeInvisible(w.t.Context(), []client.Change{{
		Delivery: d, Cause: client.CauseReject, Reason: text, File: "app.py", Line: line, Traceback: "Traceback:\n" + hostile,
	}})
	if err != nil {
		w.t.Fatal(err)
	}
}

func TestRowOfAnErrorCoversOneLine(t *testing.T) {
	w := startWork(t)
	batch, err := w.holder.Pop(t.Context(), client.PopOptions{Topic: "payments", Max: 1, Await: patience})
	if err != nil {
		t.Fatal(err)
	}
	w.failAt(w.leased, "KeyError: 'email'", 12)
	w.failAt(batch.Deliveries[0], "KeyError: 'amount'", 15)
	rows := w.rows("failed", url.Values{"group": {"cards"}, "q": {"KeyError"}, "sort": {"error"}})
	if len(rows) != 2 || rows[0]["error"] != "KeyError: 'amount' [at app.py:15]" {
		t.Fatalf("the rows are %v", rows)
	}
	var dropped actAnswer
	w.act("drop", url.Values{"group": {"cards"}, "kind": {rows[1]["kind"].(string)}}, http.StatusOK, &dropped)
	var page struct{ Groups []jobRow }
	w.ask("message", url.Values{"id": {w.leased.ID.String()}}, &page)
	job := page.Groups[0]
	if dropped.Done != "1" || job.Ending != "dropped" || *job.Failures != 1 || job.Traceback != "Traceback:\n"+hostile {
		t.Errorf("%s jobs were dropped, and the first is %+v", dropped.Done, job)
	}
}

func TestSearchInTheBrowser(t *testing.T) {
	w := startWork(t)
	users := w.sendUsers("users", 100)
	w.failAt(w.leased, "KeyError: 'email'", 12)
	b := openTab(t, w.url)
	search := func(text string) {
		b.do(`document.getElementById("search").select()`)
		b.keys(text + "\r")
	}
	search("user17")
	b.shows("Search for user17")
	b.shows(users[17].ID.String())

	search("'user18'")
	b.shows(users[18].ID.String())
	search(`"no such text"`)
	b.shows("try its words without the quotes")

	search(`"` + w.leased.ID.String() + `"`)
	b.shows("KeyError: 'email' [at app.py:12]")
	b.shows("Traceback:\n" + hostile)
	if page := eval[string](b, "document.documentElement.outerHTML"); strings.Contains(page, "<img") {
		t.Errorf("a traceback became markup: %s", page)
	}
}
