package leader

import (
	"github.com/leasemq/leasemq/broker/internal/leader/deadletter"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// cancellation is what a CANCEL needs after its message was found.
type cancellation struct {
	group    uint32 // 0: all groups
	topic    string // empty: any topic
	user     *access.User
	login    request.Login
	byGroup  bool // the user has the right to cancel in the group, and needs none for the topic
	features uint64
}

// cancel decides a CANCEL. A worker searches the log for the message and then calls cancelFound.
func (ad *admin) cancel(o *request.Request, r *protocol.CancelRequest) {
	group, ok := ad.GroupOrAll(o, r.Group)
	if !ok {
		return
	}
	byGroup := o.Needs.Of == protocol.NamesOfGroups
	// The answer reveals whether the topic knows the key, and a right to a group does not allow that.
	if len(r.UniqueKey) > 0 && !request.CancelInTopic(r.Topic).HeldBy(o.User) && !o.Require(request.LookAtTopic(r.Topic)) {
		return
	}
	if o.Refused(ad.Tx.Admit(cancelNeed(1))) {
		return
	}
	c := &cancellation{
		group: group, topic: r.Topic, user: o.User, login: o.Client.Login(), byGroup: byGroup,
		features: o.Features,
	}
	ad.FindMessageThen(o, r.Find(), &protocol.CancelAnswer{},
		func(id codec.MessageID, found *node.FoundMessage) (protocol.Body, error) {
			ad.copier.Flush(func() []uint32 { return ad.State.Leases.Subs.OfTopic(found.Topic) })
			return ad.cancelFound(id, found, c)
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
func (ad *admin) cancelFound(id codec.MessageID, found *node.FoundMessage, c *cancellation) (protocol.Body, error) {
	ad.Lock()
	defer ad.Unlock()
	a := &protocol.CancelAnswer{}
	topicSlot, ok := ad.State.Topics.WithID(found.Topic)
	if found.State == protocol.MessageUnknown || !ok {
		return a, nil
	}
	topic := ad.State.Topics.Name(topicSlot)
	if c.topic != "" && c.topic != topic {
		return a, nil
	}
	if _, groupReads := ad.State.Leases.Find(c.group, found.Topic); !c.byGroup || !groupReads {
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
	nowMs := ad.NowMs()
	var open []uint32 // subscriptions in which the message can be cancelled
	for _, slot := range ad.State.Leases.Subs.OfTopic(found.Topic) {
		if of := ad.State.Leases.At(slot).Group; c.group != 0 && of != c.group {
			continue
		}
		was := ad.StateInGroup(slot, found, nowMs, c.features)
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
			a.Endings = append(a.Endings, ad.EndingInGroup(slot, found))
		}
	}
	if len(open) == 0 {
		return a, nil
	}
	_, err := ad.Tx.Write(cancelNeed(len(open)), func(*journal.Tx) {
		for _, slot := range open {
			ad.cancelIn(slot, []codec.HeldMessage{{Queue: found.Queue, Offset: found.Offset}}, a.Topic)
		}
	})
	ad.serveWaitingPops()
	return a, err
}

// cancelIn cancels distinct messages of one subscription, whose tokens it fills in, and notifies their holders.
func (ad *admin) cancelIn(slot uint32, messages []codec.HeldMessage, topic string) {
	sub := ad.State.Leases.At(slot)
	var held []*protocol.Cancelled
	for i := range messages {
		m := &messages[i]
		l := ad.State.Leases.Look(slot, m.Queue, m.Offset)
		if m.Token = l.Token; l.Progress == lease.Leased {
			session := ad.State.Sessions.SessionAt(l.Holder).ID
			held = append(held, &protocol.Cancelled{
				Session: session, Token: m.Token, Queue: m.Queue, Offset: m.Offset, Topic: topic,
			})
		}
	}
	ad.shares.Cancelling(slot, messages, func() {
		ad.Tx.Append(&codec.Discard{Sub: sub.ID, Cause: codec.DiscardCancelled, Messages: messages})
	})
	ad.Stats.Cancelled.Add(uint64(len(messages)))
	for _, m := range messages { // a requeued message makes room under the limit on the unsettled messages of its queue
		ad.subs.markActive(slot, m.Queue)
	}
	for _, push := range held {
		ad.subs.leaseEnded(sub.ID, push.Queue, push.Session)
		ad.notify(push.Session, protocol.OpCancelled, push)
	}
}

// changeOpen decides a CHANGE_OPEN.
func (ad *admin) changeOpen(o *request.Request, r *protocol.ChangeOpenRequest) {
	sub, ok := ad.Subscription(o, r.Messages.Group, r.Messages.Topic)
	if !ok {
		return
	}
	list, answer := deadletter.SelectOpen(ad.Node, &sub, r)
	need := cancelNeed(1)
	if r.Change == protocol.RetryNow {
		need = journal.Need{Disk: journal.ForState, What: "early retries"}
	}
	need.Bytes = o.Reserved
	switch {
	case len(list) == 0:
	case o.Refused(ad.Tx.Admit(need)), o.Refused(deadletter.CheckRoomToCancel(ad.Node, &sub, list)):
		return
	case r.Change == protocol.RetryNow:
		ad.Tx.Append(&codec.RetryNow{Sub: sub.ID, Messages: list})
	default:
		ad.cancelIn(sub.Slot, list, r.Messages.Topic)
	}
	o.Reply(answer)
}
