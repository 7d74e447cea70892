package client

import (
	"cmp"
	"context"
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// UserLimit is a limit that applies to all connections of a user together. A value of 0 means no limit.
type UserLimit = protocol.UserLimit

// These constants are the values of UserLimit.Number.
const (
	LimitRequests    = protocol.LimitRequests    // requests per second
	LimitBytes       = protocol.LimitBytes       // request bytes per second
	LimitUnderWay    = protocol.LimitUnderWay    // unanswered requests, including waiting pops
	LimitConnections = protocol.LimitConnections // logged-in connections
	LimitTopics      = protocol.LimitTopics      // topics that the user may manage
)

// SetLimits sets the given limits of a user, and leaves the others unchanged. A value of 0 removes a limit. The limits
// apply from the user's next request.
//
// A request above a limit waits: the user's client retries it when the broker allows. If its context ends first, the
// call returns ErrThrottled.
//
// Errors: ErrUserNotFound, ErrNotAllowed, ErrInvalid.
func (c *Client) SetLimits(ctx context.Context, name string, limits ...UserLimit) error {
	return c.putUser(ctx, &protocol.PutUserRequest{Name: name, Limits: sortedLimits(limits)})
}

// AddLimitedUser is like AddUser, but creates the user with limits.
func (c *Client) AddLimitedUser(ctx context.Context, name, password string, limits []UserLimit, rights ...UserRight) error {
	secret, err := newSecret(password)
	if err != nil {
		return err
	}
	return c.putUser(ctx, &protocol.PutUserRequest{
		Create: true, SetSecret: true, SetRights: true, Name: name, Secret: secret, Rights: rights, Limits: sortedLimits(limits),
	})
}

func sortedLimits(limits []UserLimit) []UserLimit {
	return slices.SortedFunc(slices.Values(limits), func(a, b UserLimit) int { return cmp.Compare(a.Number, b.Number) })
}
