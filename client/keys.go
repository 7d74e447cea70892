package client

import (
	"context"

	"github.com/leasemq/leasemq/protocol"
)

// KeyLimit limits the messages of one order key in a group. Either field can be NoKeyLimit.
type KeyLimit struct {
	Running   int // maximum number of leased messages; 0 pauses the key
	PerSecond int // maximum number of starts per second, from 1 to 100,000
}

// NoKeyLimit means no limit in a field of KeyLimit.
const NoKeyLimit = -1

// Key describes an order key that has its own limits or has blocked messages. In a fair group, Waiting also counts
// the key's ready messages.
type Key struct {
	Key     string // empty for the messages without an order key in a fair group
	Running uint32 // leased messages
	Waiting uint64 // blocked messages, including one that is about to be delivered
	Limit   KeyLimit
	Own     bool // whether the limit is the key's own rather than the group's
}

// SetKeyLimit sets limits for one order key, which override GroupOptions.MaxPerKey and MaxKeyRate. They apply at once,
// but do not stop running handlers. KeyLimit{Running: 0, PerSecond: NoKeyLimit} pauses the key.
//
// Errors: ErrGroupNotFound; ErrInvalid; ErrUnsupported if the broker is too old for this call.
func (c *Client) SetKeyLimit(ctx context.Context, group, key string, limit KeyLimit) error {
	if limit.Running < NoKeyLimit || limit.Running >= int(protocol.UnlimitedPerKey) || limit.PerSecond < NoKeyLimit || limit.PerSecond > protocol.MaxKeyRate {
		return invalid(protocol.OpSetKeyLimit,
			"the limits of %d leased messages and %d per second are out of range", limit.Running, limit.PerSecond)
	}
	// The conversion turns NoKeyLimit into UnlimitedPerKey.
	r := &protocol.SetKeyLimitRequest{Running: uint32(limit.Running), PerSecond: uint32(limit.PerSecond), Group: group, Key: key}
	return c.admin(ctx, protocol.OpSetKeyLimit, r.Validate(), r, nil)
}

// ClearKeyLimit removes a key's own limits, so that the group's limits apply again.
//
// Errors: ErrGroupNotFound; ErrUnsupported if the broker is too old for this call.
func (c *Client) ClearKeyLimit(ctx context.Context, group, key string) error {
	r := &protocol.SetKeyLimitRequest{Delete: true, Group: group, Key: key}
	return c.admin(ctx, protocol.OpSetKeyLimit, r.Validate(), r, nil)
}

// Keys returns a group's order keys that have their own limits, and the 100 other keys with the most blocked messages.
// Keys with more blocked messages come first. The list is cut off at 8 MiB.
//
// Errors: ErrGroupNotFound; ErrUnsupported if the broker is too old for this call.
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

// groupByKey handles the push GROUP_BY_KEY: a session's group now orders or limits messages by key.
func (c *Client) groupByKey(m protocol.GroupByKey) {
	c.mu.Lock()
	s := c.sessions[m.Session]
	c.mu.Unlock()
	if s != nil {
		s.byKey.Store(true)
	}
}
