package plumbing

import (
	"context"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// BlockedKeys returns one page of the order keys that have blocked jobs, with what blocks each.
func BlockedKeys(
	ctx context.Context, c *client.Client, r protocol.ListBlockedKeysRequest,
) (page protocol.ListBlockedKeysAnswer, err error) {
	err = clienthook.Of(c).Call(ctx, protocol.OpListBlockedKeys, r.Validate(), &r, &page)
	return page, err
}
