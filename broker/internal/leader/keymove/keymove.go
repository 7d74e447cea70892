// Package keymove decides whether a shard can give up the keys that a new list of shards takes from it.
//
// The state has only the hashes of keys, so the check reads messages from the log, without the journal lock. Jobs that
// change meanwhile are not missed: the check covers delayed messages before the queues into which they move, and its
// owner shows it every message that is sent until the list is stored.
package keymove

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/scheduler"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// pageSize is how many jobs or keys one hold of the lock looks at.
const pageSize = 1024

var errAbandoned = errors.New("the check of the keys was abandoned")

// Check is the check of one change of the list.
type Check struct {
	nd        *node.Node
	client    request.Client
	old, next *state.Shards
	topics    map[uint32]topic // by id
	sendRisk  error            // of the first send that NoteSend objects to; guarded by the journal lock
}

type topic struct {
	name    string
	readers []reader
}

// reader is a subscription whose group relies on having all open jobs of a key.
type reader struct {
	subID      uint32
	group      string
	queues     int
	isAssigned bool // the order is that of a queue, which a key selects as an order key does
	isOrdered  bool // otherwise it only limits its keys
}

// New begins a check for the list next on behalf of a client. The caller holds the lock.
func New(nd *node.Node, client request.Client, next *state.Shards) *Check {
	st := nd.State
	c := &Check{nd: nd, client: client, old: st.Shards(), next: next, topics: map[uint32]topic{}}
	for _, topicSlot := range st.Topics.Sorted() {
		id, t := st.Topics.At(topicSlot).ID, topic{name: st.Topics.Name(topicSlot)}
		if st.Topics.HoldsDeadLetters(topicSlot) { // only the broker sends to it
			continue
		}
		for _, subSlot := range st.Leases.Subs.OfTopic(id) {
			sub := st.Leases.At(subSlot)
			g, _ := st.Sessions.GroupByID(sub.Group)
			if (g.Rules.Assigned || st.Leases.Keys.LimitsKeys(g.ID)) && !nd.IsUnsubscribed(subSlot) {
				t.readers = append(t.readers, reader{
					subID: sub.ID, group: st.Sessions.GroupName(g.ID), queues: len(st.Topics.QueuesOf(topicSlot)),
					isAssigned: g.Rules.Assigned, isOrdered: g.Rules.Ordered || g.Rules.Assigned,
				})
			}
		}
		c.topics[id] = t
	}
	return c
}

// Run looks at the stored messages, and returns a refusal if a key that moves is in use. It takes the lock.
func (c *Check) Run() error {
	for id, t := range c.topics {
		if err := c.checkDelayed(id, t); err != nil {
			return err
		}
		for _, r := range t.readers {
			for q := range uint16(r.queues) {
				if err := c.checkOpenJobs(id, r, q); err != nil {
					return err
				}
			}
		}
	}
	return c.checkUniqueKeys()
}

// NoteSend looks at a message that was stored after New. The caller holds the lock.
func (c *Check) NoteSend(topicSlot uint32, payload []byte) {
	if c.sendRisk == nil {
		topics := c.nd.State.Topics
		c.sendRisk = c.riskOfNew(topic{topics.Name(topicSlot), c.topics[topics.At(topicSlot).ID].readers}, payload)
	}
}

// SendRisk returns a refusal if a message of NoteSend has put a key to use that moves. The caller holds the lock.
func (c *Check) SendRisk() error { return c.sendRisk }

// riskOfNew returns the refusal for a message that no group has started yet, or nil.
func (c *Check) riskOfNew(t topic, payload []byte) error {
	var v codec.View
	if v.Parse(payload) != nil {
		return nil
	}
	for _, r := range t.readers {
		if err := c.riskOfOpenJob(t.name, r, &v); err != nil {
			return err
		}
	}
	return c.riskOfUniqueKey(t.name, &v)
}

func (c *Check) riskOfOpenJob(topic string, r reader, v *codec.View) error {
	key := v.OrderKey
	if r.isAssigned && len(key) == 0 {
		key = v.Key
	}
	if len(key) == 0 || bytes.HasPrefix(key, []byte(codec.GatewayQueuePrefix)) || !c.old.LosesKey(c.next, key) {
		return nil
	}
	risk := "run beside"
	if r.isOrdered {
		risk = "overtake"
	}
	return refusal("new jobs with the key %.40q could %s the open jobs of group %s in topic %s", key, risk, r.group, topic)
}

func (c *Check) riskOfUniqueKey(topic string, v *codec.View) error {
	// A generated key only covers the retries of one send, which go to the same shard.
	isUsersKey := len(v.UniqueKey) > 0 && !v.HasGeneratedUniqueKey() && !v.HasGatewayUniqueKey()
	if !isUsersKey || !c.old.LosesKey(c.next, protocol.RoutingKey(v.OrderKey, v.Key, v.UniqueKey)) {
		return nil
	}
	return refusal("topic %s has live unique keys, such as %.40q, which another shard would not know", topic, v.UniqueKey)
}

func refusal(format string, args ...any) error {
	return request.Refusal(protocol.Invalid, 0, fmt.Sprintf(format, args...))
}

// interruption returns an error if nobody waits for the result any more, or if the check would delay a shutdown or a move.
func (c *Check) interruption() error {
	switch {
	case c.client.Gone():
		return errAbandoned
	case c.nd.Stopping():
		return node.ErrStopping
	}
	return c.nd.Ctx.Err()
}

// checkDelayed covers both the order and the unique keys of a topic's delayed messages.
func (c *Check) checkDelayed(id uint32, t topic) error {
	listID, from := rand.Uint64()|1, scheduler.ListPlace{}
	for {
		page, err := c.nd.Reader.Delays.ListPage(c.nd.Ctx, id, scheduler.Match{}, listID, from, pageSize)
		if err != nil {
			return node.UnreadableNow(err)
		}
		if err := c.interruption(); err != nil {
			return err
		}
		for i, row := range page.Rows {
			if len(t.readers) == 0 && page.UniqueKeys[i] == "" {
				continue
			}
			raw, err := c.nd.Reader.Delays.Read(c.nd.Ctx, id, protocol.DelayRef{Handle: row.Handle, MessageID: row.MessageID})
			if err != nil {
				return node.UnreadableNow(err)
			}
			if raw == nil { // it is no longer delayed
				continue
			}
			if err := c.riskOfNew(t, raw[codec.HeaderBytes+codec.DelayedAssignedBytes:codec.ParseHeader(raw).Length]); err != nil {
				return err
			}
		}
		if page.Next == 0 {
			return nil
		}
		from = scheduler.ListPlace{DueMs: int64(page.Rows[len(page.Rows)-1].DueMs), Behind: page.Next}
	}
}

// checkOpenJobs covers the jobs that a queue has when it is called.
func (c *Check) checkOpenJobs(topicID uint32, r reader, q uint16) error {
	var end uint64
	c.nd.Hold(func(tx *journal.Tx) {
		if slot, ok := tx.State.Topics.QueueSlot(topicID, q); ok {
			end = tx.State.Topics.Queue(slot).Next
		}
	})
	for from := uint64(0); from < end; {
		var offsets []uint64
		c.nd.Hold(func(tx *journal.Tx) { offsets, from = openOffsets(tx.State, r.subID, q, from, end) })
		for _, offset := range offsets {
			if err := c.checkOpenJob(state.MessageName{Topic: topicID, Queue: q, Offset: offset}, r); err != nil {
				return err
			}
		}
		if err := c.interruption(); err != nil {
			return err
		}
	}
	return nil
}

// openOffsets returns a page of the jobs that a later job of their key must wait for, and where the next page begins.
func openOffsets(st *state.State, subID uint32, q uint16, from, end uint64) (offsets []uint64, next uint64) {
	slot, ok := st.Leases.Subs.SlotOf(subID)
	if !ok {
		return nil, end
	}
	holdsDead, left := st.Leases.Keys.HoldsDead(st.Leases.At(slot).Group), pageSize
	visit := func(offset uint64) bool {
		if l := st.Leases.Look(slot, q, offset); l.IsOpen() || holdsDead && l.Progress == lease.Dead {
			offsets = append(offsets, offset)
		}
		next, left = offset+1, left-1
		return left > 0
	}
	cursor := st.Leases.Position(slot, q).Next
	st.Leases.UnsettledBetween(slot, q, from, min(cursor, end), visit)
	for offset := max(from, cursor); offset < end && left > 0; offset++ {
		visit(offset)
	}
	if left > 0 {
		next = end
	}
	return offsets, next
}

func (c *Check) checkOpenJob(name state.MessageName, r reader) error {
	var v codec.View
	entry, err := c.nd.Messages.Entry(name, consumequeue.Entry{})
	if err == nil && (r.isAssigned || entry.OrderHash != 0) {
		err = c.read(name, entry, &v)
	}
	switch {
	case errors.Is(err, stored.ErrLater):
		return node.Unreadable(name, err)
	case err != nil: // the message is deleted or damaged, so it will never run
		return nil
	}
	return c.riskOfOpenJob(c.topics[name.Topic].name, r, &v)
}

func (c *Check) read(name state.MessageName, known consumequeue.Entry, v *codec.View) error {
	m, err := c.nd.Messages.Record(name, known)
	if err != nil {
		return err
	}
	return v.Parse(m.Payload())
}

// checkUniqueKeys covers the live unique keys whose messages are not delayed.
func (c *Check) checkUniqueKeys() error {
	for from := uint32(1); from != 0; {
		var holders []state.MessageName
		c.nd.Hold(func(tx *journal.Tx) {
			holders, from = tx.State.HoldersOfLiveKeys(from, pageSize, c.nd.StampMs(), c.nd.Now())
		})
		for _, name := range holders {
			if err := c.checkUniqueKey(name); err != nil {
				return err
			}
		}
		if err := c.interruption(); err != nil {
			return err
		}
	}
	return nil
}

func (c *Check) checkUniqueKey(holder state.MessageName) error {
	t, ok := c.topics[holder.Topic]
	if !ok {
		return nil
	}
	var v codec.View
	err := stored.ErrGone
	if holder.Queue&state.PlaceDelayed == 0 {
		err = c.read(holder, consumequeue.Entry{}, &v)
	}
	switch {
	case errors.Is(err, stored.ErrLater):
		return node.Unreadable(holder, err)
	case err != nil:
		return refusal("topic %s has live unique keys whose messages are gone, and which another shard may need", t.name)
	}
	return c.riskOfUniqueKey(t.name, &v)
}
