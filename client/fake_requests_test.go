package client

import (
	"context"

	"github.com/leasemq/leasemq/protocol"
)

// These requests are those of package admin, which the tests of this package cannot import. They stand for any read and
// any change.

func (c *Client) stats(ctx context.Context) ([]protocol.Stat, error) {
	var answer protocol.StatsAnswer
	if err := c.admin(ctx, protocol.OpStats, nil, nil, &answer); err != nil {
		return nil, err
	}
	return answer.Stats, nil
}

func (c *Client) members(ctx context.Context) ([]protocol.Member, error) {
	var answer protocol.ListMembersAnswer
	if err := c.admin(ctx, protocol.OpListMembers, nil, nil, &answer); err != nil {
		return nil, err
	}
	return answer.Members, nil
}

func (c *Client) deleteTopic(ctx context.Context, name string) error {
	return c.admin(ctx, protocol.OpDeleteTopic, nil, &protocol.NameRequest{Name: name}, nil)
}

func (c *Client) purgeTopic(ctx context.Context, name string) error {
	return c.admin(ctx, protocol.OpPurgeTopic, nil, &protocol.NameRequest{Name: name}, nil)
}

func (c *Client) deleteGroup(ctx context.Context, name string) error {
	return c.admin(ctx, protocol.OpDeleteGroup, nil, &protocol.NameRequest{Name: name}, nil)
}
