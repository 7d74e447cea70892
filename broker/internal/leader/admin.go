package leader

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// admin makes the administrative changes that end leases, pops or subscriptions. Packages topics, groups, users, shards
// and cancel make the others.
type admin struct{ *Leader }

func (ad *admin) deleteTopic(o *request.Request, r *protocol.NameRequest) {
	t := ad.State.Topics
	slot, ok := ad.Topic(o, r.Name)
	if !ok {
		return
	}
	ad.topics.NoteMessagesOf(o, slot)
	id := t.At(slot).ID
	subs, queues, groups := slices.Clone(ad.subs.ofTopic(slot)), slices.Clone(t.QueuesOf(slot)), ad.subs.groupsOf(id)
	ad.Delays.ForgetTopic(ad.Tx, id)
	notifyHolders := ad.revokeTopic(slot)
	rec := codec.Topic{Op: codec.OpDelete, ID: id, Name: []byte(r.Name)}
	members := map[uint32][]uint64{} // by group; includes members without a queue, which get no other push
	for _, n := range ad.State.Assigned.OfTopic(id) {
		members[n.Group] = slices.Collect(ad.State.Assigned.Find(n).Members.All())
		ad.shares.MarkUneven(n)
	}
	ad.Tx.Append(&rec)
	notifyHolders()
	for _, group := range slices.Sorted(maps.Keys(members)) {
		ad.shares.NotifyQueuesChanged(group, r.Name, members[group])
	}
	for _, sub := range subs { // after the append, because the answers depend on the record
		ad.subs.drop(sub, errTopicDeleted)
	}
	ad.DropQueues(id, queues)
	ad.Tasks.Forget(0, id)
	ad.subs.leasesEnded(groups)
	ad.Retention.VacateTopic(id)
}

// purgeTopic removes all messages of a topic and revokes their leases. Groups continue with the next new message.
func (ad *admin) purgeTopic(o *request.Request, r *protocol.NameRequest) {
	t := ad.State.Topics
	slot, ok := ad.Topic(o, r.Name)
	if !ok {
		return
	}
	// The purge of an empty topic would take disk space that acks need, and free none.
	err := ad.Tx.Admit(journal.Need{
		Bytes: node.SmallRecordBytes, Disk: journal.ForDrops, What: "the purge of a topic that is empty",
	})
	if err != nil && ad.topics.IsEmpty(slot) {
		o.Refused(err)
		return
	}
	ad.topics.NoteMessagesOf(o, slot)
	ad.Delays.ForgetTopic(ad.Tx, t.At(slot).ID)
	notifyHolders := ad.revokeTopic(slot)
	rec := codec.Topic{Op: codec.OpPurge, ID: t.At(slot).ID, Queues: t.At(slot).Queues, Name: []byte(r.Name)}
	waited := ad.subs.dropForPurge(slot) // the clients pop again and find the new subscription
	ad.Tx.Append(&rec)
	notifyHolders()
	ad.pops.answerWithdrawn(waited)
	for _, sub := range ad.State.Leases.Subs.OfTopic(rec.ID) {
		ad.subs.add(sub)
	}
	shares := ad.State.Assigned.OfTopic(rec.ID)
	for i, q := range t.QueuesOf(slot) {
		ad.RemoveEntries(q, t.Queue(q).Begin)
		for _, n := range shares {
			ad.shares.RenewClaims(n, uint16(i))
		}
	}
	ad.subs.leasesEnded(ad.subs.groupsOf(rec.ID))
	ad.Retention.VacateTopic(rec.ID)
}

// revokeTopic holds the keys of all leases of a topic whose messages are about to be removed. The caller calls
// notifyHolders after it has appended the removal, so that the holders stop their handlers.
func (ad *admin) revokeTopic(topicSlot uint32) (notifyHolders func()) {
	topic, pushes := ad.State.Topics.Name(topicSlot), []request.Push(nil)
	for _, slot := range ad.subs.ofTopic(topicSlot) {
		list := ad.keys.LeasesOfSub(slot)
		ad.keys.Begin(list)
		for _, x := range list {
			pushes = append(pushes, request.Push{Session: x.Session, Body: &protocol.Cancelled{
				Session: x.Session, Token: x.Token, Queue: x.Queue, Offset: x.Offset, Topic: topic,
			}})
		}
	}
	return func() { ad.notifyAll(protocol.OpCancelled, pushes...) }
}

func (ad *admin) deleteGroup(o *request.Request, r *protocol.NameRequest) {
	g, ok := ad.Group(o, r.Name)
	if !ok {
		return
	}
	if g.Live > 0 {
		// Ending all sessions would hold the lock for an unbounded time, and the request is probably a mistake.
		o.Refuse(protocol.Invalid, uint64(g.Live), fmt.Sprintf("the group has %d live sessions", g.Live))
		return
	}
	subs := slices.Clone(ad.State.Leases.Subs.OfGroup(g.ID))
	ad.topics.NoteFinished(subs)
	ad.Tx.Append(&codec.Group{Op: codec.OpDelete, ID: g.ID, Name: []byte(r.Name)})
	ad.Retention.Dismiss(g.ID)
	ad.keys.ForgetGroup(g.ID)
	delete(ad.Measures.Groups, g.ID)
	ad.Tasks.Forget(g.ID, 0)
	ad.declarations.GroupDeleted(g.ID)
	ad.subs.groupDeleted(g.ID, subs)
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
