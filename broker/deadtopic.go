package broker

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/background"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/dedup"
	"github.com/leasemq/leasemq/history"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/state"
)

// A copy of each dead letter is sent to the topic %DLQ% of its group, in the order in which they died, so that
// programs can be told of them like of anything else. Whoever reads the topic settles the copy only: the dead letter
// stays until it is retried or dropped. Messages of such a topic that die again are not copied, or that would never
// end.

const (
	deadTopicEvery = 250 * time.Millisecond
	// deadTopicSlice is how many copies are made before the lock is asked for the next ones.
	deadTopicSlice = 100
	// deadTopicKeyMs is for how long a copy is recognised that a crash has let the broker make twice.
	deadTopicKeyMs = 60 * 60 * 1000
)

// Properties of the copy of a dead letter.
const (
	deadTopicProperty    = "leasemq-dead-topic"
	deadErrorProperty    = "leasemq-dead-error"
	deadEndProperty      = "leasemq-dead-cause"
	deadAttemptsProperty = "leasemq-dead-attempts"
	deadKeyProperty      = "leasemq-dead-unique-key"
	deadIDProperty       = "leasemq-dead-id"
)

// deadTopics is the background loop that makes the copies.
type deadTopics struct {
	background.Loop
	from uint32 // slot of the subscription that was looked at last
	idle uint32 // subscriptions that were looked at since the last copy
}

func (d *deadTopics) start(e *Engine) {
	d.Start(nil, func(run background.Run) time.Duration {
		for run.Current() && d.publish(e, run) {
		}
		return deadTopicEvery
	})
}

func (d *deadTopics) stop() {
	d.Stop()
	d.Wait()
}

// publish makes some copies, and tells whether there may be more to be made now.
func (d *deadTopics) publish(e *Engine, run background.Run) (more bool) {
	rows, group, more := d.next(e)
	if len(rows) > 0 || !more {
		d.idle = 0
	}
	reader := history.Reader{Log: e.log}
	for i := range rows {
		letter, ok, err := e.describeDead(&reader, &rows[i], true)
		var m *message
		if ok && err == nil {
			m, err = copyOfDead(&letter)
		}
		if err != nil {
			e.logger.Error("a dead letter cannot be copied to the topic of dead letters", "group", group, "topic", rows[i].topic, "queue", rows[i].name.Queue,
				"offset", rows[i].Offset, "error", err)
		}
		if !run.Current() || !e.publishOne(&rows[i], group, m) {
			return false // there is no room: the next step tries again
		}
	}
	return more
}

// next lists dead letters of one subscription of which there is no copy yet. It looks at some subscriptions only;
// more is false when it has looked at all in vain.
func (d *deadTopics) next(e *Engine) (rows []deadRow, group string, more bool) {
	sec := e.enter()
	defer sec.leave()
	leases := sec.State.Leases
	if e.failed.Load() || e.draining.Load() || leases.Unpublished() == 0 || !e.keepsAttempts() {
		return nil, "", false
	}
	subs := uint32(len(sec.subRun))
	for range subsSlice {
		if d.idle >= subs {
			return nil, "", false
		}
		d.idle++
		d.from = (d.from + 1) % subs
		if sec.subRun[d.from].id == 0 || leases.UnpublishedOf(d.from) == 0 {
			continue
		}
		sub := leases.At(d.from)
		topicSlot, _ := sec.State.Topics.WithID(sub.Topic)
		topic, group := sec.State.Topics.Name(topicSlot), sec.State.Sessions.GroupName(sub.Group)
		if !isDeadTopic(topic) && !sec.readyDeadTopic(group) {
			continue
		}
		leases.EachUnpublished(d.from, func(q uint16, letter lease.DeadLetter) bool {
			x := deadRow{DeadLetter: letter, sub: sub.ID, name: state.MessageName{Topic: sub.Topic, Queue: q, Offset: letter.Offset}, topic: topic}
			x.entry, x.copied = sec.State.Topics.CopyAt(sec.State.Topics.SlotOfQueue(sub.Topic, q), letter.Offset)
			rows = append(rows, x)
			return len(rows) < deadTopicSlice
		})
		return rows, group, true
	}
	return nil, "", true
}

func isDeadTopic(topic string) bool { return strings.HasPrefix(topic, protocol.DeadLetterPrefix) }

// hasRoomForCopy tells whether a topic of dead letters may have another unique key. It has its share of them like any
// other topic, or many dead letters would have the keyed sends of all be refused. Copies wait meanwhile.
func (e *section) hasRoomForCopy(topicSlot uint32) bool {
	x := e.roomFor(topicSlot, &state.Sending{Keyed: true})
	if x.limit != "" {
		e.explain(topicSlot, x)
	}
	return x.limit == ""
}

// readyDeadTopic makes the topic of dead letters of a group, if there is none. It is false when there is no room for
// one, or for another copy in it.
func (e *section) readyDeadTopic(group string) bool {
	name := protocol.DeadLetterPrefix + group
	if slot, there := e.State.Topics.Named(name); there {
		return e.hasRoomForCopy(slot)
	}
	if !e.Claim(worstSmall) {
		return false
	}
	defer e.Release(worstSmall)
	_, status, why := e.makeTopic(name, 1, deadTopicKeyMs)
	if status == protocol.LimitExceeded {
		e.tellFull("dead-letter topics", why, "topic", name)
	}
	return status == protocol.OK
}

// copyOfDead is the copy of a dead letter. Its unique key is the dead letter's own name, so that a crash between the
// copy and the record that says so does not have it made twice.
func copyOfDead(d *protocol.DeadLetter) (*message, error) {
	_, _, payload, err := codec.ReadRecord(d.Record)
	if err != nil {
		return nil, err
	}
	var v codec.View
	if err := v.Parse(payload); err != nil {
		return nil, err
	}
	m := v.Message()
	m.Delayed, m.Calendar, m.DeliverAt, m.ProducerID, m.Sequence = false, false, 0, 0, 0
	theirs := m.Properties
	if len(theirs) > 0 && theirs[0].Name == codec.PropertyStartWithin {
		theirs = theirs[1:]
	}
	ours := []codec.Property{
		{Name: deadIDProperty, Value: codec.MessageID(d.MessageID).String()}, {Name: deadTopicProperty, Value: d.Topic}, {Name: deadEndProperty, Value: endWord(d.End)},
		{Name: deadAttemptsProperty, Value: strconv.Itoa(int(d.Attempts))}, {Name: deadErrorProperty, Value: d.Error},
	}
	if m.UniqueKey != "" {
		ours = append(ours, codec.Property{Name: deadKeyProperty, Value: m.UniqueKey})
	}
	m.UniqueKey = fmt.Sprintf("%v/%d", codec.MessageID(d.MessageID), d.Token)
	m.Properties = append(ours, theirs...)
	b, err := m.Append(nil)
	if errors.Is(err, codec.ErrTooLarge) { // there is no room for more properties
		m.Properties = theirs
		b, err = m.Append(nil)
	}
	if err != nil {
		return nil, err
	}
	x := &message{Message: journal.Message{Payload: b, CRC: codec.Checksum(0, b), TagHash: codec.TagHash(m.Tag)}, order: codec.TagHash(m.OrderKey)}
	x.Sending = state.Sending{Keyed: true, Key: dedup.Hash([]byte(m.UniqueKey))}
	return x, nil
}

// endWord is how an attempt ended, as a property has it.
func endWord(end protocol.AttemptEnd) string {
	switch end {
	case protocol.AttemptFailed:
		return "failed"
	case protocol.AttemptRejected:
		return "rejected"
	case protocol.AttemptExpired:
		return "expired"
	case protocol.AttemptLost:
		return "session lost"
	case protocol.AttemptTooLate:
		return "too late"
	}
	return ""
}

// publishOne sends the copy of a dead letter, and notes that there is one. m is nil where none can be made. It is false
// when there is no room.
func (e *Engine) publishOne(x *deadRow, group string, m *message) bool {
	sec := e.enter()
	defer sec.leave()
	slot, ok := sec.State.Leases.SlotOf(x.sub)
	if !ok {
		return true
	}
	if d, dead := sec.State.Leases.DeadAt(slot, x.name.Queue, x.Offset); !dead || d.Token != x.Token {
		return true // it was retried or dropped meanwhile
	}
	worst := 2 * worstSmall
	if m != nil && !isDeadTopic(x.topic) {
		worst += len(m.Payload)
		if !sec.diskFor(worst, sendReserve) || !e.segmentReady(int64(worst)) || e.index.DirtyFree() <= 0 || !sec.Claim(worst) {
			return false
		}
		topicSlot, there := sec.State.Topics.Named(protocol.DeadLetterPrefix + group)
		if !there { // it was deleted a moment ago
			sec.Release(worst)
			return false
		}
		sec.dispatch.seal()
		var res protocol.SendResult
		if !sec.sentBefore(topicSlot, m, &res) {
			if !sec.hasRoomForCopy(topicSlot) {
				sec.Release(worst)
				return false
			}
			sec.appendMessage(topicSlot, 0, m)
			sec.Publish()
		}
	} else if !sec.Claim(worst) {
		return false
	}
	defer sec.Release(worst)
	sec.Append(&codec.Published{Sub: x.sub, Messages: []codec.HeldMessage{{Queue: x.name.Queue, Offset: x.Offset, Token: x.Token}}})
	sec.settleDown(nil)
	return true
}
