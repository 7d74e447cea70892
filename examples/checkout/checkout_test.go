package main

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client/task/tasktest"
)

func TestCheckoutShipsOrReleasesTheStock(t *testing.T) {
	for _, c := range []struct {
		name            string
		order           order
		approve         bool
		requests, error string
	}{
		{"small", order{"book", 900, "4242"}, false, "reserve book; charge 900 cents; ship book", "<nil>"},
		{"approved", order{"piano", 500000, "4242"}, true, "reserve piano; charge 500000 cents; ship piano", "<nil>"},
		{"never approved", order{"piano", 500000, "4242"}, false, "reserve piano; release piano", `"approved" has timed out`},
		{"declined", order{"book", 900, "0000"}, false, "reserve book; release book", "the card was declined"},
	} {
		t.Run(c.name, func(t *testing.T) {
			var requests []string
			q := tasktest.New(t, shop{func(_ context.Context, _, request string) error {
				requests = append(requests, request)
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
			if got := strings.Join(requests, "; "); got != c.requests || !strings.Contains(fmt.Sprint(err), c.error) {
				t.Errorf("got %q and the error %v, want %q and %s", got, err, c.requests, c.error)
			}
		})
	}
}
