package client

import (
	"cmp"
	"context"
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// UserLimit is a limit of a user: on all his connections together. A value of 0 is no limit.
type UserLimit = protocol.UserLimit

// The numbers of UserLimit.
const (
	LimitRequests    = protocol.LimitRequests    // a second
	LimitBytes       = protocol.LimitBytes       // of requests, a second
	LimitUnderWay    = protocol.LimitUnderWay    // requests that are not answered yet, waiting pops included
	LimitConnections = protocol.LimitConnections // that are logged in
	LimitTopics      = protocol.LimitTopics      // that he may manage
)

// SetLimits changes the limits of a user that are named, and leaves the others as they are; a value of 0 takes one
// away. They hold from the next request on.
//
// What is above a limit waits: the client of the user sends it again by itself when the broker allows that.
// ErrThrottled tells those whose context ends before.
//
// Errors: ErrUserNotFound, ErrNotAllowed, ErrInvalid.
func (c *Client) SetLimits(ctx context.Context, name string, limits ...UserLimit) error {
	return c.putUser(ctx, &protocol.PutUserRequest{Name: name, Limits: sortedLimits(limits)})
}

// AddLimitedUser is AddUser for a user who has limits from the beginning.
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
