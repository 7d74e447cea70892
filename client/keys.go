package client

import (
	"context"

	"github.com/leasemq/leasemq/protocol"
)

// KeyLimit is how many messages of one order key a group may run. NoKeyLimit stands for any number.
type KeyLimit struct {
	Running   int // at once; 0: none, the key is paused
	PerSecond int // that start in a second, 1 to 100,000
}

// NoKeyLimit in a KeyLimit is no limit.
const NoKeyLimit = -1

// Key is an order key of a group that has limits of its own, or messages that wait for it.
type Key struct {
	Key     string
	Running uint32 // messages that run
	Waiting uint64 // messages that wait for the key: it is at its limit, or its next message is given out at once
	Limit   KeyLimit
	Own     bool // the limit is the key's own, and not that of its group
}

// SetKeyLimit gives one order key of a group limits of its own, which count instead of the group's
// (GroupOptions.MaxPerKey and MaxKeyRate). They hold at once; what runs goes on. With KeyLimit{Running: 0, PerSecond:
// NoKeyLimit} the key is paused.
//
// Errors: ErrGroupNotFound, ErrInvalid; ErrUnsupported from a broker that is older than this call.
func (c *Client) SetKeyLimit(ctx context.Context, group, key string, limit KeyLimit) error {
	if limit.Running < NoKeyLimit || limit.Running >= int(protocol.UnlimitedPerKey) || limit.PerSecond < NoKeyLimit || limit.PerSecond > protocol.MaxKeyRate {
		return invalid(protocol.OpSetKeyLimit, "%d messages at once and %d a second are beyond what is legal", limit.Running, limit.PerSecond)
	}
	r := &protocol.SetKeyLimitRequest{Running: uint32(limit.Running), PerSecond: uint32(limit.PerSecond), Group: group, Key: key} // -1 is UnlimitedPerKey
	return c.admin(ctx, protocol.OpSetKeyLimit, r.Validate(), r, nil)
}

// ClearKeyLimit takes the limits of a single key away: those of the group count again.
//
// Errors: ErrGroupNotFound; ErrUnsupported from a broker that is older than this call.
func (c *Client) ClearKeyLimit(ctx context.Context, group, key string) error {
	r := &protocol.SetKeyLimitRequest{Delete: true, Group: group, Key: key}
	return c.admin(ctx, protocol.OpSetKeyLimit, r.Validate(), r, nil)
}

// Keys lists the order keys of a group that have limits of their own, and of the others the 100 for which most messages
// wait; those with most of them come first. The answer has 8 MiB at most, and the last ones are left out of a longer
// one.
//
// Errors: ErrGroupNotFound; ErrUnsupported from a broker that is older than this call.
func (c *Client) Keys(ctx context.Context, group string) ([]Key, error) {
	var a protocol.ListKeysAnswer
	if err := c.admin(ctx, protocol.OpListKeys, protocol.CheckExistingName("group", group), &protocol.NameRequest{Name: group}, &a); err != nil {
		return nil, err
	}
	list := make([]Key, 0, len(a.Rows))
	for i := range a.Rows {
		x := &a.Rows[i]
		list = append(list, Key{Key: x.Key, Running: x.Running, Waiting: x.Waiting, Own: x.Own, Limit: KeyLimit{keyLimit(x.MostAtOnce), keyLimit(x.PerSecond)}})
	}
	return list, nil
}

func keyLimit(n uint32) int {
	if n == protocol.UnlimitedPerKey {
		return NoKeyLimit
	}
	return int(n)
}

// groupByKey is the broker's word, unasked, that the group of a session has got order, or limits, by key.
func (c *Client) groupByKey(m protocol.GroupByKey) {
	c.mu.Lock()
	s := c.sessions[m.Session]
	c.mu.Unlock()
	if s != nil {
		s.byKey.Store(true)
	}
}
