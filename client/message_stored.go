package client

import (
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// StoredMessage is a message as the broker stores it. Its parts are decoded on demand, and point into the buffer of the
// broker's answer. Keeping a body therefore keeps that whole buffer in memory. A pop decompresses blocks, and Snappy
// bodies of up to 4 KiB, at once, and its buffer has them in that form.
type StoredMessage struct {
	ID     MessageID
	Topic  string
	Queue  int
	Offset uint64
	BornAt time.Time // when it was first stored, by the broker's wall clock

	contents
	err      error                        // set if the record is damaged
	expanded atomic.Pointer[expandedBody] // what Body has decompressed, or nil
}

// contents is the verified payload of a message, and the facts about it that every delivery needs. A codec.View would
// be a third of a Delivery, so view makes one on demand.
type contents struct {
	payload             []byte
	storedBodyBytes     uint32 // the body lies at the end of payload
	compression         codec.Compression
	hasKey, hasOrderKey bool
}

// set fills c from a payload that has been parsed into v.
func (c *contents) set(payload []byte, v *codec.View) {
	c.payload, c.storedBodyBytes, c.compression = payload, uint32(len(v.Body)), v.Compression
	c.hasKey, c.hasOrderKey = len(v.Key) > 0, len(v.OrderKey) > 0
}

// view returns the parts of the payload. They are empty if the record is damaged.
func (c *contents) view() (v codec.View) {
	if c.payload != nil {
		v.Parse(c.payload) // read has verified it
	}
	return v
}

// read verifies record, a log record from an answer to op, and fills in m. If the record is invalid, it sets m.err.
func (m *StoredMessage) read(op protocol.Opcode, topic string, record codec.RawRecord) {
	m.Topic = topic
	_, payload, err := codec.CheckRecord(record)
	var v codec.View
	switch {
	case len(record) == 0:
		err = errors.New("the stored message is damaged")
	case err != nil:
	case record.Type() != codec.TypeMessage && record.Type() != codec.TypeCopy:
		err = fmt.Errorf("a record of type %d, not a message", record.Type())
	case int(record.Length()) != len(record):
		err = fmt.Errorf("a record of %d bytes in %d", record.Length(), len(record))
	default:
		err = v.Parse(payload)
	}
	if err != nil {
		m.setUnreadable(op, err)
		return
	}
	m.contents.set(payload, &v)
	m.ID = MessageID(*record.ID())
	m.Queue, m.Offset, m.BornAt = int(record.Queue()), record.Offset(), time.UnixMilli(record.Born())
}

func (m *StoredMessage) setUnreadable(op protocol.Opcode, why error) {
	m.contents = contents{}
	m.err = &StatusError{Op: Op(op), Status: StatusUnreadable, Message: why.Error(), cause: why}
}

// String describes the message without its body, for logging.
func (m *StoredMessage) String() string {
	return fmt.Sprintf("message %s of %s, queue %d, offset %d", m.ID, m.Topic, m.Queue, m.Offset)
}

// Err returns a *StatusError with the status UNREADABLE if the received bytes do not match their checksum. In that
// case, only Topic and the lease fields of a Delivery are set.
func (m *StoredMessage) Err() error { return m.err }

// Tag returns the tag that the sender set, or an empty string. Key, OrderKey and UniqueKey do the same for the keys.
func (m *StoredMessage) Tag() string       { return string(m.view().Tag) }
func (m *StoredMessage) Key() string       { return string(m.view().Key) }
func (m *StoredMessage) OrderKey() string  { return string(m.view().OrderKey) }
func (m *StoredMessage) UniqueKey() string { return string(m.view().UniqueKey) }

// Properties returns the sender's properties in their original order. Each call allocates a new slice.
func (m *StoredMessage) Properties() []Property {
	if m.err != nil {
		return nil
	}
	view := m.view()
	view.Body = nil
	return propertiesOf(view.Message().Properties)
}

// Property returns the value of the first property with the given name.
func (m *StoredMessage) Property(name string) (value string, ok bool) {
	for _, p := range m.Properties() {
		if p.Name == name {
			return p.Value, true
		}
	}
	return "", false
}

// Priority returns the priority that the sender set, or PriorityNormal.
func (m *StoredMessage) Priority() (p Priority) {
	if name, _ := m.Property(codec.PropertyPriority); p.UnmarshalText([]byte(name)) != nil {
		return PriorityNormal
	}
	return p
}

// Tick returns the time, in UTC, for which a schedule sent the message, or the zero time if no schedule sent it. The
// time is the same in every attempt, however late the job runs.
func (m *StoredMessage) Tick() time.Time {
	text, _ := m.Property(codec.PropertyTick)
	ms, err := strconv.ParseUint(text, 10, 47) // larger numbers would lie beyond the year 6000
	if err != nil {
		return time.Time{}
	}
	return tickTime(ms)
}

// Schedule returns the name of the schedule that sent the message, or an empty string.
func (m *StoredMessage) Schedule() string {
	name, _ := m.Property(codec.PropertySchedule)
	return name
}
