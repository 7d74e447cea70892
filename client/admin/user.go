package admin

import (
	"cmp"
	"context"
	"crypto/rand"
	"slices"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/internal/scramclient"
	"github.com/leasemq/leasemq/protocol"
	"github.com/xdg-go/scram"
)

// UserRight allows actions on the topics and groups whose names match a pattern. ParseRight parses its text form.
type UserRight = protocol.UserRight

// ParseRight parses a right such as "send topic:orders*", "consume,look group:billing" or "manage *". The first part
// lists the allowed actions: send, consume, look, cancel, signal, follow or manage. The second part is a pattern for
// topic names, group names, or both.
func ParseRight(s string) (UserRight, error) { return protocol.ParseRight(s) }

// User is an account on the broker.
type User struct {
	Name   string
	Rights []UserRight
	Limits []UserLimit // sorted by number; empty if the user has no limits
}

// Users returns all users, sorted by name. The list is empty if the broker does not require a login.
func Users(ctx context.Context, c *client.Client) ([]User, error) {
	var a protocol.ListUsersAnswer
	if err := call(ctx, c, protocol.OpListUsers, nil, nil, &a); err != nil {
		return nil, err
	}
	var list []User
	for _, x := range a.Rows { // the rows of one user are adjacent
		if n := len(list); n == 0 || list[n-1].Name != x.Name {
			list = append(list, User{Name: x.Name})
		}
		if x.Right.Actions != 0 {
			u := &list[len(list)-1]
			u.Rights = append(u.Rights, x.Right)
		}
	}
	for _, x := range a.Limits {
		if i := slices.IndexFunc(list, func(u User) bool { return u.Name == x.Name }); i >= 0 {
			list[i].Limits = append(list[i].Limits, x.Limit)
		}
	}
	return list, nil
}

// AddUser creates a user. Once the first user exists, every client has to log in. The first user gets all rights
// regardless of the rights argument, and can be created only from the broker's own machine. The password itself is
// never sent. limits may be nil.
//
// Errors: ErrUserExists, ErrNotAllowed, ErrInvalid.
func AddUser(ctx context.Context, c *client.Client, name, password string, limits []UserLimit, rights ...UserRight) error {
	secret, err := newSecret(password)
	if err != nil {
		return err
	}
	return putUser(ctx, c, &protocol.PutUserRequest{
		Create: true, SetSecret: true, SetRights: true, Name: name, Secret: secret, Rights: rights, Limits: sortedLimits(limits),
	})
}

// SetPassword changes a user's password. Users may change their own password, and their connections stay open. Setting
// another user's password closes that user's connections and console logins.
//
// Errors: ErrUserNotFound, ErrNotAllowed, ErrInvalid.
func SetPassword(ctx context.Context, c *client.Client, name, password string) error {
	secret, err := newSecret(password)
	if err != nil {
		return err
	}
	return putUser(ctx, c, &protocol.PutUserRequest{SetSecret: true, Name: name, Secret: secret})
}

// SetRights replaces all rights of a user. They apply at once, even to waiting pops.
//
// Errors: ErrUserNotFound; ErrNotAllowed; ErrInvalid if no remaining user could manage everything.
func SetRights(ctx context.Context, c *client.Client, name string, rights ...UserRight) error {
	return putUser(ctx, c, &protocol.PutUserRequest{SetRights: true, Name: name, Rights: rights})
}

func putUser(ctx context.Context, c *client.Client, r *protocol.PutUserRequest) error {
	return call(ctx, c, protocol.OpPutUser, r.Validate(), r, nil)
}

// DeleteUser deletes a user and fences the user's sessions. Deleting the last user turns logins off instead.
//
// Errors: ErrUserNotFound; ErrNotAllowed; ErrInvalid if no remaining user could manage everything.
func DeleteUser(ctx context.Context, c *client.Client, name string) error {
	return call(ctx, c, protocol.OpDeleteUser, nil, &protocol.NameRequest{Name: name}, nil)
}

const secretSaltBytes = 16

// newSecret derives the salted SCRAM keys with which the broker verifies a password.
func newSecret(password string) (s protocol.UserSecret, err error) {
	if password == "" {
		return s, invalid(protocol.OpPutUser, "the password is empty")
	}
	c, err := scramclient.New("any", password)
	if err != nil {
		return s, invalid(protocol.OpPutUser, "%v", err)
	}
	s.Salt = make([]byte, secretSaltBytes)
	rand.Read(s.Salt)
	keys, err := c.GetStoredCredentialsWithError(scram.KeyFactors{Salt: string(s.Salt), Iters: protocol.PasswordIterations})
	if err != nil {
		return s, err
	}
	s.Iterations, s.StoredKey, s.ServerKey = uint32(protocol.PasswordIterations), keys.StoredKey, keys.ServerKey
	return s, nil
}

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
func SetLimits(ctx context.Context, c *client.Client, name string, limits ...UserLimit) error {
	return putUser(ctx, c, &protocol.PutUserRequest{Name: name, Limits: sortedLimits(limits)})
}

func sortedLimits(limits []UserLimit) []UserLimit {
	return slices.SortedFunc(slices.Values(limits), func(a, b UserLimit) int { return cmp.Compare(a.Number, b.Number) })
}
