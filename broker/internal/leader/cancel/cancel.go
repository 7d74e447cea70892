// Package cancel decides which jobs a request cancels or retries early, and whether its user may do that.
package cancel

import (
	"github.com/leasemq/leasemq/broker/internal/leader/deadletter"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// Leader is what Requests needs from the other parts of the leader.
type Leader interface {
	// FlushCopies is deadletter.Copier.Flush. It is called without the journal lock.
	FlushCopies(subs func() []uint32)
	// CancelIn cancels distinct messages of the subscription in a slot, and notifies their holders.
	CancelIn(slot uint32, messages []codec.HeldMessage, topic string)
	// ServePops serves the waiting pops after a worker has appended records.
	ServePops()
}

// Requests serves CANCEL and CHANGE_OPEN.
type Requests struct {
	*node.Node
	leader Leader
}

// New returns the Requests of a node.
func New(nd *node.Node, leader Leader) *Requests { return &Requests{nd, leader} }

// cancellation is what a CANCEL needs after its message was found.
type cancellation struct {
	group    uint32 // 0: all groups
	topic    string // empty: any topic
	user     *access.User
	login    request.Login
	byGroup  bool // the user has the right to cancel in the group, and needs none for the topic
	features uint64
}

// Cancel decides a CANCEL. A worker searches the log for the message and then calls cancelFound.
func (rq *Requests) Cancel(o *request.Request, r *protocol.CancelRequest) {
	group, ok := rq.GroupOrAll(o, r.Group)
	if !ok {
		return
	}
	byGroup := o.Needs.Of == protocol.NamesOfGroups
	// The answer reveals whether the topic knows the key, and a right to a group does not allow that.
	if len(r.UniqueKey) > 0 && !request.CancelInTopic(r.Topic).HeldBy(o.User) && !o.Require(request.LookAtTopic(r.Topic)) {
		return
	}
	if o.Refused(rq.Tx.Admit(cancelNeed(1))) {
		return
	}
	c := &cancellation{
		group: group, topic: r.Topic, user: o.User, login: o.Client.Login(), byGroup: byGroup,
		features: o.Features,
	}
	rq.FindMessageThen(o, r.Find(), &protocol.CancelAnswer{},
		func(id codec.MessageID, found *node.FoundMessage) (protocol.Body, error) {
			rq.leader.FlushCopies(func() []uint32 { return rq.State.Leases.Subs.OfTopic(found.Topic) })
			return rq.cancelFound(id, found, c)
		})
}

// cancelNeed is what cancelling a message in some groups requires of the log.
func cancelNeed(groups int) journal.Need {
	return journal.Need{
		Bytes: node.SmallRecordBytes + groups*node.SettleBytes,
		Disk:  journal.ForDrops, What: "cancelling a message",
	}
}

// cancelFound cancels a message. It uses one write, so that a refusal leaves every group unchanged. It takes the lock.
func (rq *Requests) cancelFound(id codec.MessageID, found *node.FoundMessage, c *cancellation) (protocol.Body, error) {
	rq.Lock()
	defer rq.Unlock()
	a := &protocol.CancelAnswer{}
	topicSlot, ok := rq.State.Topics.WithID(found.Topic)
	if found.State == protocol.MessageUnknown || !ok {
		return a, nil
	}
	topic := rq.State.Topics.Name(topicSlot)
	if c.topic != "" && c.topic != topic {
		return a, nil
	}
	if _, groupReads := rq.State.Leases.Find(c.group, found.Topic); !c.byGroup || !groupReads {
		err := c.login.Check(request.CancelInTopic(topic))
		if err != nil && !request.MaySee(c.user, protocol.NamesOfTopics, topic) {
			return a, nil
		} else if err != nil && !c.byGroup {
			return nil, err
		}
	}
	*a = protocol.CancelAnswer{
		State: found.State, MessageID: id, Topic: topic,
		Queue: found.Queue, Offset: found.Offset, Handle: uint64(found.Handle),
	}
	if found.State != protocol.MessageQueued {
		return a, nil
	}
	nowMs := rq.NowMs()
	var open []uint32 // subscriptions in which the message can be cancelled
	for _, slot := range rq.State.Leases.Subs.OfTopic(found.Topic) {
		if of := rq.State.Leases.At(slot).Group; c.group != 0 && of != c.group {
			continue
		}
		was := rq.StateInGroup(slot, found, nowMs, c.features)
		x := protocol.CancelledIn{Group: was.Group, Was: was.State}
		if !request.MaySee(c.user, protocol.NamesOfGroups, x.Group) {
			x.Group = request.HiddenText
		}
		switch was.State {
		case protocol.GroupWaiting, protocol.GroupRunning, protocol.GroupSuspended, protocol.GroupDead:
			x.Cancelled, open = true, append(open, slot)
		}
		a.Groups = append(a.Groups, x)
		if c.features&protocol.FeatureEndings != 0 {
			a.Endings = append(a.Endings, rq.EndingInGroup(slot, found))
		}
	}
	if len(open) == 0 {
		return a, nil
	}
	_, err := rq.Tx.Write(cancelNeed(len(open)), func(*journal.Tx) {
		for _, slot := range open {
			rq.leader.CancelIn(slot, []codec.HeldMessage{{Queue: found.Queue, Offset: found.Offset}}, a.Topic)
		}
	})
	rq.leader.ServePops()
	return a, err
}

// ChangeOpen decides a CHANGE_OPEN.
func (rq *Requests) ChangeOpen(o *request.Request, r *protocol.ChangeOpenRequest) {
	sub, ok := rq.Subscription(o, r.Messages.Group, r.Messages.Topic)
	if !ok {
		return
	}
	list, answer := deadletter.SelectOpen(rq.Node, &sub, r)
	need := cancelNeed(1)
	if r.Change == protocol.RetryNow {
		need = journal.Need{Disk: journal.ForState, What: "early retries"}
	}
	need.Bytes = o.Reserved
	switch {
	case len(list) == 0:
	case o.Refused(rq.Tx.Admit(need)), o.Refused(deadletter.CheckRoomToCancel(rq.Node, &sub, list)):
		return
	case r.Change == protocol.RetryNow:
		rq.Tx.Append(&codec.RetryNow{Sub: sub.ID, Messages: list})
	default:
		rq.leader.CancelIn(sub.Slot, list, r.Messages.Topic)
	}
	o.Reply(answer)
}
