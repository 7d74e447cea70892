package leader

import (
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
)

// noteFirstUse records in the action log that a request has created a missing topic or group.
func (ld *Leader) noteFirstUse(o *request.Request, action, topic, group string) {
	x := o.Client.NewAction(action)
	x.Topic, x.Group, x.Details = topic, group, "by the first "+o.Code.String()
	ld.noteLater(x)
}

// noteTakeover records in the action log that a registration has fenced another consumer's session.
func (ld *Leader) noteTakeover(o *request.Request, group string, old *heartbeat.Session) {
	x := o.Client.NewAction("session fence")
	x.Group, x.Session, x.Messages = group, old.ID, uint64(ld.State.Leases.Held(old.Slot))
	x.Consumer, _ = ld.State.Sessions.Names(old.Slot)
	x.Details = "by a newer consumer with the same id"
	ld.noteLater(x)
}

// noteLater records a side effect of a request in the action log once the lock is released.
func (ld *Leader) noteLater(x *actionlog.Entry) {
	x.Time, x.Result = ld.Clock.Wall(), actionlog.Done
	ld.Later(func() { ld.NoteWhenStable(*x) })
}
