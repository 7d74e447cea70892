package browsertest

import (
	"errors"
	"net/http"
	"net/url"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

func TestDropAffectsOnlyTheJobsThatTheFilterShowed(t *testing.T) {
	w := startWork(t) // all three dead letters have the word in their payloads, and two in their errors
	filter := url.Values{"group": {"cards"}, "q": {"onerror"}}
	if rows := w.Rows("letters", filter); len(rows) != 2 {
		t.Fatalf("the filter selects %v", rows)
	}
	b := openTab(t, w.URL)
	b.show("failed?" + filter.Encode())
	b.press("#buttons", "Drop all")
	b.shows("Drop 2 messages?")
	w.Act("drop", filter, http.StatusOK, nil) // a script is faster, and runs twice
	w.Act("drop", filter, http.StatusOK, nil)
	b.press("dialog", "Drop")
	b.shows("dropped 0 messages")

	b.shows("no message matches")
	b.click("Search the payloads too")
	b.shows("The filter also searched the payloads")
	b.press("#buttons", "Drop all")
	b.shows("Drop 1 message?")
	b.press("dialog", "Drop")
	b.shows("dropped 1 message")
	if _, _, err := admin.ShowDead(t.Context(), w.Client, "cards", w.Failed[2]); !errors.Is(err, client.ErrNotDead) {
		t.Errorf("the job that the search found: %v", err)
	}
}
