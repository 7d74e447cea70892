package console

import (
	"context"
	"net/http"
	"time"
)

// Without a leader the client waits and retries, so a request would only end at its timeout, and the page would show
// old numbers until then. The console of a cluster node therefore asks its own node whether there is a leader.

const (
	// clusterHeader tells the page to poll /api/leader.
	clusterHeader    = "X-Leasemq-Cluster"
	checkLeaderEvery = 100 * time.Millisecond
)

// noLeader is the error of a request that cannot be served because the cluster has no leader.
type noLeader struct{ error }

// WatchLeader makes this the console of a cluster node. check must return at once, with an error while the cluster has
// no leader. Requests then fail with that error and the status 503, and the page marks what it shows as old.
func (c *Console) WatchLeader(check func() error) { c.leaderCheck.Store(&check) }

// checkLeader returns a noLeader or nil. Without a leader it also closes the connections to the former one, whose
// clients would be slow to find the next leader after a long outage.
func (c *Console) checkLeader() error {
	check := c.leaderCheck.Load()
	if check == nil {
		return nil
	}
	err := (*check)()
	if err == nil {
		return nil
	}
	c.logins.endAll()
	if broker := c.client.Swap(nil); broker != nil {
		broker.Close()
	}
	return noLeader{err}
}

// whileLeader returns a context that ends with a noLeader as its cause when the cluster has no leader.
func (c *Console) whileLeader(ctx context.Context) (context.Context, context.CancelFunc) {
	if c.leaderCheck.Load() == nil {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		for {
			select {
			case <-time.After(checkLeaderEvery):
			case <-ctx.Done():
				return
			}
			if err := c.checkLeader(); err != nil {
				cancel(err)
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}

// leader answers the page's poll. It needs no log-in, because it reveals no more than /readyz.
func (c *Console) leader(w http.ResponseWriter, _ *http.Request) {
	if err := c.checkLeader(); err != nil {
		refuse(w, err)
		return
	}
	writeJSON(w, http.StatusOK, struct{}{})
}
