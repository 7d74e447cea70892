package request

import (
	"cmp"
	"fmt"

	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/protocol"
)

// Right is what a user needs for a request. The zero value needs only a log-in.
type Right struct {
	Action uint8 // protocol.MaySend and so on
	Of     protocol.NamesOf
	Name   string // empty means all names
}

// String formats the right as "leasemq user" does.
func (r Right) String() string {
	return protocol.UserRight{Actions: r.Action, Of: r.Of, Pattern: cmp.Or(r.Name, "*")}.String()
}

// HeldBy reports whether u has the right. u is nil if there are no users.
func (r Right) HeldBy(u *access.User) bool {
	return u == nil || r.Action == 0 || u.May(r.Action, r.Of, r.Name)
}

// LackedBy returns the error text for a user who lacks the right.
func (r Right) LackedBy(u *access.User) string {
	return fmt.Sprintf("user %s lacks the right %q", u.Name, r)
}

// Require refuses the request unless its user has the right, and reports whether the user has it.
func (o *Request) Require(r Right) bool {
	held := r.HeldBy(o.User)
	if !held {
		o.Refuse(protocol.NotAllowed, 0, r.LackedBy(o.User))
	}
	return held
}

// NotCreated returns the refusal of a request whose topic or group is missing and is not created. If the client asked
// for its creation, the refusal names the right that the user lacks.
func (o *Request) NotCreated(of protocol.NamesOf, name string) error {
	status, message := protocol.TopicNotFound, "no topic "+name
	if of == protocol.NamesOfGroups {
		status, message = protocol.GroupNotFound, "no group "+name
	}
	refusal := Refusal(status, 0, message)
	if o.CreateDenied && o.User != nil {
		refusal.Message += ", and " + Right{protocol.MayManage, of, name}.LackedBy(o.User) + " to create it"
		refusal.Reason = protocol.ReasonCreateDenied.Known(o.Version)
	}
	return refusal
}

// HiddenText replaces a name or a key that the user may not see.
const HiddenText = "(hidden)"

// LookAtTopic is the right to see the content of a topic's messages: bodies, keys, errors, checkpoints and progress.
func LookAtTopic(name string) Right { return Right{protocol.MayLook, protocol.NamesOfTopics, name} }

// CancelInTopic is the right to cancel the jobs of a topic.
func CancelInTopic(name string) Right { return Right{protocol.MayCancel, protocol.NamesOfTopics, name} }

// SignalInTopic is the right to send signals to the jobs of a topic.
func SignalInTopic(name string) Right { return Right{protocol.MaySignal, protocol.NamesOfTopics, name} }

// CancelInGroup is the right to cancel the jobs of a group.
func CancelInGroup(name string) Right { return Right{protocol.MayCancel, protocol.NamesOfGroups, name} }

// MaySee reports whether a list for u may include a topic or a group. u is nil if the broker has no users.
func MaySee(u *access.User, of protocol.NamesOf, name string) bool {
	return u == nil || u.May(protocol.MayLook, of, name)
}
