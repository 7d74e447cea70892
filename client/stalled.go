package client

import (
	"context"
	"errors"

	"github.com/leasemq/leasemq/protocol"
)

// StalledConsumers tells how many consumers are stalled, by the name of their group: they hold messages, and have
// finished none and told of no progress for as long as GroupOptions.Stalled says. Sessions tells which they are. Groups
// without any are left out. A broker that is older than this call finds none.
func (c *Client) StalledConsumers(ctx context.Context) (map[string]int, error) {
	var a protocol.ListStalledAnswer
	if err := c.admin(ctx, protocol.OpListStalled, nil, nil, &a); err != nil && !errors.Is(err, ErrUnsupported) {
		return nil, err
	}
	stalled := make(map[string]int, len(a.Groups))
	for _, g := range a.Groups {
		stalled[g.Name] = int(g.Sessions)
	}
	return stalled, nil
}
