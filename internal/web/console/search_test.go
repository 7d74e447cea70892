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
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/jobsearch"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
	"github.com/leasemq/leasemq/protocol"
)

// searchFor returns the sorted IDs that a search finds, and the sentences that say what it has left out.
func searchFor(w *consoletest.Work, q url.Values) (ids, gaps []string) {
	w.T.Helper()
	var a struct {
		Rows []matchRow
		Gaps []string
	}
	w.Ask("search", q, &a)
	for _, row := range a.Rows {
		ids = append(ids, row.ID)
	}
	slices.Sort(ids)
	return ids, a.Gaps
}

func TestSearchFindsAnyJob(t *testing.T) {
	w := startWork(t)
	users, admins := w.SendUsers("users", 3*protocol.MaxPeekMessages), w.SendUsers("admins", 20)
	for _, x := range []struct {
		text, topic string
		want        []client.MessageID
	}{
		{"user17", "", []client.MessageID{users[17].ID, admins[17].ID}},
		{" key:user17 ", "users", []client.MessageID{users[17].ID}},
		{"signup-500", "", []client.MessageID{users[500].ID}},
		{users[3].ID.String(), "", []client.MessageID{users[3].ID}},
		{"later", "", []client.MessageID{w.Later.ID}},
		{w.Later.String(), "", []client.MessageID{w.Later.ID}},
		{"user", "", nil},
		{"00000001-0000000000000008", "", nil},
	} {
		var want []string
		for _, id := range x.want {
			want = append(want, id.String())
		}
		slices.Sort(want)
		if got, gaps := searchFor(w, url.Values{"text": {x.text}, "topic": {x.topic}}); !slices.Equal(got, want) || len(gaps) > 0 {
			t.Errorf("%q finds %v with the gaps %q, want %v", x.text, got, gaps, want)
		}
	}
	rows := w.Rows("stored", url.Values{"topic": {"users"}, "q": {"key:user17"}})
	if len(rows) != 1 || rows[0]["id"] != users[17].ID.String() {
		t.Errorf("the filter of the topic's page finds %v", rows)
	}
	for query, code := range map[string]int{
		"text=+":                           http.StatusBadRequest,
		"text=" + strings.Repeat("x", 256): http.StatusBadRequest,
		"text=user17&topic=missing":        http.StatusNotFound,
	} {
		r, err := http.Get(w.URL + "/api/search?" + query)
		w.Read(r, err, code, nil)
	}
}

func TestSearchCoversOnlyTopicsThatTheUserMayLookAt(t *testing.T) {
	w := startWork(t)
	hidden := w.SendUsers("users", 1)[0].ID
	w.AddUsers()
	look, err := admin.ParseRight("look topic:payments")
	send, err2 := admin.ParseRight("send topic:users")
	if err := errors.Join(err, err2, admin.AddUser(t.Context(), w.Client, "clerk", "cl3rk", nil, look, send)); err != nil {
		t.Fatal(err)
	}
	clerk := newVisitor(w)
	clerk.logIn("clerk", "cl3rk", http.StatusOK)
	for text, want := range map[string]int{"order": len(w.Sent), "user0": 0, "signup-0": 0, hidden.String(): 0} {
		var a struct{ Rows []matchRow }
		r, err := clerk.Get(w.URL + "/api/search?text=" + text)
		if w.Read(r, err, http.StatusOK, &a); len(a.Rows) != want {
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
	if _, err := w.Client.Producer(client.ProducerOptions{Create: true}).SendBatch(t.Context(), "many", batch); err != nil {
		t.Fatal(err)
	}
	if ids, gaps := searchFor(w, url.Values{"text": {"common"}}); len(ids) != maxMatches || len(gaps) != 1 {
		t.Errorf("%d matches, with the gaps %q", len(ids), gaps)
	}

	// The time is up after the first page of each queue.
	users := w.SendUsers("users", 4*protocol.MaxPeekMessages)
	requests := 0
	r, err := jobsearch.Search(t.Context(), w.Client, jobsearch.Query{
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

func TestRowOfAnErrorCoversOneLine(t *testing.T) {
	w := startWork(t)
	batch, err := w.Holder.Pop(t.Context(), client.PopOptions{Topic: "payments", Max: 1, Await: consoletest.Patience})
	if err != nil {
		t.Fatal(err)
	}
	w.FailAt(w.Leased, "KeyError: 'email'", 12)
	w.FailAt(batch.Deliveries[0], "KeyError: 'amount'", 15)
	rows := w.Rows("failed", url.Values{"group": {"cards"}, "q": {"KeyError"}, "sort": {"error"}})
	if len(rows) != 2 || rows[0]["error"] != "KeyError: 'amount' [at app.py:15]" {
		t.Fatalf("the rows are %v", rows)
	}
	var dropped consoletest.ActAnswer
	w.Act("drop", url.Values{"group": {"cards"}, "kind": {rows[1]["kind"].(string)}}, http.StatusOK, &dropped)
	var page struct{ Groups []jobRow }
	w.Ask("message", url.Values{"id": {w.Leased.ID.String()}}, &page)
	job := page.Groups[0]
	if dropped.Done != "1" || job.Ending != "dropped" || *job.Failures != 1 || job.Traceback != "Traceback:\n"+consoletest.Hostile {
		t.Errorf("%s jobs were dropped, and the first is %+v", dropped.Done, job)
	}
}
