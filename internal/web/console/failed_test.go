package console

import (
	"context"
	"net/url"
	"testing"
	"testing/synctest"

	"github.com/leasemq/leasemq/client"
)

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
