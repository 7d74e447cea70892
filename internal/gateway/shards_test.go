package gateway

import (
	"testing"

	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

func TestAShardAcceptsTheKeysOfTheGatewayButNotThoseOfOtherShards(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		// A shard that is not in its list owns no key.
		w.check(plumbing.SetShards(w.Context(), w.admin, &protocol.SetShardsRequest{Name: "a", Names: []string{"b"}}))
		c := g.client("a")
		c.sendBodies("without a key")
		g.classicClient().sendBodies("with the key of its queue")
		m := c.message("with a message group")
		m.Header.Kind, m.Header.MessageGroup = wire.Kind_FIFO, new("customer-7")
		w.wantStatus(c.trySend(m).Status, wire.Code_BAD_REQUEST, "the key belongs to shard b")
	})
}
