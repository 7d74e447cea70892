package main

import (
	"context"
	"errors"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
)

// demandOf returns the value of a group's metric leasemq_group_demand, or nil if the broker has none.
func demandOf(ctx context.Context, c *client.Client, info *client.GroupInfo, backlog []client.Backlog) (*uint64, error) {
	handlers, err := c.GroupDemand(ctx, info.Name)
	if errors.Is(err, client.ErrUnsupported) {
		return demandOfVersion04(info, summary.ByGroup(backlog)[info.Name]), nil
	}
	return &handlers, err
}

// demandOfVersion04 returns the demand that the metric of an older broker reports. sum is nil if the group reads no topic.
func demandOfVersion04(info *client.GroupInfo, sum *client.Backlog) *uint64 {
	switch rules := &info.Rules; {
	case sum == nil:
		return nil
	case sum.Paused:
		return &sum.Leased
	case rules.Assigned:
		lagging := uint64(0)
		for _, c := range info.Cursors {
			if c.Next < c.End {
				lagging++
			}
		}
		return &lagging
	case rules.MaxRate != 0:
		perSecond := uint64(rules.MaxRate) * 1000 / uint64(max(rules.RatePerMs, 1))
		return new(sum.Leased + min(sum.Ready, max(perSecond, 1)))
	}
	return new(sum.Leased + sum.Ready)
}
