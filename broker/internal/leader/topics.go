package leader

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/broker/internal/leader/deadletter"
	"github.com/leasemq/leasemq/broker/internal/leader/priority"
	"github.com/leasemq/leasemq/broker/internal/leader/send"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// admin creates, changes and deletes topics, groups and users.
type admin struct{ *Leader }

// createTopic checks the name and the topic limit of user u, and appends the record of a new topic.
func (ad *admin) createTopic(u *access.User, name string, queues uint16, uniqueKeyMs uint32) (slot uint32, err error) {
	if err := protocol.CheckName("topic", name); err != nil {
		return 0, err
	}
	if err := ad.checkUserTopics(u); err != nil {
		return 0, err
	}
	return ad.makeTopic(name, queues, uniqueKeyMs)
}

// makeDeadTopic appends the record of a new %DLQ% topic.
func (ad *admin) makeDeadTopic(name string) (slot uint32, err error) {
	return ad.makeTopic(name, 1, deadletter.TopicKeyMs)
}

// makeTopic is createTopic without the checks of the name and the user.
func (ad *admin) makeTopic(name string, queues uint16, uniqueKeyMs uint32) (slot uint32, err error) {
	t := ad.State.Topics
	if t.Count() >= ad.Limits.Topics {
		return 0, node.AtLimit("topics", "topics", ad.Limits.Topics)
	}
	if t.QueueCount()+int(queues) > ad.Limits.Queues {
		return 0, node.AtLimit("queues of all topics", "queues", ad.Limits.Queues)
	}
	if err := ad.Tx.Admit(node.NewState(node.SmallRecordBytes)); err != nil {
		return 0, err
	}
	rec := codec.Topic{
		Op: codec.OpCreate, ID: t.NextID(), Queues: queues,
		UniqueKeyMs: cmp.Or(uniqueKeyMs, protocol.DefaultUniqueKeyMs), Name: []byte(name),
	}
	ad.Tx.Append(&rec)
	slot = t.SlotOf(rec.ID)
	ad.AddQueues(slot)
	return slot, nil
}

func (ad *admin) handleCreateTopic(o *request.Request, r *protocol.CreateTopicRequest) {
	if _, taken := ad.State.Topics.Named(r.Name); taken {
		o.Refuse(protocol.TopicExists, 0, "the topic exists")
		return
	}
	_, err := ad.createTopic(o.User, r.Name, r.Queues, r.UniqueKeyMs)
	o.Refused(err)
}

// stating wraps the handler of a request that can state the unique key time of a topic, so that this is noted.
func stating[R any](ad *admin, handle func(*request.Request, R), stated func(R) (topic string, forMs uint32)) func(*request.Request, R) {
	return func(o *request.Request, r R) {
		topic, forMs := stated(r) // before the handler fills in a default
		_, exists := ad.State.Topics.Named(topic)
		before := ad.Log.Appended()
		handle(o, r)
		// Once a part is appended, the rest must not be refused.
		if forMs != 0 && o.Status == protocol.OK && (ad.Log.Appended() != before || ad.Tx.Admit(node.NewState(node.SmallRecordBytes)) == nil) {
			ad.sender.NoteStatedTime(topic, forMs, !exists)
		}
	}
}

func (ad *admin) updateTopic(o *request.Request, r *protocol.UpdateTopicRequest) {
	t := ad.State.Topics
	slot, ok := ad.Topic(o, r.Name)
	if !ok {
		return
	}
	have := t.At(slot).Queues
	queues, err := priority.QueuesAfter(t.At(slot), r.Queues)
	uniqueKeyMs := cmp.Or(r.UniqueKeyMs, t.At(slot).UniqueKeyMs)
	more := int(queues) - int(have)
	switch {
	case o.Refused(err):
		return
	case more < 0:
		o.Refuse(protocol.Invalid, uint64(have),
			fmt.Sprintf("the number of queues cannot be reduced: the topic has %d", have))
		return
	case more == 0 && uniqueKeyMs == t.At(slot).UniqueKeyMs:
		return
	case t.QueueCount()+more > ad.Limits.Queues:
		o.Refused(node.AtLimit("queues of all topics", "queues", ad.Limits.Queues))
		return
	case ad.State.Leases.Cursors()+more*len(ad.subs.ofTopic(slot)) > ad.Limits.Cursors:
		o.Refused(ad.subs.tooManyCursors())
		return
	case o.Refused(ad.Tx.Admit(node.NewState(node.SmallRecordBytes))):
		return
	}
	// Keep keys on their queues, in order.
	if x := t.At(slot); more > 0 && x.KeyQueues == 0 {
		ad.Tx.Append(x.RulesRecord(x.Rules, have))
	}
	rec := codec.Topic{
		Op: codec.OpUpdate, ID: t.At(slot).ID, Queues: queues, UniqueKeyMs: uniqueKeyMs, Name: []byte(r.Name),
	}
	ad.Tx.Append(&rec)
	ad.AddQueues(slot)
	for _, n := range ad.State.Assigned.OfTopic(rec.ID) {
		ad.shares.MarkUneven(n)
	}
}

func (ad *admin) deleteTopic(o *request.Request, r *protocol.NameRequest) {
	t := ad.State.Topics
	slot, ok := ad.Topic(o, r.Name)
	if !ok {
		return
	}
	ad.noteMessagesOf(o, slot)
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
	if err != nil && ad.isEmpty(slot) {
		o.Refused(err)
		return
	}
	ad.noteMessagesOf(o, slot)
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

// isEmpty reports whether a topic has no message that is queued, delayed or kept for a group.
func (ad *admin) isEmpty(topicSlot uint32) bool {
	empty := ad.State.Delayed.OfTopic(ad.State.Topics.At(topicSlot).ID) == 0
	for q, span := range ad.SpansOf(topicSlot) {
		empty = empty && span.Begin == span.Next
		for _, sub := range ad.subs.ofTopic(topicSlot) {
			ad.State.Leases.UnsettledBetween(sub, uint16(q), 0, span.Begin, func(uint64) bool {
				empty = false
				return false
			})
		}
	}
	return empty
}

// putTopic creates or updates a topic and its limits, which internal/storage/retention/topics.go enforces.
func (ad *admin) putTopic(o *request.Request, r *protocol.PutTopicRequest) {
	queues, err := priority.Prepare(ad.Node, r)
	if o.Refused(err) || o.Refused(ad.sender.PrepareUniqueUntil(r)) {
		return
	}
	before := ad.Log.Appended() // once a part is appended, the rest must not be refused
	if r.Create {
		ad.handleCreateTopic(o, &protocol.CreateTopicRequest{
			Name: r.Name, Queues: r.Queues, UniqueKeyMs: r.UniqueKeyMs,
		})
	} else {
		ad.updateTopic(o, &protocol.UpdateTopicRequest{Name: r.Name, Queues: r.Queues, UniqueKeyMs: r.UniqueKeyMs})
	}
	if o.Status != protocol.OK {
		return
	}
	slot, _ := ad.State.Topics.Named(r.Name)
	x := ad.State.Topics.At(slot)
	switch rules := x.Rules.With(r.Rules); {
	case rules == x.Rules:
	case ad.Log.Appended() == before && // limits can free disk space, so they are refused last
		o.Refused(ad.Tx.Admit(journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForDrops, What: "new state"})):
	default:
		ad.Tx.Append(x.RulesRecord(rules, x.KeyQueues))
	}
	if queues != 0 && o.Status == protocol.OK {
		ad.updateTopic(o, &protocol.UpdateTopicRequest{Name: r.Name, Queues: queues})
	}
}

// topicToUse returns the topic that a request names, and creates it if the request allows that.
func (ad *admin) topicToUse(o *request.Request, name string) (slot uint32, err error) {
	slot, ok := ad.State.Topics.Named(name)
	switch {
	case ok:
		return slot, nil
	case !o.Create, deadletter.IsTopic(name) && !ad.mayMakeDeadTopic(o.User, name):
		return 0, o.NotCreated(protocol.NamesOfTopics, name)
	case deadletter.IsTopic(name):
		slot, err = ad.makeDeadTopic(name)
	default:
		slot, err = ad.createTopic(o.User, name, send.NewTopicQueues, 0)
	}
	if err == nil {
		ad.noteFirstUse(o, "topic create", name, "")
	}
	return slot, err
}

// topicForMessages is topicToUse for a request that brings messages. If priorities is set, a new topic gets them.
func (ad *admin) topicForMessages(o *request.Request, name string, priorities bool) (slot uint32, err error) {
	if _, exists := ad.State.Topics.Named(name); exists || !o.Create || !priorities {
		return ad.topicToUse(o, name)
	}
	put := protocol.PutTopicRequest{
		Create: true, Name: name, Queues: send.NewTopicQueues,
		Rules: []protocol.TopicRuleValue{{Number: protocol.TopicRulePriorities, Value: 1}},
	}
	queues, err := priority.Prepare(ad.Node, &put)
	if err != nil {
		return 0, err
	}
	if slot, err = ad.topicToUse(o, name); err != nil {
		return 0, err
	}
	x := ad.State.Topics.At(slot)
	ad.Tx.Append(x.RulesRecord(x.Rules.With(put.Rules), x.Queues))
	ad.Tx.Append(&codec.Topic{Op: codec.OpUpdate, ID: x.ID, Queues: queues, UniqueKeyMs: x.UniqueKeyMs, Name: []byte(name)})
	ad.AddQueues(slot)
	return slot, nil
}

// checkUserTopics refuses a new topic if user u has reached the limit on topics.
func (ad *admin) checkUserTopics(u *access.User) error {
	if u == nil || u.Limit(protocol.LimitTopics) == 0 {
		return nil
	}
	most, n := u.Limit(protocol.LimitTopics), uint64(0)
	ad.EntriesHandled += ad.State.Topics.Count() / node.LooksPerEntry
	for _, slot := range ad.State.Topics.Sorted() {
		name := ad.State.Topics.Name(slot)
		if !deadletter.IsTopic(name) && u.May(protocol.MayManage, protocol.NamesOfTopics, name) {
			n++
		}
	}
	if n < most {
		return nil
	}
	ad.Stats.OverUserLimit[protocol.LimitTopics].Add(1)
	return request.Refusal(protocol.LimitExceeded, most,
		fmt.Sprintf("user %s may have %d topics, and has %d", u.Name, most, n))
}

// mayMakeDeadTopic reports whether a user may create a %DLQ% topic. These topics do not count against the user's limit,
// so a user with a limit may create them only for existing groups.
func (ad *admin) mayMakeDeadTopic(u *access.User, name string) bool {
	_, exists := ad.State.Sessions.GroupNamed(strings.TrimPrefix(name, protocol.DeadLetterPrefix))
	return exists || u == nil || u.Limit(protocol.LimitTopics) == 0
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
