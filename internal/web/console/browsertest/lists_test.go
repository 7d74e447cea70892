package browsertest

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// numLong is more than the 200 rows of a page.
const numLong = 230

// takeJobs sends messages to a new topic, and leases as many as it can in a new group of the same name.
func takeJobs(
	w *consoletest.Work, name string, rules client.GroupOptions, messages []*client.Message,
) (*client.Session, []*client.Delivery) {
	w.T.Helper()
	ctx := w.T.Context()
	err := errors.Join(w.Client.CreateTopicWith(ctx, name, client.TopicOptions{Queues: 1}), w.Client.CreateGroupWith(ctx, name, rules))
	_, sendErr := w.Client.Producer(client.ProducerOptions{}).SendBatch(ctx, name, messages)
	session, registerErr := w.Client.Register(ctx, name, client.RegisterOptions{})
	if err := errors.Join(err, sendErr, registerErr); err != nil {
		w.T.Fatal(err)
	}
	batch, err := session.Pop(ctx, client.PopOptions{Topic: name, Max: 256, Await: consoletest.Patience, Invisible: time.Hour})
	if err != nil {
		w.T.Fatal(err)
	}
	return session, batch.Deliveries
}

func numberedJobs(n int) (messages []*client.Message) {
	for i := range n {
		key := fmt.Sprint("job-", i)
		messages = append(messages, &client.Message{Key: key, OrderKey: key, Body: fmt.Appendf(nil, `{"n": %d}`, i)})
	}
	return messages
}

func (b *tab) wantFirst(title, want string) {
	b.t.Helper()
	if got := b.column(title); len(got) == 0 || got[0] != want {
		b.t.Errorf("%s: the column %s begins with %q, want %s", eval[string](b, "location.hash"), title, got[:min(len(got), 3)], want)
	}
}

func TestNewestDeadLetterOfALongListComesFirst(t *testing.T) {
	w := startWork(t)
	session, jobs := takeJobs(w, "long", client.GroupOptions{}, numberedJobs(numLong))
	b := openTab(t, w.URL)
	last := jobs[numLong-1]
	for _, d := range jobs {
		if d == last {
			b.show("failed?group=long") // takes more than the millisecond that tells the deaths apart
		}
		if err := session.Reject(t.Context(), d, "no"); err != nil {
			t.Fatal(err)
		}
	}
	for _, order := range []string{"", "&sort=died&down=1", "&sort=key&down=1"} {
		b.show("failed?group=long&each=1" + order)
		b.wantFirst("key", "job-229")
	}
	b.shows("The list shows 200 of 230.")
}

func TestFilterAndOrderCoverTheWholeList(t *testing.T) {
	w := startWork(t)
	takeJobs(w, "long", client.GroupOptions{}, numberedJobs(numLong))
	if _, err := w.Client.Subscribe(t.Context(), "cards", "long", client.SubscribeOptions{}); err != nil {
		t.Fatal(err)
	}
	b := openTab(t, w.URL)
	for page, cut := range map[string]string{
		"leases?group=long": "200 of 230", "ready?group=cards&topic=long": "200 of 230", "topics?topic=long": "10 of more than 10",
	} {
		for query, want := range map[string]string{"&sort=key&down=1": "job-229", "&q=job-215": "job-215", "&q=n:115": "job-115"} {
			b.show(page + query)
			b.wantFirst("key", want)
		}
		b.show(page)
		if text := eval[string](b, "content.innerText"); !strings.Contains(text, "The list shows "+cut) {
			t.Errorf("%s does not say that it shows %s", page, cut)
		}
	}
}

func TestListThatWasNotReadWholeSaysSo(t *testing.T) {
	partial := listOf()
	partial["partial"] = true
	_, b := openBetween(t, startWork(t), map[string]any{"topics": object{"list": partial}})
	b.show("topics?q=x")
	if text := eval[string](b, "content.innerText"); !strings.Contains(text, "only a part") || strings.Contains(text, "no topic") {
		t.Errorf("the page says: %s", text)
	}
}

var ordered = client.GroupOptions{Ordered: true, BackOff: client.BackOffFixed, BackOffMin: 2 * time.Hour}

func TestBlockedNamesTheJobThatBlocksAKey(t *testing.T) {
	w := startWork(t)
	session, jobs := takeJobs(w, "stock", ordered, slices.Repeat([]*client.Message{{OrderKey: "sku-7", Tag: "deduct"}}, 3))
	if err := session.Fail(t.Context(), jobs[0], "out of stock "+consoletest.Hostile); err != nil {
		t.Fatal(err)
	}
	b := openTab(t, w.URL)
	b.show("blocked")
	blocker := jobs[0].ID.String()
	b.wantFirst("blocked by", blocker+"\ndeduct")
	b.wantFirst("state", "retrying\n1 attempt, the next in 2.0 h")
	b.wantFirst("last error", "out of stock "+consoletest.Hostile)
	if current := eval[string](b, `document.querySelector("nav [aria-current]")?.textContent ?? ""`); current != "Blocked" {
		t.Fatalf("the navigation marks %q", current)
	}

	stored, err := w.Client.Peek(t.Context(), "stock", 0, 2, 1)
	if err != nil {
		t.Fatal(err)
	}
	b.show("message?id=" + stored.Messages[0].ID.String())
	b.shows("The order key sku-7 is blocked by the job " + blocker + " of the task deduct, which is retrying.")
	b.shows("Its last error: out of stock")
	b.do(`document.querySelector("section p a[href*=message]").click()`)
	b.shows("stock: retrying")
}

func TestBlockedFindsEveryKey(t *testing.T) {
	w := startWork(t)
	messages := slices.Concat(numberedJobs(numLong), numberedJobs(numLong), numberedJobs(numLong-1))
	takeJobs(w, "stock", ordered, messages)
	b := openTab(t, w.URL)
	for _, query := range []string{"q=job-229", "q=key:job-229", "q=B-229", "q=blocked:1", "sort=blocked"} {
		b.show("blocked?group=stock&" + query)
		b.wantFirst("order key", "job-229")
	}
	b.show("blocked?group=stock")
	if text := eval[string](b, "content.innerText"); !strings.Contains(text, "The list shows 200 of 230.") {
		t.Errorf("the page ends with: %s", text[max(len(text)-100, 0):])
	}
}

func TestUnreadTopicNamesItsRemedy(t *testing.T) {
	w := startWork(t)
	send(w, client.Message{Topic: "forgotten"})
	b := openTab(t, w.URL)
	b.shows("Unread topics")
	if text := eval[string](b, "document.body.innerText"); !strings.Contains(text, "leasemq topic update forgotten --max-age") {
		t.Errorf("the finding names no remedy: %s", text)
	}
	if err := w.Client.UpdateTopicWith(t.Context(), "forgotten", client.TopicOptions{MaxAge: time.Hour}); err != nil {
		t.Fatal(err)
	}
	b.refresh()
	if strings.Contains(eval[string](b, "document.body.innerText"), "Unread topics") {
		t.Error("the finding stays although the topic has a maximum age")
	}
}

func TestTaskWhoseJobsAreAllLeasedIsListedAfterARestart(t *testing.T) {
	w := startWork(t)
	takeJobs(w, "videos", client.GroupOptions{}, []*client.Message{{Tag: "render"}, {Tag: "render"}})
	w.Stop()
	w.Served = serve(t, w.Dir, strings.TrimPrefix(w.URL, "http://"))
	b := openTab(t, w.URL)
	b.show("tasks")
	b.wantFirst("task", "render")
	b.wantFirst("leased", "2")
}
