package console

import (
	"context"
	"net/url"
	"testing"
	"testing/synctest"

	"github.com/leasemq/leasemq/client"
)

// TestAllLettersAreRetried: where dead letters are shown one by one, Retry all means each of them. One may have no
// text of an error.
func TestAllLettersAreRetried(t *testing.T) {
	w := startWork(t)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if err := w.holder.Reject(ctx, w.leased, ""); err != nil {
		t.Fatal(err)
	}
	b := openTab(t, w.url)
	b.open("failed?group=cards&kind=rejected")
	b.shows(w.leased.ID.String())
	if title := eval[string](b, `document.getElementById("title").textContent`); title != "rejected" {
		t.Errorf("the title is %q", title)
	}
	b.open("failed?group=cards&each=1")
	b.shows(w.failed[0].String())
	b.press("#buttons", "Retry all")
	b.shows("Retry 4 messages?")
	b.press("dialog", "Retry")
	b.shows("retried 4 messages of cards")
}

// TestNothingIsDoneInTime: a page that can do nothing says so, and one that has begun goes on.
func TestNothingIsDoneInTime(t *testing.T) {
	for done, fails := range map[uint64]bool{0: true, 3: false} {
		synctest.Test(t, func(t *testing.T) {
			act := deadJobs.selected(func(_ *client.Client, ctx context.Context, _ string, _ client.DeadQuery, _ client.DeadOptions) (client.DeadResult, error) {
				<-ctx.Done()
				return client.DeadResult{Matched: 10, Done: done}, ctx.Err()
			}).act
			if _, err := act(t.Context(), nil, url.Values{"group": {"g"}, "all": {"1"}}); (err != nil) != fails {
				t.Errorf("%d done: %v", done, err)
			}
		})
	}
}
