package client

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Property is a name and value attached to a message. It has the string fields Name and Value.
type Property = codec.Property

// MessageID is the id that the broker assigns to a message. It stays the same in every attempt, in a dead letter, and
// after a dead letter is retried.
//
// Its text form looks like 6553f100-0000000000000f80. String, fmt, log/slog and encoding/json write that form, and
// ParseMessageID, encoding/json and flag.TextVar parse it. JSON input may also be an array of 16 numbers.
type MessageID = codec.MessageID

// ParseMessageID parses the result of MessageID.String. Its error matches ErrInvalid.
func ParseMessageID(s string) (MessageID, error) {
	id, err := codec.ParseMessageID(s)
	if err != nil {
		return id, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return id, nil
}

// Message is what a producer sends. The client encodes it before the call returns or blocks, and keeps no reference to
// it.
type Message struct {
	Topic string // required by Send and SendAsync; in SendBatch, empty or the batch's topic

	Tag      string // a label by which groups can filter; the tag and each key have at most 255 bytes
	Key      string // selects the queue, unless OrderKey is set; it does not order the handlers
	OrderKey string // selects the queue; an ordered group runs the messages of one order key one at a time, in order

	// UniqueKey deduplicates sends. While the topic remembers the key (TopicOptions.UniqueKeyFor, 10 min by default), a
	// second message with the same key is not stored. Its send returns the first message's result, with Duplicate set
	// and a nil error. The key does not prevent redeliveries, and has no effect after that time.
	// TopicOptions.UniqueUntil can free it earlier, when the job starts or ends.
	UniqueKey string

	Properties []Property // at most 64, with 16 KiB in total
	Body       []byte     // at most 4 MiB as stored, 16 MiB before compression

	// Queue selects a queue, counting from 0. If it is nil, the broker chooses: messages with the same OrderKey, or
	// else the same Key, go to the same queue. Requests without keys rotate through the queues, so their messages can
	// be delivered out of order.
	Queue *int

	// Priority is PriorityNormal by default. PriorityHigh and PriorityLow need a topic with TopicOptions.Priorities and
	// a nil Queue, or the send fails with ErrInvalid. If the send creates the topic, the topic gets priorities. With an
	// older broker the send fails with ErrUnsupported. Retries and delayed messages keep their priority. An order key
	// keeps its order only among messages of one priority.
	Priority Priority

	// Delay, DeliverAt and DelayLevel delay the message. Set at most one of them. Delay counts from when the broker
	// stores the message, and is not affected by clock changes. DeliverAt is a time by the broker's wall clock.
	// DelayLevel, from 1 to 18, selects one of the delays 1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h.
	//
	// A message is never delivered early. Times are rounded up to milliseconds, a time in the past means now, and a
	// delay above MaxDelay is refused. The message joins its queue when it is due, which also decides its order within
	// an order key.
	Delay      time.Duration
	DeliverAt  time.Time
	DelayLevel int

	// StartWithin, if not zero, is a deadline for starting the job, counted from when the message is first ready. If an
	// attempt or a retry would start later, the message becomes a dead letter instead. Consumer.RunAssigned ignores the
	// deadline.
	//
	// The value is sent as a property of the message. An older broker ignores it, and the client logs a warning.
	StartWithin time.Duration

	// Invisible, if not zero, is the length of this message's leases in every group. Set it to the expected job time
	// plus a margin. It is rounded up to milliseconds and to at least 10 ms, and is capped at the group's MaxInvisible.
	// The Invisible option of a consumer or pop overrides it.
	//
	// The value is sent as a property of the message. An older broker ignores it, and the client logs a warning.
	Invisible time.Duration
}

// String describes m without its body, for logging.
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

// HasRoomFor reports whether the given properties can be added to m within the limits on their number and size.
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

// ownProperties returns the properties that encode StartWithin, Invisible and Priority.
func (m *Message) ownProperties() (own []Property) {
	if m.StartWithin > 0 {
		own = append(own, startWithin(m.StartWithin))
	}
	if m.Invisible > 0 {
		own = append(own, Property{Name: codec.PropertyInvisible, Value: strconv.FormatInt(max(ceilMs(m.Invisible), protocol.MinInvisibleMs), 10)})
	}
	if m.Priority != PriorityNormal {
		own = append(own, Property{Name: codec.PropertyPriority, Value: m.Priority.String()})
	}
	return own
}

func startWithin(d time.Duration) Property {
	return Property{Name: codec.PropertyStartWithin, Value: strconv.FormatInt(ceilMs(d), 10)}
}

// SendResult describes where a message was stored.
type SendResult struct {
	ID     MessageID
	Queue  int
	Offset uint64 // 0 for a delayed message, which gets its offset when it is due
	Handle uint64 // nonzero for a delayed message; see Delayed
	Err    error  // why the message was not stored, or may not have been

	// Duplicate reports that the message was not stored because the topic already knew its UniqueKey. Err is nil, and
	// the other fields describe the earlier message. A send that the producer repeats by itself is no duplicate. A
	// broker that is too old to report duplicates leaves the field false.
	Duplicate bool `json:",omitempty"`
}

// queue validates m.Queue and returns it as the queue field of a SEND.
func (m *Message) queue() (int32, error) {
	switch {
	case m.Queue == nil:
		return protocol.AnyQueue, nil
	case *m.Queue < 0 || *m.Queue >= protocol.MaxQueuesPerTopic:
		return 0, invalid(protocol.OpSend, "invalid queue %d: must be 0 to %d", *m.Queue, protocol.MaxQueuesPerTopic-1)
	}
	return int32(*m.Queue), nil
}

// stored converts m to its stored form in x, and compresses the body if it is large enough.
func (p *Producer) stored(x *codec.Message, m *Message) error {
	*x = codec.Message{
		Tag: m.Tag, Key: m.Key, OrderKey: m.OrderKey, UniqueKey: m.UniqueKey,
		Properties: m.Properties, Body: m.Body,
		ProducerID: p.id, // putNumbers sets the sequence number when the request is submitted
	}
	if m.StartWithin != 0 || m.Invisible != 0 || m.Priority != PriorityNormal {
		if err := p.checkOwn(m); err != nil {
			return err
		}
		x.Properties = m.allProperties()
	}
	if m.Delay != 0 || m.DelayLevel != 0 || !m.DeliverAt.IsZero() {
		if err := setDeliverAt(x, m); err != nil {
			return err
		}
	}
	if p.compression != codec.None && len(x.Body) > p.compressAbove {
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

// checkOwn validates StartWithin, Invisible and Priority. It warns once if the broker is too old for StartWithin or
// Invisible.
func (p *Producer) checkOwn(m *Message) error {
	limits := p.link.limits.Load()
	switch {
	case m.StartWithin < 0:
		return invalid(protocol.OpSend, "StartWithin %v is negative", m.StartWithin)
	case m.Invisible < 0:
		return invalid(protocol.OpSend, "Invisible %v is negative", m.Invisible)
	}
	if m.StartWithin > 0 && !limits.reject { // StartWithin came in the same release as CauseReject
		p.startWithinWarning.Do(func() {
			p.link.opts.Logger.Warn("the broker is too old for StartWithin: the deadline is ignored", "broker",
				p.link.addr)
		})
	}
	if m.Invisible > 0 && !limits.ownLengths {
		p.invisibleWarning.Do(func() {
			p.link.opts.Logger.Warn("the broker is too old for Message.Invisible: leases are as long as the group's", "broker", p.link.addr)
		})
	}
	return p.checkPriority(m.Priority)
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

// entryBytes estimates the size of m in a SEND frame. The estimate may be too low.
func entryBytes(m *Message) int {
	return 48 + len(m.Tag) + len(m.Key) + len(m.OrderKey) + len(m.UniqueKey) + len(m.Body) + propertyBytes(m.Properties)
}

// A SEND body is built in place: first its head, then each message with a length prefix. Finally the count in the head
// is filled in.

// appendSendHead appends the head of a SEND body, and returns the offset of its message count.
func appendSendHead(dst []byte, topic string, queue int32) (b []byte, countAt int) {
	head := protocol.SendRequest{Topic: topic, Queue: queue}
	dst = head.Append(dst)
	return dst, len(dst) - countBytes
}

// appendSendEntry appends one message. On an error, dst is unchanged.
func appendSendEntry(dst []byte, x *codec.Message) ([]byte, error) {
	at := len(dst)
	b, err := x.Append(append(dst, 0, 0, 0, 0))
	if err != nil {
		return dst[:at], refused(protocol.OpSend, err)
	}
	binary.LittleEndian.PutUint32(b[at:], uint32(len(b)-at-4))
	return b, nil
}

// countBytes is the size of the message count, which directly precedes the entries.
const countBytes = 4

func putSendCount(b []byte, countAt, n int) { binary.LittleEndian.PutUint32(b[countAt:], uint32(n)) }

// sendTarget returns the size at which a SEND frame with several messages is full.
func (l *limits) sendTarget() int { return min(l.frame, max(4<<10, min(l.credit/4, 1<<20))) }

// fitsLog reports whether a SEND frame of several messages is certain to fit into one log segment. A broker with small
// segments announces a low limit for bodies, and reserves the largest record header for each message.
func (l *limits) fitsLog(frameBytes, messages int) bool {
	const perMessage = codec.HeaderBytes + codec.DelayedAssignedBytes + codec.Align
	return frameBytes+messages*perMessage <= max(l.body/2, 16<<10)
}

var errResults = errors.New("leasemq: invalid answer from the broker: wrong number of results")

// set fills r from result i of the broker's answer.
func (r *SendResult) set(answer *protocol.SendAnswer, i int) {
	from := &answer.Results[i]
	*r = SendResult{ID: from.MessageID, Queue: int(from.Queue), Offset: from.Offset, Handle: from.Handle}
	if len(answer.Duplicates) > 0 {
		_, r.Duplicate = slices.BinarySearch(answer.Duplicates, uint32(i))
	}
	if from.Status != protocol.OK {
		err := &StatusError{Op: protocol.OpSend, Status: from.Status}
		switch from.Status {
		case protocol.Invalid:
			err.Message = "the broker refused the message, probably because it is due in more than 365 days"
			if cause := protocol.SendCause(from.Offset).String(); cause != "" {
				err.Message, r.Offset = cause, 0
			}
		case protocol.LimitExceeded:
			err.Message = answer.Refusal
		}
		r.Err = err
	}
}
