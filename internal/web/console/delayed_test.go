package console

import (
	"context"
	"net/http"
	"net/url"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

type delayedAnswer struct {
	Topic, Pending, Next, State string
	List                        list[struct{ ID, Name, Key string }]
}

// All messages of a topic are found, page by page, also if they are due in the same millisecond.
func TestDelayedMessagesArePaged(t *testing.T) {
	w := startWork(t)
	ctx, cancel := context.WithTimeout(t.Context(), consoletest.Patience)
	defer cancel()
	if err := w.Client.CreateTopicWith(ctx, "mails", client.TopicOptions{Queues: 1}); err != nil {
		t.Fatal(err)
	}
	const n = 2*pageRows + 50
	messages, at := make([]*client.Message, n), time.Now().Add(2*time.Hour)
	for i := range messages {
		messages[i] = &client.Message{Topic: "mails", Key: "job", DeliverAt: at}
	}
	messages[n-1].Key = "last"
	if _, err := w.Client.Producer(client.ProducerOptions{}).SendBatch(ctx, "mails", messages); err != nil {
		t.Fatal(err)
	}
	seen, q := map[string]bool{}, url.Values{"topic": {"mails"}}
	for _, want := range []int{pageRows, pageRows, 50} {
		var page delayedAnswer
		w.Ask("delayed", q, &page)
		if len(page.List.Rows) != want || page.Pending != "450" || (page.Next == "") != (want == 50) {
			t.Fatalf("%d rows of %s, next %q; want %d", len(page.List.Rows), page.Pending, page.Next, want)
		}
		for _, row := range page.List.Rows {
			seen[row.ID] = true
		}
		q.Set("behind", page.Next)
	}
	if len(seen) != n {
		t.Errorf("%d of %d messages were listed", len(seen), n)
	}
	for filter, want := range map[string]int{"key:last": 1, "due:>3h": 0, "due:<1h": 0, "due:>1h": pageRows, "last due:<3h": 1} {
		var page delayedAnswer
		w.Ask("delayed", url.Values{"topic": {"mails"}, "q": {filter}}, &page)
		if len(page.List.Rows) != want || (page.Next == "") != (want < pageRows) {
			t.Errorf("%s finds %d messages, not %d; next %q", filter, len(page.List.Rows), want, page.Next)
		}
	}
}

func TestDelayedMessageIsFoundMovedAndTakenBack(t *testing.T) {
	w := startWork(t)
	find := func(id string) (page delayedAnswer) {
		w.Ask("delayed", url.Values{"q": {"id:" + id}}, &page)
		return page
	}
	for _, id := range []string{w.Later.String(), w.Later.ID.String()} {
		if page := find(id); page.Topic != "payments" || len(page.List.Rows) != 1 || page.List.Rows[0].Name != w.Later.String() {
			t.Fatalf("%s: %+v", id, page)
		}
	}
	var moved struct{ Due time.Time }
	w.Act("reschedule", url.Values{"topic": {"payments"}, "name": {w.Later.String()}, "when": {"2h"}}, http.StatusOK, &moved)
	if in := time.Until(moved.Due); in > 2*time.Hour+time.Second || in < 2*time.Hour-consoletest.Patience {
		t.Errorf("due in %v", in)
	}
	w.Act("reschedule", url.Values{"topic": {"payments"}, "name": {w.Later.String()}, "when": {"2h"}}, http.StatusConflict, nil) // the old name
	name := find(w.Later.ID.String()).List.Rows[0].Name
	w.Act("reschedule", url.Values{"topic": {"payments"}, "name": {name}, "when": {"soon"}}, http.StatusBadRequest, nil)
	w.Act("recall", url.Values{"topic": {"payments"}, "name": {name}}, http.StatusOK, nil)
	if page := find(w.Later.ID.String()); page.State != string(client.MessageTakenBack) || len(page.List.Rows) != 0 {
		t.Errorf("%+v", page)
	}
	w.Act("recall", url.Values{"topic": {"payments"}, "name": {name}}, http.StatusConflict, nil)
}
