package grpcapi

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"

	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/wire"
)

func TestOneGoroutinePerConsumerWaitsForTheBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := bridge.Options{Addr: "broker", Logger: slog.New(slog.DiscardHandler)}
		o.Client.Dialer = func(context.Context, string) (net.Conn, error) { return nil, errors.New("the broker is down") }
		g := New(bridge.New(o))
		defer g.Shutdown(t.Context(), g.Drain)
		c := caller{Upstream: g.UpstreamOf(""), id: "worker"}
		for range 20 {
			g.heartbeat(t.Context(), c, &wire.GroupRequest{Group: &wire.Name{Name: "billing"}})
		}
		x := g.consumers.find(consumerKey{c.Upstream, "billing", c.id})
		g.consumers.update(func() {
			if x.users != 1 {
				t.Errorf("%d goroutines wait for the broker, want 1", x.users)
			}
		})
	})
}
