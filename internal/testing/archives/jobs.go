package archives

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

// WantJobsToContinue fails unless the users, unique keys, leases, retries and dead letters of an archive named
// versionN-jobs can still be used. It does nothing for other archives. Call it after WantWhole.
func (a Archive) WantJobsToContinue(t *testing.T, dialer func(context.Context, string) (net.Conn, error)) {
	if !strings.Contains(a.Name, "-jobs.") {
		return
	}
	ctx, root := t.Context(), a.Dial(t, dialer)
	for _, prefix := range []string{"old-", "new-"} { // in the snapshot, and in the log after it
		name := prefix + "jobs"
		shop, err := client.Dial(ctx, "archive", client.Options{
			Dialer: dialer, Login: client.LoginAs(prefix+"shop", Password), Logger: slog.New(slog.DiscardHandler),
		})
		must(t, err)
		defer shop.Close()
		if r, err := shop.Producer(client.ProducerOptions{}).Send(ctx, &client.Message{Topic: name, UniqueKey: "key"}); err != nil || !r.Duplicate {
			t.Errorf("a send of the unique key to %s gives %+v, %v, want a duplicate", name, r, err)
		}
		if err := admin.PurgeTopic(ctx, shop, name); !errors.Is(err, client.ErrNotAllowed) {
			t.Errorf("a purge of %s by a user who may only send gives %v", name, err)
		}

		for x, err := range admin.Leases(ctx, root, name, admin.LeaseQuery{}) {
			must(t, err)
			_, err = admin.ReleaseLease(ctx, root, name, x.ID, x.Token)
			must(t, err)
		}
		_, err = root.RetryNow(ctx, name, client.RetryQuery{}, client.BulkOptions{})
		must(t, err)
		_, err = root.RetryDead(ctx, name, client.DeadQuery{}, client.DeadOptions{})
		must(t, err)
		s, err := root.Register(ctx, name, client.RegisterOptions{})
		must(t, err)
		batch, err := s.Pop(ctx, client.PopOptions{Topic: name, Max: 100})
		must(t, err)
		var bodies []string
		for _, x := range batch.Deliveries {
			body, err := x.Body()
			must(t, err)
			bodies = append(bodies, string(body))
		}
		slices.Sort(bodies)
		if want := []string{"dead", "leased", "retrying"}; !slices.Equal(bodies, want) {
			t.Errorf("after a release and two retries, %s gets %q, want %q", name, bodies, want)
		}
	}
}
