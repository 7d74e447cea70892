package console

import (
	"errors"
	"net/http"
	"net/url"
	"testing"

	"github.com/leasemq/leasemq/client"
)

func TestFiltersUnderstandTheTermsOfTheSearch(t *testing.T) {
	w := startWork(t)
	order17 := w.runShop().String()
	for _, x := range []struct {
		page, filter string
		want         int
	}{
		{"letters", "order_id:17", 1}, {"failed", "order_id=17", 1}, {"letters", "order_id:1", 0}, {"letters", order17, 1},
		{"letters", "task:charge", 2}, {"letters", "key:order-17", 1}, {"letters", `refus order_id:"17" died:<1h`, 1},
		{"letters", "order_id:17 died:>1h", 0}, {"letters", "order_id:17 error:other", 0}, {"letters", "order_id:17 task:refund", 0},
		{"leases", "order_id:20 leased:<1h", 1}, {"leases", "order_id:20 leased:>1h", 0}, {"leases", "order_id:17", 0},
		{"delayed", "order_id:23", 1}, {"delayed", "order_id:23 due:>2h", 0}, {"delayed", "order_id:17", 0},
		{"stored", "order_id:19", 1},
	} {
		if rows := w.rows(x.page, url.Values{"group": {"tasks"}, "topic": {"tasks"}, "q": {x.filter}}); len(rows) != x.want {
			t.Errorf("%s: the filter %q selects %v, want %d rows", x.page, x.filter, rows, x.want)
		}
	}
	var dropped actAnswer
	if w.act("drop", url.Values{"group": {"tasks"}, "q": {"order_id:170"}}, http.StatusOK, &dropped); dropped.Done != "0" {
		t.Errorf("%+v, although the request does not ask for a search", dropped)
	}
	if w.act("drop", url.Values{"group": {"tasks"}, "q": {"order_id:170"}, "by": {"search"}}, http.StatusOK, &dropped); dropped.Done != "1" {
		t.Errorf("%+v, want one dropped job", dropped)
	}
	w.failTasks("busy", []string{"shop.mail", "shop.charge"}, false)
	if w.act("retry-cancel", url.Values{"group": {"busy"}, "q": {"task:mail"}, "by": {"search"}}, http.StatusOK, &dropped); dropped.Done != "1" {
		t.Errorf("%+v, want one cancelled job", dropped)
	}
}

func TestDropAffectsOnlyTheJobsThatTheFilterShowed(t *testing.T) {
	w := startWork(t) // all three dead letters have the word in their payloads, and two in their errors
	filter := url.Values{"group": {"cards"}, "q": {"onerror"}}
	if rows := w.rows("letters", filter); len(rows) != 2 {
		t.Fatalf("the filter selects %v", rows)
	}
	b := openTab(t, w.url)
	b.show("failed?" + filter.Encode())
	b.press("#buttons", "Drop all")
	b.shows("Drop 2 messages?")
	w.act("drop", filter, http.StatusOK, nil) // a script is faster, and runs twice
	w.act("drop", filter, http.StatusOK, nil)
	b.press("dialog", "Drop")
	b.shows("dropped 0 messages")

	b.shows("no message matches")
	b.click("Search the payloads too")
	b.shows("The filter also searched the payloads")
	b.press("#buttons", "Drop all")
	b.shows("Drop 1 message?")
	b.press("dialog", "Drop")
	b.shows("dropped 1 message")
	if _, _, err := w.client.ShowDead(t.Context(), "cards", w.failed[2]); !errors.Is(err, client.ErrNotDead) {
		t.Errorf("the job that the search found: %v", err)
	}
}
