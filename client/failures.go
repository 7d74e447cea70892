package client

import (
	"context"

	"github.com/leasemq/leasemq/protocol"
)

// FailedAttempts counts a group's unsuccessful attempts: the handler failed or rejected the message, the lease expired,
// the session was lost, or the broker released the lease of a stalled consumer.
type FailedAttempts struct {
	Total      uint64 // since the broker started
	LastMinute uint64
}

// PerSecond returns the average number of failed attempts per second during the last minute.
func (f FailedAttempts) PerSecond() float64 { return float64(f.LastMinute) / 60 }

// FailedAttempts returns the failed attempts by group name. Groups without any are left out. The broker does not see
// the failures of an assigned group, whose consumers retry by themselves.
//
// Errors: ErrUnsupported if the broker is too old for this call.
func (c *Client) FailedAttempts(ctx context.Context) (map[string]FailedAttempts, error) {
	var a protocol.ListFailuresAnswer
	if err := c.admin(ctx, protocol.OpListFailures, nil, nil, &a); err != nil {
		return nil, err
	}
	failed := make(map[string]FailedAttempts, len(a.Groups))
	for _, g := range a.Groups {
		failed[g.Name] = FailedAttempts{Total: g.Total, LastMinute: g.LastMinute}
	}
	return failed, nil
}
