package browsertest

import (
	"context"
	"testing"

	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// TestAllLettersAreRetried: where dead letters are shown one by one, Retry all means each of them. One may have no
// text of an error.
func TestAllLettersAreRetried(t *testing.T) {
	w := startWork(t)
	ctx, cancel := context.WithTimeout(t.Context(), consoletest.Patience)
	defer cancel()
	if err := w.Holder.Reject(ctx, w.Leased, ""); err != nil {
		t.Fatal(err)
	}
	b := openTab(t, w.URL)
	b.open("failed?group=cards&kind=rejected")
	b.shows(w.Leased.ID.String())
	if title := eval[string](b, `document.getElementById("title").textContent`); title != "rejected" {
		t.Errorf("the title is %q", title)
	}
	b.open("failed?group=cards&each=1")
	b.shows(w.Failed[0].String())
	b.press("#buttons", "Retry all")
	b.shows("Retry 4 messages?")
	b.press("dialog", "Retry")
	b.shows("retried 4 messages of cards")
}
