package browsertest

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// These tests check that every job that a count includes is on the list that the count links to.

// follow follows the first link that a selector matches, and waits for its page.
func (b *tab) follow(selector string) {
	b.t.Helper()
	b.show(eval[string](b, fmt.Sprintf(`document.querySelector(%q)?.getAttribute("href").slice(2) ?? "no link"`, selector)))
}

// wantJobs checks that the page lists exactly the given jobs.
func (b *tab) wantJobs(jobs ...client.MessageID) {
	b.t.Helper()
	var want []string
	for _, id := range jobs {
		want = append(want, id.String())
	}
	got := eval[[]string](b, `[...document.querySelectorAll("tr[data-id]")].map((row) => row.dataset.id)`)
	if slices.Sort(got); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		b.t.Errorf("%s lists %q, want %q", eval[string](b, "location.hash"), got, want)
	}
}

func TestReadyListsJobsThatAreReadyAgain(t *testing.T) {
	w, ctx := startWork(t), t.Context()
	batch, err := w.Holder.Pop(ctx, client.PopOptions{Topic: "payments", Max: 1, Invisible: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	_, shortenErr := w.Holder.ChangeInvisible(ctx, []client.Change{{Delivery: batch.Deliveries[0], Invisible: time.Millisecond}})
	other, sendErr := w.Client.Producer(client.ProducerOptions{Create: true}).Send(ctx, &client.Message{Topic: "refunds"})
	_, subscribeErr := w.Client.Subscribe(ctx, "cards", "refunds", client.SubscribeOptions{})
	if err := errors.Join(shortenErr, sendErr, subscribeErr, admin.PauseGroup(ctx, w.Client, "cards", 0)); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Client.RetryDead(ctx, "cards", client.DeadQuery{}, client.DeadOptions{Everything: true}); err != nil {
		t.Fatal(err)
	}
	b := openTab(t, w.URL)
	b.show("leases?group=cards&q=id:" + w.Leased.ID.String())
	b.press("td", "Release")
	b.press("dialog", "Release")
	b.shows("is ready again")
	testwait.Until(t, "the short lease has expired", func() bool { return w.Rows("groups", nil)[0]["ready"] == "6" })

	b.show("")
	b.follow("td[data-title=ready] a")
	b.wantJobs(append(w.Sent, other.ID)...) // three retried, one released, one expired, and a new one of another topic
	b.show("ready?group=cards&q=key:order&sort=offset")
	b.wantJobs(w.Sent...)
	b.show("retrying?group=cards")
	if menu := eval[string](b, `document.querySelector("#choice select").textContent`); menu != "cards (0)" {
		t.Errorf("Retrying offers %q, although no job is in its back-off", menu)
	}
}

func TestJobsThatWaitForAKeyAreListed(t *testing.T) {
	w := startWork(t)
	var messages []*client.Message
	for _, key := range []string{"held", "freed", "held", "freed", "freed"} {
		messages = append(messages, &client.Message{OrderKey: key, Tag: "deduct"})
	}
	session, jobs := takeJobs(w, "stock", ordered, messages)
	_, ackErr := session.Ack(t.Context(), jobs[1])
	stored, err := w.Client.Peek(t.Context(), "stock", 0, 2, 3)
	if err := errors.Join(ackErr, err); err != nil {
		t.Fatal(err)
	}
	behindHeld, next, behindNext := stored.Messages[0].ID, stored.Messages[1].ID, stored.Messages[2].ID
	b := openTab(t, w.URL)
	b.show("group?group=stock")
	b.follow("td[data-title=ready] a")
	b.wantJobs(next)
	b.show("tasks?group=stock")
	b.follow("td[data-title=blocked] a")
	b.wantJobs(behindHeld, behindNext)
	b.show("blocked?group=stock&q=key:held")
	b.follow("td[data-title=blocked] a")
	b.wantJobs(behindHeld)
}

func TestGroupWithoutATopicHasEmptyLists(t *testing.T) {
	w := startWork(t)
	w.Act("create-group", url.Values{"name": {"fresh"}}, http.StatusOK, nil)
	b := openTab(t, w.URL)
	b.open("ready?group=fresh")
	b.shows("fresh has read no topic yet")
	b.open("blocked?group=fresh&each=1")
	b.shows("no job is blocked")
}

func TestBlockedJobsOfAKeyWithOddTextAreListed(t *testing.T) {
	w := startWork(t)
	const key = ` a&b=c#d+%20 "ü"`
	takeJobs(w, "stock", ordered, []*client.Message{{OrderKey: key}, {OrderKey: key}})
	stored, err := w.Client.Peek(t.Context(), "stock", 0, 1, 1)
	if err != nil {
		t.Fatal(err)
	}
	b := openTab(t, w.URL)
	b.show("blocked?group=stock")
	b.follow("td[data-title=blocked] a")
	b.wantJobs(stored.Messages[0].ID)
}
