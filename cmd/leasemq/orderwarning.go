package main

import (
	"context"
	"time"

	"github.com/leasemq/leasemq/client"
)

// The warning about order must not hold up a send, so it has limits of its own.
const (
	orderCheckTime   = 2 * time.Second
	orderCheckGroups = 50
)

// warnIfOrdered is called for a message that has a key but no order key. It warns if an ordered group reads the topic
// or, for a topic without readers, if an ordered group has yet to read its first topic.
func (a *app) warnIfOrdered(ctx context.Context, c *client.Client, topic string) {
	ctx, cancel := context.WithTimeout(ctx, min(orderCheckTime, a.timeout))
	defer cancel()
	readers, _ := c.Backlog(ctx, client.BacklogFilter{Topic: topic}) // the topic may not exist yet
	var groups []string
	for i := range readers {
		groups = append(groups, readers[i].Group)
	}
	if len(readers) == 0 {
		groups, _ = groupNames(ctx, c)
	}
	for _, name := range groups[:min(len(groups), orderCheckGroups)] {
		if g, err := c.ShowGroup(ctx, name); err == nil && g.Rules.Ordered && (len(readers) > 0 || len(g.Cursors) == 0) {
			a.note("leasemq: group %s is ordered by order key, but these messages have only a key, "+
				"so they can run out of order: use --order-key", name)
			return
		}
	}
}
