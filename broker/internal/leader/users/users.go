// Package users creates, changes and deletes users. The caller must hold the journal lock.
package users

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// LogBytes bounds the log space of a user's record.
	LogBytes = node.SmallRecordBytes + 4*protocol.MaxFieldBytes +
		protocol.MaxRights*(3+protocol.MaxFieldBytes)

	maxUsers = 10_000
)

// Leader learns of the records that Users has appended, in the order of its methods.
type Leader interface {
	// PasswordSet reports that a client has set the password of an existing user.
	PasswordSet(by request.Client, user uint32)
	// Deleted reports that a user's id is no longer in use.
	Deleted(user uint32)
	// Changed follows every record of a user.
	Changed(user uint32)
	// RightsChanged reports that a user may have lost rights.
	RightsChanged()
}

// Users administers the users of a node.
type Users struct {
	*node.Node
	leader Leader
}

// New returns the Users of a node.
func New(nd *node.Node, leader Leader) *Users { return &Users{nd, leader} }

// adminRight is the right of an administrator.
var adminRight = protocol.UserRight{Actions: protocol.MayManage, Pattern: "*"}

// Put creates or updates a user. The first user is an administrator, and only a local client may create it.
func (us *Users) Put(o *request.Request, r *protocol.PutUserRequest) {
	rules := us.State.Users.Rules()
	old, known := rules.Named(r.Name)
	switch {
	case r.Create && known:
		o.Refuse(protocol.UserExists, 0, "the user exists")
	case !r.Create && !known:
		o.Refuse(protocol.UserNotFound, 0, "no user "+r.Name)
	case r.SetSecret && known && old.ID == o.Client.Login().UserID() && o.Client.Login().PasswordChanged():
		o.RefuseBecause(protocol.NotAllowed, protocol.ReasonNotGrantable, "the password has changed since this connection logged in: log in again")
	case rules.Len() == 0 && !o.Client.Local():
		o.RefuseBecause(protocol.NotAllowed, protocol.ReasonNotGrantable, "the first user must be created on the broker's own machine")
	case r.Create && rules.Len() >= maxUsers:
		o.Refuse(protocol.LimitExceeded, maxUsers, fmt.Sprintf("there are %d users", maxUsers))
	default:
		o.Refused(us.Tx.Admit(journal.Need{Bytes: LogBytes, Disk: journal.ForState, What: "users"}))
	}
	if o.Status != protocol.OK {
		return
	}
	u, op := access.User{ID: us.State.Users.NextID(), Name: r.Name}, codec.OpCreate
	if known {
		u, op = *old, codec.OpUpdate
	}
	if r.SetSecret {
		u.Secret = r.Secret
	}
	if r.SetRights {
		u.Rights = r.Rights
	}
	u.Limits = u.WithLimits(r.Limits)
	if rules.Len() == 0 {
		u.Rights = []protocol.UserRight{adminRight}
	}
	if known && old.Administers() && !u.Administers() && !us.othersAdminister(old) {
		o.Refuse(protocol.Invalid, 0, "this is the last administrator: first let another user manage everything")
		return
	}
	us.Tx.Append(u.Record(op))
	if known && r.SetSecret {
		us.leader.PasswordSet(o.Client, u.ID)
	}
	us.leader.Changed(u.ID)
	if known && r.SetRights {
		us.leader.RightsChanged()
	}
}

// othersAdminister reports whether there is an administrator other than u.
func (us *Users) othersAdminister(u *access.User) bool {
	return slices.ContainsFunc(us.State.Users.Rules().Users(), func(x *access.User) bool {
		return x.ID != u.ID && x.Administers()
	})
}

// Delete serves DELETE_USER.
func (us *Users) Delete(o *request.Request, r *protocol.NameRequest) {
	u, known := us.State.Users.Rules().Named(r.Name)
	switch {
	case !known:
		o.Refuse(protocol.UserNotFound, 0, "no user "+r.Name)
	case u.Administers() && us.State.Users.Rules().Len() > 1 && !us.othersAdminister(u):
		o.Refuse(protocol.Invalid, 0,
			"this is the last administrator: first let another user manage everything, or delete the other users")
	default:
		us.Tx.Append(u.Record(codec.OpDelete))
		us.leader.Deleted(u.ID)
		us.leader.Changed(u.ID)
		us.leader.RightsChanged()
	}
}
