// Package topics creates topics and changes their settings. The leader deletes and purges them, because that ends
// leases and pops. The caller must hold the journal lock.
package topics

import (
	"cmp"
	"fmt"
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

// Leader is what Topics needs from the other parts of the leader.
type Leader interface {
	// QueuesAdded reports that a topic may have got further queues.
	QueuesAdded(topic uint32)
	// CreatedByUse reports that a request has created the missing topic that it names.
	CreatedByUse(o *request.Request, topic string)
	// PrepareUniqueUntil and NoteStatedTime are the methods of send.Sender.
	PrepareUniqueUntil(r *protocol.PutTopicRequest) error
	NoteStatedTime(topic string, forMs uint32, isNew bool)
}

// Topics administers the topics of a node.
type Topics struct {
	*node.Node
	leader Leader
}

// New returns the Topics of a node.
func New(nd *node.Node, leader Leader) *Topics { return &Topics{nd, leader} }

// createTopic checks the name and the topic limit of user u, and appends the record of a new topic.
func (tp *Topics) createTopic(u *access.User, name string, queues uint16, uniqueKeyMs uint32) (slot uint32, err error) {
	if err := protocol.CheckName("topic", name); err != nil {
		return 0, err
	}
	if err := tp.checkUserTopics(u); err != nil {
		return 0, err
	}
	return tp.makeTopic(name, queues, uniqueKeyMs)
}

// CreateDead appends the record of a new %DLQ% topic.
func (tp *Topics) CreateDead(name string) (slot uint32, err error) {
	return tp.makeTopic(name, 1, deadletter.TopicKeyMs)
}

// makeTopic is createTopic without the checks of the name and the user.
func (tp *Topics) makeTopic(name string, queues uint16, uniqueKeyMs uint32) (slot uint32, err error) {
	t := tp.State.Topics
	if t.Count() >= tp.Limits.Topics {
		return 0, node.AtLimit("topics", "topics", tp.Limits.Topics)
	}
	if t.QueueCount()+int(queues) > tp.Limits.Queues {
		return 0, node.AtLimit("queues of all topics", "queues", tp.Limits.Queues)
	}
	if err := tp.Tx.Admit(node.NewState(node.SmallRecordBytes)); err != nil {
		return 0, err
	}
	rec := codec.Topic{
		Op: codec.OpCreate, ID: t.NextID(), Queues: queues,
		UniqueKeyMs: cmp.Or(uniqueKeyMs, protocol.DefaultUniqueKeyMs), Name: []byte(name),
	}
	tp.Tx.Append(&rec)
	slot = t.SlotOf(rec.ID)
	tp.AddQueues(slot)
	return slot, nil
}

// Create serves CREATE_TOPIC.
func (tp *Topics) Create(o *request.Request, r *protocol.CreateTopicRequest) {
	if _, taken := tp.State.Topics.Named(r.Name); taken {
		o.Refuse(protocol.TopicExists, 0, "the topic exists")
		return
	}
	_, err := tp.createTopic(o.User, r.Name, r.Queues, r.UniqueKeyMs)
	o.Refused(err)
}

// Stating wraps the handler of a request that can state the unique key time of a topic, so that this is noted.
func Stating[R any](
	tp *Topics, handle func(*request.Request, R), stated func(R) (topic string, forMs uint32),
) func(*request.Request, R) {
	return func(o *request.Request, r R) {
		topic, forMs := stated(r) // before the handler fills in a default
		_, exists := tp.State.Topics.Named(topic)
		before := tp.Log.Appended()
		handle(o, r)
		// Once a part is appended, the rest must not be refused.
		if forMs != 0 && o.Status == protocol.OK &&
			(tp.Log.Appended() != before || tp.Tx.Admit(node.NewState(node.SmallRecordBytes)) == nil) {
			tp.leader.NoteStatedTime(topic, forMs, !exists)
		}
	}
}

// Update serves UPDATE_TOPIC.
func (tp *Topics) Update(o *request.Request, r *protocol.UpdateTopicRequest) {
	t := tp.State.Topics
	slot, ok := tp.Topic(o, r.Name)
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
	case t.QueueCount()+more > tp.Limits.Queues:
		o.Refused(node.AtLimit("queues of all topics", "queues", tp.Limits.Queues))
		return
	case tp.State.Leases.Cursors()+more*len(tp.State.Leases.Subs.OfTopic(t.At(slot).ID)) > tp.Limits.Cursors:
		o.Refused(tp.TooManyCursors())
		return
	case o.Refused(tp.Tx.Admit(node.NewState(node.SmallRecordBytes))):
		return
	}
	// Keep keys on their queues, in order.
	if x := t.At(slot); more > 0 && x.KeyQueues == 0 {
		tp.Tx.Append(x.RulesRecord(x.Rules, have))
	}
	rec := codec.Topic{
		Op: codec.OpUpdate, ID: t.At(slot).ID, Queues: queues, UniqueKeyMs: uniqueKeyMs, Name: []byte(r.Name),
	}
	tp.Tx.Append(&rec)
	tp.AddQueues(slot)
	tp.leader.QueuesAdded(rec.ID)
}

// IsEmpty reports whether a topic has no message that is queued, delayed or kept for a group.
func (tp *Topics) IsEmpty(topicSlot uint32) bool {
	id := tp.State.Topics.At(topicSlot).ID
	empty := tp.State.Delayed.OfTopic(id) == 0
	for q, span := range tp.SpansOf(topicSlot) {
		empty = empty && span.Begin == span.Next
		for _, sub := range tp.State.Leases.Subs.OfTopic(id) {
			tp.State.Leases.UnsettledBetween(sub, uint16(q), 0, span.Begin, func(uint64) bool {
				empty = false
				return false
			})
		}
	}
	return empty
}

// Put creates or updates a topic and its limits, which internal/storage/retention/topics.go enforces.
func (tp *Topics) Put(o *request.Request, r *protocol.PutTopicRequest) {
	queues, err := priority.Prepare(tp.Node, r)
	if o.Refused(err) || o.Refused(tp.leader.PrepareUniqueUntil(r)) {
		return
	}
	before := tp.Log.Appended() // once a part is appended, the rest must not be refused
	if r.Create {
		tp.Create(o, &protocol.CreateTopicRequest{
			Name: r.Name, Queues: r.Queues, UniqueKeyMs: r.UniqueKeyMs,
		})
	} else {
		tp.Update(o, &protocol.UpdateTopicRequest{Name: r.Name, Queues: r.Queues, UniqueKeyMs: r.UniqueKeyMs})
	}
	if o.Status != protocol.OK {
		return
	}
	slot, _ := tp.State.Topics.Named(r.Name)
	x := tp.State.Topics.At(slot)
	switch rules := x.Rules.With(r.Rules); {
	case rules == x.Rules:
	case tp.Log.Appended() == before && // limits can free disk space, so they are refused last
		o.Refused(tp.Tx.Admit(journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForDrops, What: "new state"})):
	default:
		tp.Tx.Append(x.RulesRecord(rules, x.KeyQueues))
	}
	if queues != 0 && o.Status == protocol.OK {
		tp.Update(o, &protocol.UpdateTopicRequest{Name: r.Name, Queues: queues})
	}
}

// ToUse returns the topic that a request names, and creates it if the request allows that.
func (tp *Topics) ToUse(o *request.Request, name string) (slot uint32, err error) {
	slot, ok := tp.State.Topics.Named(name)
	switch {
	case ok:
		return slot, nil
	case !o.Create, deadletter.IsTopic(name) && !tp.mayMakeDeadTopic(o.User, name):
		return 0, o.NotCreated(protocol.NamesOfTopics, name)
	case deadletter.IsTopic(name):
		slot, err = tp.CreateDead(name)
	default:
		slot, err = tp.createTopic(o.User, name, send.NewTopicQueues, 0)
	}
	if err == nil {
		tp.leader.CreatedByUse(o, name)
	}
	return slot, err
}

// ForMessages is ToUse for a request that brings messages. If priorities is set, a new topic gets them.
func (tp *Topics) ForMessages(o *request.Request, name string, priorities bool) (slot uint32, err error) {
	if _, exists := tp.State.Topics.Named(name); exists || !o.Create || !priorities {
		return tp.ToUse(o, name)
	}
	put := protocol.PutTopicRequest{
		Create: true, Name: name, Queues: send.NewTopicQueues,
		Rules: []protocol.TopicRuleValue{{Number: protocol.TopicRulePriorities, Value: 1}},
	}
	queues, err := priority.Prepare(tp.Node, &put)
	if err != nil {
		return 0, err
	}
	if slot, err = tp.ToUse(o, name); err != nil {
		return 0, err
	}
	x := tp.State.Topics.At(slot)
	tp.Tx.Append(x.RulesRecord(x.Rules.With(put.Rules), x.Queues))
	tp.Tx.Append(&codec.Topic{
		Op: codec.OpUpdate, ID: x.ID, Queues: queues, UniqueKeyMs: x.UniqueKeyMs, Name: []byte(name),
	})
	tp.AddQueues(slot)
	return slot, nil
}

// checkUserTopics refuses a new topic if user u has reached the limit on topics.
func (tp *Topics) checkUserTopics(u *access.User) error {
	if u == nil || u.Limit(protocol.LimitTopics) == 0 {
		return nil
	}
	most, n := u.Limit(protocol.LimitTopics), uint64(0)
	tp.EntriesHandled += tp.State.Topics.Count() / node.LooksPerEntry
	for _, slot := range tp.State.Topics.Sorted() {
		name := tp.State.Topics.Name(slot)
		if !deadletter.IsTopic(name) && u.May(protocol.MayManage, protocol.NamesOfTopics, name) {
			n++
		}
	}
	if n < most {
		return nil
	}
	tp.Stats.OverUserLimit[protocol.LimitTopics].Add(1)
	return request.Refusal(protocol.LimitExceeded, most,
		fmt.Sprintf("user %s may have %d topics, and has %d", u.Name, most, n))
}

// mayMakeDeadTopic reports whether a user may create a %DLQ% topic. These topics do not count against the user's limit,
// so a user with a limit may create them only for existing groups.
func (tp *Topics) mayMakeDeadTopic(u *access.User, name string) bool {
	_, exists := tp.State.Sessions.GroupNamed(strings.TrimPrefix(name, protocol.DeadLetterPrefix))
	return exists || u == nil || u.Limit(protocol.LimitTopics) == 0
}

// NoteMessagesOf adds the number of messages in a topic to the request's action log entry.
func (tp *Topics) NoteMessagesOf(o *request.Request, topicSlot uint32) {
	if o.Action == nil {
		return
	}
	for _, q := range tp.State.Topics.QueuesOf(topicSlot) {
		o.Action.Messages += tp.State.Topics.Queue(q).Next - tp.State.Topics.Queue(q).Begin
	}
}

// TooManyCursors returns the refusal of a subscription or a queue that would exceed the limit on cursors.
func (tp *Topics) TooManyCursors() error {
	return node.AtLimit("cursors, one for each queue and group that reads it", "cursors", tp.Limits.Cursors)
}
