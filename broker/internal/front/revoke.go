package front

import (
	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/protocol"
)

// A change to a user also applies to work that has already begun. An event loop checks rights without a lock, so they
// are checked again wherever a request continues later: before it is decided (Loop.authorizeAgain), for waiting pops as
// part of the change, and before a worker runs it or hands back a pop (request.Login.Check).
//
// Node.UserChanges numbers the changes. It is incremented last, so a reader that loads it first sees at least the
// changes that it counts.

// identity is the log-in of a connection. Requests that continue outside the event loop carry a copy.
type identity struct {
	user    uint32 // 0: not logged in
	foreign bool   // the client is on another machine, so it needs a log-in even if there are no users
	usage   *usage // of the user; nil: not logged in
	since   uint64 // Node.UserChanges at the log-in
}

// userOf returns the logged-in user. It returns nil without a log-in, and after the user was deleted or another user
// has reset the password.
func (id *identity) userOf(rules *access.Rules) *access.User {
	u, ok := rules.WithID(id.user)
	if !ok || id.usage == nil || id.usage.passwordReset.Load() > id.since {
		return nil
	}
	return u
}

// sharedLogin is a copy of an identity that never changes. It implements request.Login.
type sharedLogin struct {
	identity
	front *Front
}

// Login implements request.Client.
func (c *conn) Login() request.Login {
	if c.shared == nil || c.shared.identity != c.identity {
		c.shared = &sharedLogin{c.identity, c.loop.front}
	}
	return c.shared
}

// UserID implements request.Login.
func (s *sharedLogin) UserID() uint32 { return s.user }

// PasswordChanged implements request.Login.
func (s *sharedLogin) PasswordChanged() bool {
	return s.usage != nil && s.usage.passwordSet.Load() > s.since
}

// Check implements request.Login.
func (s *sharedLogin) Check(needs request.Right) error {
	u, status, message := s.front.authenticate(&s.identity)
	if !needs.HeldBy(u) {
		status, message = protocol.NotAllowed, needs.LackedBy(u)
	}
	return request.ErrorOf(status, protocol.ErrorBody{Message: message})
}

// authorizeAgain repeats the checks of Loop.Frame for a request that was read before the latest change to users.
func (l *Loop) authorizeAgain(o *leader.Request) {
	var why protocol.ErrorBody
	if o.User, o.Status, why = l.admit(connOf(o), o.Code, o.NamedSession); o.Status != protocol.OK {
		o.RefuseBecause(o.Status, why.Reason, why.Message)
		return
	}
	l.allowed(o)
}

// PasswordSet implements leader.Front. If the client belongs to another user, this is a reset, which closes the user's
// connections.
func (fr *Front) PasswordSet(by request.Client, user uint32) {
	c := by.(*conn)
	change, use := fr.UserChanges.Load()+1, fr.usages.of(user)
	use.passwordSet.Store(change)
	if c.user == user {
		c.since = change
		return
	}
	use.passwordReset.Store(change)
	fr.eachConnOf(user, func(c *conn) {
		if c.since < change {
			c.peer.Fail(protocol.LoginRequired, "the user's password was reset: log in with the new password")
		}
	})
}

// UserDeleted implements leader.Front. The user's connections count as unauthenticated from now on. Deleting the
// last user turns log-ins off, so that user's local programs continue undisturbed.
func (fr *Front) UserDeleted(user uint32) {
	fr.usages.forget(user)
	if fr.State.Users.Rules().Len() == 0 {
		return
	}
	fr.eachConnOf(user, func(c *conn) {
		if !c.stranger.Load() {
			c.loop.isStranger(c)
		}
	})
}

// eachConnOf calls visit for each connection of a user, on the connection's event loop.
func (fr *Front) eachConnOf(user uint32, visit func(*conn)) {
	fr.onEachLoop(func(l *Loop, _ uint64) {
		for c := range l.conns {
			if c.user == user {
				visit(c)
			}
		}
	})
}
