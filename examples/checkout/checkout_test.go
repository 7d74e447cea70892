package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task/tasktest"
)

func TestCheckoutShipsOrReleasesTheStock(t *testing.T) {
	for _, c := range []struct {
		name            string
		order           order
		approve         bool
		requests, error string
	}{
		{"small", order{"book", 900, "4242"}, false, "book courier; charge 900 cents; reserve stock; ship", "<nil>"},
		{"approved", order{"piano", 500000, "4242"}, true, "book courier; charge 500000 cents; reserve stock; ship", "<nil>"},
		{"never approved", order{"piano", 500000, "4242"}, false, "book courier; cancel courier; release stock; reserve stock", `"approved" has timed out`},
		{"declined", order{"book", 900, "0000"}, false, "book courier; cancel courier; release stock; reserve stock", "the card was declined"},
		{"sold out", order{"unicorn", 900, "4242"}, false, "book courier; cancel courier", "sold out"},
	} {
		t.Run(c.name, func(t *testing.T) {
			var mu sync.Mutex
			var requests []string
			q := tasktest.New(t, shop{func(_ context.Context, _, request string) error {
				if request == "reserve stock: unicorn" {
					return client.ErrReject("sold out")
				}
				mu.Lock()
				defer mu.Unlock()
				requests = append(requests, strings.TrimSuffix(request, ": "+c.order.Item))
				return nil
			}}.mux())
			job, err := checkoutTask.Send(t.Context(), q, c.order)
			if err != nil {
				t.Fatal(err)
			}
			if q.Drain(); c.approve {
				if err := job.Signal(t.Context(), "approved", approval{By: "ann"}); err != nil {
					t.Fatal(err)
				}
			}
			_, err = job.Wait(t.Context())
			slices.Sort(requests)
			if got := strings.Join(requests, "; "); got != c.requests || !strings.Contains(fmt.Sprint(err), c.error) {
				t.Errorf("got %q and the error %v, want %q and %s", got, err, c.requests, c.error)
			}
		})
	}
}
