package console

import (
	"context"
	"net/url"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// rights returns the patterns of the names for which the user may act, under keys such as "manage group". The page leaves
// out the buttons that the broker would refuse.
func rights(ctx context.Context, broker *client.Client, _ url.Values) (any, error) {
	held, err := plumbing.OwnRights(ctx, broker)
	actions := map[string]uint8{"send": protocol.MaySend, "cancel": protocol.MayCancel, "signal": protocol.MaySignal, "manage": protocol.MayManage}
	kinds := map[string]protocol.NamesOf{"topic": protocol.NamesOfTopics, "group": protocol.NamesOfGroups}
	patterns := map[string][]string{}
	for _, right := range held {
		user := access.User{Rights: []protocol.UserRight{right}}
		for verb, action := range actions {
			for noun, kind := range kinds {
				if key := verb + " " + noun; user.MaySome(action, kind) {
					patterns[key] = append(patterns[key], right.Pattern)
				}
			}
		}
	}
	return patterns, err
}
