package client

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"

	"github.com/xdg-go/scram"

	"github.com/leasemq/leasemq/protocol"
)

var (
	// ErrUserNotFound: there is no such user.
	ErrUserNotFound = errors.New("leasemq: user not found")
	// ErrUserExists: the name is taken.
	ErrUserExists = errors.New("leasemq: user exists")
)

// UserRight allows actions on the topics and groups whose names match a pattern. ParseRight reads one.
type UserRight = protocol.UserRight

// ParseRight reads a right like "send topic:orders*", "consume,look group:billing" or "manage *": what is allowed
// (send, consume, look, manage), and the names that it is about: of topics, of groups, or of both.
func ParseRight(s string) (UserRight, error) { return protocol.ParseRight(s) }

// User is somebody who may log in.
type User struct {
	Name   string
	Rights []UserRight
	Limits []UserLimit // by number; none: there are no limits
}

// Users lists who may log in, sorted by name. It is empty as long as the broker asks nobody to.
func (c *Client) Users(ctx context.Context) ([]User, error) {
	var a protocol.ListUsersAnswer
	if err := c.admin(ctx, protocol.OpListUsers, nil, nil, &a); err != nil {
		return nil, err
	}
	var list []User
	for _, x := range a.Rows { // those of a user stand together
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

// AddUser makes a user. With the first one everybody has to log in from then on: it may do everything, whatever
// rights say, and can only be made from the broker's own machine. The password does not travel.
//
// Errors: ErrUserExists, ErrNotAllowed, ErrInvalid.
func (c *Client) AddUser(ctx context.Context, name, password string, rights ...UserRight) error {
	return c.AddLimitedUser(ctx, name, password, nil, rights...)
}

// SetPassword gives a user another password. Everybody may change his own. Connections that are logged in stay so.
//
// Errors: ErrUserNotFound, ErrNotAllowed, ErrInvalid.
func (c *Client) SetPassword(ctx context.Context, name, password string) error {
	secret, err := newSecret(password)
	if err != nil {
		return err
	}
	return c.putUser(ctx, &protocol.PutUserRequest{SetSecret: true, Name: name, Secret: secret})
}

// SetRights replaces all rights of a user. They hold from the next request on.
//
// Errors: ErrUserNotFound, ErrNotAllowed, and ErrInvalid where nobody would be left who may manage everything.
func (c *Client) SetRights(ctx context.Context, name string, rights ...UserRight) error {
	return c.putUser(ctx, &protocol.PutUserRequest{SetRights: true, Name: name, Rights: rights})
}

func (c *Client) putUser(ctx context.Context, r *protocol.PutUserRequest) error {
	return c.admin(ctx, protocol.OpPutUser, r.Validate(), r, nil)
}

// DeleteUser deletes a user. Without any nobody has to log in.
//
// Errors: ErrUserNotFound, ErrNotAllowed, and ErrInvalid where nobody would be left who may manage everything.
func (c *Client) DeleteUser(ctx context.Context, name string) error {
	return c.admin(ctx, protocol.OpDeleteUser, nil, &protocol.NameRequest{Name: name}, nil)
}

const (
	secretIterations = 100_000
	secretSaltBytes  = 16
)

// newSecret is what the broker checks a password with.
func newSecret(password string) (s protocol.UserSecret, err error) {
	if password == "" {
		return s, invalid(protocol.OpPutUser, "the password is empty")
	}
	c, err := newScram("any", password)
	if err != nil {
		return s, invalid(protocol.OpPutUser, "%v", err)
	}
	s.Salt = make([]byte, secretSaltBytes)
	rand.Read(s.Salt)
	keys, err := c.GetStoredCredentialsWithError(scram.KeyFactors{Salt: string(s.Salt), Iters: secretIterations})
	if err != nil {
		return s, err
	}
	s.Iterations, s.StoredKey, s.ServerKey = secretIterations, keys.StoredKey, keys.ServerKey
	return s, nil
}
