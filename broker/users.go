package broker

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/access"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// worstUser is what the record of a user takes of the log at most.
	worstUser = worstSmall + 4*protocol.MaxFieldBytes + protocol.MaxRights*(3+protocol.MaxFieldBytes)

	maxUsers = 10_000
)

// all is the right of who administers the broker.
var all = protocol.UserRight{Actions: protocol.MayManage, Pattern: "*"}

// putUser makes or changes a user. The first one may do everything, and is made from this machine.
func (e *section) putUser(o *op, r *protocol.PutUserRequest) {
	rules := e.State.Users.Rules()
	old, known := rules.Named(r.Name)
	switch {
	case r.Create && known:
		o.refuse(protocol.UserExists, 0, "the user exists")
	case !r.Create && !known:
		o.refuse(protocol.UserNotFound, 0, "no user "+r.Name)
	case rules.Len() == 0 && !o.conn.local():
		o.refuse(protocol.NotAllowed, 0, "the first user is made on the broker's own machine")
	case r.Create && rules.Len() >= maxUsers:
		o.refuse(protocol.LimitExceeded, maxUsers, fmt.Sprintf("there are %d users", maxUsers))
	case e.log.Version() < 4:
		o.refuse(protocol.StoreFull, 0, oldSegment("there are users"))
	case !e.diskFor(worstUser, grantReserve):
		o.status, o.why = protocol.StoreFull, e.noSpace("new state", worstUser, grantReserve)
	}
	if o.status != protocol.OK {
		return
	}
	u, op := access.User{ID: e.State.Users.NextID(), Name: r.Name}, codec.OpCreate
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
		u.Rights = []protocol.UserRight{all}
	}
	if known && old.Administers() && !u.Administers() && !e.othersAdminister(old) {
		o.refuse(protocol.Invalid, 0, "nobody else may manage everything: give somebody the right before")
		return
	}
	e.Append(u.Record(op))
}

// othersAdminister tells whether somebody else than u may do everything.
func (e *section) othersAdminister(u *access.User) bool {
	return slices.ContainsFunc(e.State.Users.Rules().Users(), func(x *access.User) bool { return x.ID != u.ID && x.Administers() })
}

func (e *section) deleteUser(o *op, r *protocol.NameRequest) {
	u, known := e.State.Users.Rules().Named(r.Name)
	switch {
	case !known:
		o.refuse(protocol.UserNotFound, 0, "no user "+r.Name)
	case u.Administers() && e.State.Users.Rules().Len() > 1 && !e.othersAdminister(u):
		o.refuse(protocol.Invalid, 0, "nobody else may manage everything: give somebody the right before, or delete the others first")
	default:
		e.Append(u.Record(codec.OpDelete))
		e.usages.forget(u.ID)
	}
}

func (e *section) listUsers(o *op) {
	var a protocol.ListUsersAnswer
	for _, u := range e.State.Users.Rules().Users() {
		if len(u.Rights) == 0 {
			a.Rows = append(a.Rows, protocol.UserRow{Name: u.Name})
		}
		for _, x := range u.Rights {
			a.Rows = append(a.Rows, protocol.UserRow{Right: x, Name: u.Name})
		}
		for _, x := range u.Limits {
			if x.InForce {
				a.Limits = append(a.Limits, protocol.UserLimitRow{Limit: protocol.UserLimit{Number: x.Number, Value: x.Value}, Name: u.Name})
			}
		}
	}
	o.body = a.Append(o.body[:0])
}
