package client

import (
	"fmt"
	"slices"
	"strconv"
	"time"
	"unsafe"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Property is a name and value attached to a message.
type Property struct{ Name, Value string }

// wireProperties and propertiesOf convert a list without the copy that each message would otherwise cost. The conversions
// of the pointers compile only while the two types have the same fields.
func wireProperties(list []Property) []codec.Property {
	return unsafe.Slice((*codec.Property)(unsafe.SliceData(list)), len(list))
}

func propertiesOf(list []codec.Property) []Property {
	return unsafe.Slice((*Property)(unsafe.SliceData(list)), len(list))
}

// MessageID is the id that the broker assigns to a message. It stays the same in every attempt, in a dead letter, and
// after a dead letter is retried.
//
// Its text form looks like 6553f100-0000000000000f80. String, fmt, log/slog and encoding/json write that form, and
// ParseMessageID, encoding/json and flag.TextVar parse it. JSON input may also be an array of 16 numbers.
//
// To store an id with database/sql, pass id.String(), and read it back with ParseMessageID.
type MessageID [16]byte

// String returns the text form.
func (id MessageID) String() string { return codec.MessageID(id).String() }

// MarshalText returns the same text as String.
func (id MessageID) MarshalText() ([]byte, error) { return codec.MessageID(id).MarshalText() }

// UnmarshalText parses the text form.
func (id *MessageID) UnmarshalText(text []byte) error {
	return (*codec.MessageID)(id).UnmarshalText(text)
}

// UnmarshalJSON parses the text form, or an array of 16 numbers.
func (id *MessageID) UnmarshalJSON(b []byte) error { return (*codec.MessageID)(id).UnmarshalJSON(b) }

// ParseMessageID parses the result of MessageID.String. Its error matches ErrInvalid.
func ParseMessageID(s string) (MessageID, error) {
	id, err := codec.ParseMessageID(s)
	if err != nil {
		return MessageID{}, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return MessageID(id), nil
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
	// a nil Queue, or the send fails with ErrInvalid. If the send creates the topic, the topic gets priorities. Retries
	// and delayed messages keep their priority. An order key keeps its order only among messages of one priority.
	Priority Priority

	// Replace makes a message with a UniqueKey take the place of that key's job, instead of being its duplicate. If the
	// job is still delayed, the broker cancels it and stores this message in one atomic step. Otherwise the job is left
	// alone, and this message is stored too. A request that the producer repeats replaces nothing a second time.
	//
	// The outbox refuses Replace.
	Replace bool

	// Delay, DeliverAt and DelayLevel delay the message. Set at most one of them. Delay counts from when the broker
	// stores the message, and is not affected by clock changes. DeliverAt is a time by the broker's wall clock.
	// DelayLevel, from 1 to 18, selects one of the delays 1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h.
	//
	// A message is never delivered early. Times are rounded up to milliseconds, a negative Delay or a time in the
	// past means now, and a delay above MaxDelay is refused. The message joins its queue when it is due, which also
	// decides its order within an order key.
	Delay      time.Duration
	DeliverAt  time.Time
	DelayLevel int

	// StartWithin, if not zero, is a deadline for starting the job, counted from when the message is first ready. If an
	// attempt or a retry would start later, the message becomes a dead letter instead. Consumer.RunAssigned ignores the
	// deadline.
	//
	// The value is sent as a property of the message.
	StartWithin time.Duration

	// Invisible, if not zero, is the length of this message's leases in every group. Set it to the expected job time
	// plus a margin. It is rounded up to milliseconds and to at least 10 ms, and is capped at the group's MaxInvisible.
	// The Invisible option of a consumer or pop overrides it.
	//
	// The value is sent as a property of the message.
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

// hasRoomFor reports whether the given properties can be added to m within the limits on their number and size.
func (m *Message) hasRoomFor(more ...Property) bool {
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

// Priority is the level of a message in a topic with TopicOptions.Priorities. Its text form is "high", "normal" or
// "low". The numeric values have no order.
type Priority uint8

// The priorities of a message. The zero value is PriorityNormal.
const (
	PriorityHigh   Priority = Priority(protocol.PriorityHigh)
	PriorityNormal Priority = Priority(protocol.PriorityNormal)
	PriorityLow    Priority = Priority(protocol.PriorityLow)
)

// String returns the text form.
func (p Priority) String() string { return protocol.Priority(p).String() }

// MarshalText returns the same text as String.
func (p Priority) MarshalText() ([]byte, error) { return protocol.Priority(p).MarshalText() }

// UnmarshalText parses the text form.
func (p *Priority) UnmarshalText(text []byte) error {
	return (*protocol.Priority)(p).UnmarshalText(text)
}

// allProperties returns the properties that are sent for m. The broker reads its own properties only at the front and
// in their order. Properties may contain some too, if they were copied from a received message; a field overrides them.
func (m *Message) allProperties() []Property {
	all := append(m.ownProperties(), m.Properties...)
	slices.SortStableFunc(all, func(a, b Property) int { return codec.PropertyRank(a.Name) - codec.PropertyRank(b.Name) })
	return slices.CompactFunc(all, func(a, b Property) bool {
		return a.Name == b.Name && codec.PropertyRank(a.Name) < codec.PropertyRank("")
	})
}

// UniqueUntil says until when a topic drops messages that repeat a Message.UniqueKey. A stated TopicOptions.UniqueKeyFor
// is the upper bound, and counts from the send. A delayed job holds its key at least until it is due.
//
// If several groups read the topic, the key is free as soon as one of them has started or ended the job. For the rule of a
// task, only the groups that run the task count, and all of them must have ended the job. If no group reads the topic, the key
// is taken while the topic stores the job.
type UniqueUntil string

const (
	// UniqueUntilWindow keeps the key taken for all of UniqueKeyFor, whatever happens to the job. It is the default,
	// and the right choice if keys protect against repeated sends, as in an outbox.
	UniqueUntilWindow UniqueUntil = "window"
	// UniqueUntilStarted frees the key when the job is first delivered, so a job that is sent during the run runs too.
	UniqueUntilStarted UniqueUntil = "started"
	// UniqueUntilEnded frees the key when the job is done, cancelled or dead.
	UniqueUntilEnded UniqueUntil = "ended"
)

// rule returns u as a request has it. It returns false if u is none of the constants.
func (u UniqueUntil) rule() (protocol.TopicRuleValue, bool) {
	value, err := protocol.TopicRuleNumbered(protocol.TopicRuleUniqueUntil).ParseWord(string(u))
	return protocol.TopicRuleValue{Number: protocol.TopicRuleUniqueUntil, Value: value}, err == nil
}

// MaxDelay is the longest delay of a message.
const MaxDelay = protocol.MaxDelayMs * time.Millisecond

// delayLevels holds the delays of Message.DelayLevel, starting with level 1.
var delayLevels = [...]time.Duration{
	time.Second, 5 * time.Second, 10 * time.Second, 30 * time.Second,
	time.Minute, 2 * time.Minute, 3 * time.Minute, 4 * time.Minute, 5 * time.Minute, 6 * time.Minute, 7 * time.Minute, 8 * time.Minute,
	9 * time.Minute, 10 * time.Minute, 20 * time.Minute, 30 * time.Minute, time.Hour, 2 * time.Hour,
}

// DelayLevels is the highest value of Message.DelayLevel.
const DelayLevels = len(delayLevels)

// deliverAt validates the delay fields of m and encodes them: at is a delay in ms, or a Unix time in ms if calendar is
// true. It checks a delay against MaxDelay, but leaves checking a calendar time to the broker.
func (m *Message) deliverAt(op protocol.Opcode) (at uint64, calendar bool, err error) {
	delay := m.Delay
	switch {
	case m.DelayLevel < 0 || m.DelayLevel > DelayLevels:
		return 0, false, invalid(op, "invalid delay level %d: must be 1 to %d", m.DelayLevel, DelayLevels)
	case m.DelayLevel > 0 && (delay != 0 || !m.DeliverAt.IsZero()), delay != 0 && !m.DeliverAt.IsZero():
		return 0, false, invalid(op, "set only one of a delay, a delay level and a delivery time")
	case m.DelayLevel > 0:
		delay = delayLevels[m.DelayLevel-1]
	}
	switch {
	case delay > MaxDelay:
		return 0, false, invalid(op, "a delay of %v, limit %v", delay, MaxDelay)
	case m.DeliverAt.IsZero():
		return uint64(ceilMs(max(delay, 0))), false, nil
	case m.DeliverAt.Before(time.Unix(0, 0)):
		return 0, false, invalid(op, "delivery at %v, before 1970", m.DeliverAt)
	}
	ms := m.DeliverAt.UnixMilli()
	if m.DeliverAt.After(time.UnixMilli(ms)) {
		ms++
	}
	return uint64(ms), true, nil
}
