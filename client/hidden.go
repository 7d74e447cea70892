package client

import (
	"context"
	"errors"

	"github.com/leasemq/leasemq/protocol"
)

// HiddenGroups returns, by topic name, the number of groups that read the topic and that the user has no right to see.
// Backlog and FindMessage leave those groups out. Topics without hidden groups have no entry. A broker that is older
// than this call reports none.
func (c *Client) HiddenGroups(ctx context.Context) (map[string]int, error) {
	var a protocol.ListHiddenAnswer
	if c.link.login.knowsUser() { // nothing is hidden on a broker without users
		if err := c.admin(ctx, protocol.OpListHidden, nil, nil, &a); err != nil && !errors.Is(err, ErrUnsupported) {
			return nil, err
		}
	}
	hidden := make(map[string]int, len(a.Topics))
	for _, x := range a.Topics {
		hidden[x.Topic] = int(x.Groups)
	}
	return hidden, nil
}
