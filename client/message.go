package client

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Property is one name and value of a message. Its fields are Name and Value, both string.
type Property = codec.Property

// MessageID is the broker's identity of a message: the same on redelivery, dead-letter and redrive.
//
// Its text form, 6553f100-0000000000000f80, is what String, fmt, log/slog and encoding/json write, also for the key of
// a map, and what ParseMessageID, encoding/json and flag.TextVar read. A JSON array of 16 numbers is read, too.
type MessageID = codec.MessageID

// ParseMessageID reads what MessageID.String wrote. Its error is ErrInvalid.
func ParseMessageID(s string) (MessageID, error) {
	id, err := codec.ParseMessageID(s)
	if err != nil {
		return id, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return id, nil
}

// Message is what a producer sends. It is encoded before the call that takes it returns or waits, and the
// client keeps no reference to it.
type Message struct {
	Topic string // of Send and SendAsync; in SendBatch empty, or the batch's

	Tag      string // subscriptions may filter by it; at most 255 bytes, as all of these
	Key      string // chooses the queue, unless OrderKey does
	OrderKey string // messages of one order key go to one queue

	// UniqueKey is the sender's own name for what the message is about. For the topic's unique-key time (10 min
	// unless the topic says otherwise) a second message of the topic with the same key is not stored: it gets the
	// result of the first, with a nil error. That is all that it does: it is not an identity for consumers, and says
	// nothing once the time is over.
	UniqueKey string

	Properties []Property // at most 64, and 16 KiB
	Body       []byte     // at most 4 MiB as stored, 16 MiB before compression

	// Queue asks for a queue, from 0 on. Nil leaves the choice to the broker: messages of one OrderKey, or else of one
	// Key, go to one queue. Those without either take turns, one request after the other, and so come out of order
	// where the topic has more than one queue.
	Queue *int

	// Delay, DeliverAt and DelayLevel make a message visible later: after a time, which the broker counts from when it stores the message and
	// which no setting of clocks changes; at a calendar time, by the broker's clock; or after the time that a level from 1 to 18 stands for
	// (1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h). At most one of them is set. A message is never early.
	// Fractions of a millisecond are rounded up; a time that is over is now; more than MaxDelay ahead is refused.
	// The message takes its place in the order of its queue, also under an order key, when it becomes visible.
	Delay      time.Duration
	DeliverAt  time.Time
	DelayLevel int

	// StartWithin is for how long the message is worth starting, counted from when it is visible first; 0: always. A
	// group that has not begun with it by then does not begin any more: it is a dead letter, with that reason. So is
	// one that has failed and would be tried again after that time. It does not count in Consumer.RunAssigned. It
	// travels as a property of the message. A broker of an older version begins however late it is, and the log of
	// the client says so.
	StartWithin time.Duration

	// Invisible is how long the leases of the message are, in each group: how long its job takes, with a margin. 0: as long
	// as the group's. A group that allows no such lease gives its longest one. A consumer or a pop that names an invisible
	// time itself gets that. It travels as a property of the message. Fractions of a millisecond are rounded up, and 10 ms
	// are the least. A broker of an older version passes it over, and the log of the client says so.
	Invisible time.Duration
}

// String says in a log what m is, without its body.
func (m Message) String() string {
	b := fmt.Appendf(nil, "message for %s", m.Topic)
	for _, x := range []struct{ name, value string }{{"tag", m.Tag}, {"key", m.Key}, {"order key", m.OrderKey}, {"unique key", m.UniqueKey}} {
		if x.value != "" {
			b = fmt.Appendf(b, ", %s %q", x.name, x.value)
		}
	}
	if m.Queue != nil {
		b = fmt.Appendf(b, ", queue %d", *m.Queue)
	}
	return string(fmt.Appendf(b, ", %d bytes", len(m.Body)))
}

// HasRoomFor tells whether m may have more properties, too, by the limits on their number and length.
func (m *Message) HasRoomFor(more ...Property) bool {
	n, size := len(m.Properties)+len(more), propertyBytes(m.Properties)+propertyBytes(more)
	own := m.ownProperties()
	n, size = n+len(own), size+propertyBytes(own)
	return n <= codec.MaxProperties && size <= codec.MaxPropertyBytes
}

func propertyBytes(list []Property) (n int) {
	for i := range list {
		n += 3 + len(list[i].Name) + len(list[i].Value)
	}
	return n
}

// ownProperties are those that StartWithin and Invisible travel in, which stand before all others, in this order.
func (m *Message) ownProperties() (own []Property) {
	if m.StartWithin > 0 {
		own = append(own, startWithin(m.StartWithin))
	}
	if m.Invisible > 0 {
		own = append(own, Property{Name: codec.PropertyInvisible, Value: strconv.FormatInt(max(ceilMs(m.Invisible), protocol.MinInvisibleMs), 10)})
	}
	return own
}

func startWithin(d time.Duration) Property {
	return Property{Name: codec.PropertyStartWithin, Value: strconv.FormatInt(ceilMs(d), 10)}
}

// SendResult is where one message was stored.
type SendResult struct {
	ID     MessageID
	Queue  int
	Offset uint64 // 0 for a delayed message: it gets one when it becomes visible
	Handle uint64 // of a delayed message, see Delayed; 0: it was visible at once
	Err    error  // why the message was not stored, or may not have been
}

// queue is the queue field of a SEND.
func (m *Message) queue() (int32, error) {
	switch {
	case m.Queue == nil:
		return protocol.AnyQueue, nil
	case *m.Queue < 0 || *m.Queue >= protocol.MaxQueuesPerTopic:
		return 0, invalid(protocol.OpSend, "queue %d, 0 to %d are legal", *m.Queue, protocol.MaxQueuesPerTopic-1)
	}
	return int32(*m.Queue), nil
}

// stored sets x to m as the broker stores it, compressed if that is due.
func (p *Producer) stored(x *codec.Message, m *Message) error {
	*x = codec.Message{
		Tag: m.Tag, Key: m.Key, OrderKey: m.OrderKey, UniqueKey: m.UniqueKey,
		Properties: m.Properties, Body: m.Body,
		ProducerID: p.id, // the sequence is put when the request is submitted
	}
	if m.StartWithin != 0 || m.Invisible != 0 {
		if err := p.checkOwn(m); err != nil {
			return err
		}
		x.Properties = append(m.ownProperties(), m.Properties...)
	}
	if m.Delay != 0 || m.DelayLevel != 0 || !m.DeliverAt.IsZero() {
		if err := setDeliverAt(x, m); err != nil {
			return err
		}
	}
	if p.compression != codec.None && len(x.Body) > p.above {
		if err := x.Compress(p.compression); err != nil {
			return refused(protocol.OpSend, err)
		}
	}
	if limit := p.link.limits.Load().body; len(x.Body) > limit {
		return &StatusError{Op: protocol.OpSend, Status: protocol.TooLarge, Detail: uint64(limit),
			Message: fmt.Sprintf("body of %d bytes as stored, limit %d", len(x.Body), limit)}
	}
	return nil
}

// checkOwn checks StartWithin and Invisible, and says in the log once which of them the broker is too old for.
func (p *Producer) checkOwn(m *Message) error {
	limits := p.link.limits.Load()
	switch {
	case m.StartWithin < 0:
		return invalid(protocol.OpSend, "a message that is worth starting for %v", m.StartWithin)
	case m.Invisible < 0:
		return invalid(protocol.OpSend, "a message whose leases are %v long", m.Invisible)
	}
	if m.StartWithin > 0 && !limits.reject { // of the same version
		p.lateStarts.Do(func() {
			p.link.opts.Logger.Warn("the broker is too old for StartWithin: messages are begun however late it is", "broker", p.link.addr)
		})
	}
	if m.Invisible > 0 && !limits.ownLengths {
		p.groupLengths.Do(func() {
			p.link.opts.Logger.Warn("the broker is too old for Message.Invisible: leases are as long as the group's", "broker", p.link.addr)
		})
	}
	return nil
}

func setDeliverAt(x *codec.Message, m *Message) (err error) {
	x.DeliverAt, x.Calendar, err = m.deliverAt(protocol.OpSend)
	x.Delayed = err == nil
	return err
}

func ceilMs(d time.Duration) int64 {
	ms := d.Milliseconds()
	if d%time.Millisecond > 0 {
		ms++
	}
	return ms
}

// entryBytes is about how many bytes m needs in a SEND frame; it may be too few.
func entryBytes(m *Message) int {
	return 48 + len(m.Tag) + len(m.Key) + len(m.OrderKey) + len(m.UniqueKey) + len(m.Body) + propertyBytes(m.Properties)
}

// A SEND body is built in place: its head, then the messages, each behind its length, then the count is
// put where the head has it.

// appendSendHead begins the body of a SEND and returns where in it the count of messages goes.
func appendSendHead(dst []byte, topic string, queue int32) (b []byte, countAt int) {
	head := protocol.SendRequest{Topic: topic, Queue: queue}
	dst = head.Append(dst)
	return dst, len(dst) - countBytes
}

// appendSendEntry adds one message. On an error dst is as it was.
func appendSendEntry(dst []byte, x *codec.Message) ([]byte, error) {
	at := len(dst)
	b, err := x.Append(append(dst, 0, 0, 0, 0))
	if err != nil {
		return dst[:at], refused(protocol.OpSend, err)
	}
	binary.LittleEndian.PutUint32(b[at:], uint32(len(b)-at-4))
	return b, nil
}

// countBytes is the length of the count; the entries follow.
const countBytes = 4

func putSendCount(b []byte, countAt, n int) { binary.LittleEndian.PutUint32(b[countAt:], uint32(n)) }

// sendTarget is the length at which a SEND frame of several messages is full.
func (l *limits) sendTarget() int { return min(l.frame, max(4<<10, min(l.credit/4, 1<<20))) }

var errResults = errors.New("leasemq: broken answer of the broker: not as many results as messages")

// set fills r from the broker's word on its message. refusal is what the answer says of limits.
func (r *SendResult) set(from *protocol.SendResult, refusal string) {
	*r = SendResult{ID: from.MessageID, Queue: int(from.Queue), Offset: from.Offset, Handle: from.Handle}
	if from.Status != protocol.OK {
		err := &StatusError{Op: protocol.OpSend, Status: from.Status}
		switch from.Status {
		case protocol.Invalid:
			err.Message = "the broker does not take the message: a time of delivery more than 365 days ahead, mostly"
		case protocol.LimitExceeded:
			err.Message = refusal
		}
		r.Err = err
	}
}
