package leader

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
	// maxUserRecordBytes bounds the log space of a user's record.
	maxUserRecordBytes = node.SmallRecordBytes + 4*protocol.MaxFieldBytes +
		protocol.MaxRights*(3+protocol.MaxFieldBytes)

	maxUsers = 10_000
)

// adminRight is the right of an administrator.
var adminRight = protocol.UserRight{Actions: protocol.MayManage, Pattern: "*"}

// putUser creates or updates a user. The first user is an administrator, and only a local client may create it.
func (ad *admin) putUser(o *request.Request, r *protocol.PutUserRequest) {
	rules := ad.State.Users.Rules()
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
		o.Refused(ad.Tx.Admit(journal.Need{Bytes: maxUserRecordBytes, Disk: journal.ForState, What: "users"}))
	}
	if o.Status != protocol.OK {
		return
	}
	u, op := access.User{ID: ad.State.Users.NextID(), Name: r.Name}, codec.OpCreate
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
	if known && old.Administers() && !u.Administers() && !ad.othersAdminister(old) {
		o.Refuse(protocol.Invalid, 0, "this is the last administrator: first let another user manage everything")
		return
	}
	ad.Tx.Append(u.Record(op))
	if known && r.SetSecret {
		ad.front.PasswordSet(o.Client, u.ID)
	}
	ad.userChanged(u.ID)
	if known && r.SetRights {
		ad.shares.RevokeAll()
	}
}

// othersAdminister reports whether there is an administrator other than u.
func (ad *admin) othersAdminister(u *access.User) bool {
	return slices.ContainsFunc(ad.State.Users.Rules().Users(), func(x *access.User) bool {
		return x.ID != u.ID && x.Administers()
	})
}

func (ad *admin) deleteUser(o *request.Request, r *protocol.NameRequest) {
	u, known := ad.State.Users.Rules().Named(r.Name)
	switch {
	case !known:
		o.Refuse(protocol.UserNotFound, 0, "no user "+r.Name)
	case u.Administers() && ad.State.Users.Rules().Len() > 1 && !ad.othersAdminister(u):
		o.Refuse(protocol.Invalid, 0,
			"this is the last administrator: first let another user manage everything, or delete the other users")
	default:
		ad.Tx.Append(u.Record(codec.OpDelete))
		ad.front.UserDeleted(u.ID)
		ad.sessions.endSessionsOf(u.ID)
		ad.userChanged(u.ID)
		ad.shares.RevokeAll()
	}
}

// refuseIfRevoked sets the outcome of a pop or pull whose user may no longer consume, and reports whether it did.
func (ad *admin) refuseIfRevoked(w *Pop) bool {
	group := ad.State.Sessions.GroupName(w.group)
	err := w.login.Check(request.Right{Action: protocol.MayConsume, Of: protocol.NamesOfGroups, Name: group})
	if slot, ok := ad.State.Topics.WithID(w.topic); ok && err == nil {
		err = w.login.Check(request.Right{
			Action: protocol.MayConsume, Of: protocol.NamesOfTopics, Name: ad.State.Topics.Name(slot),
		})
	}
	if err != nil {
		ad.pops.setRefusal(w, err)
	}
	return err != nil
}

// userChanged rechecks the waiting pops of a user whose record was just appended. It also checks pops without a log-in,
// because the user may be the first one.
func (ad *admin) userChanged(user uint32) {
	ad.UserChanges.Add(1)
	for w := range ad.waiting.All() {
		if (w.login.UserID() == user || w.login.UserID() == 0) && ad.refuseIfRevoked(w) {
			ad.waiting.Remove(w)
			w.conn.Answer(w)
		}
	}
}
