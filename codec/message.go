package codec

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cespare/xxhash/v2"
)

// A MESSAGE record has these assigned fields after its header. They are part of the on-disk and wire formats:
//
//	64  u32  topic id
//	68  u16  queue
//	70  u16  zero
//	72  u64  queue offset
//	80  u64  hash of the tag (xxhash64), or 0 if there is no tag
//	88  u32  epoch of the original record      \
//	92  u32  zero                               > the message id, 16 bytes
//	96  u64  position of the original record   /
//
// The payload is the message as the producer encoded it:
//
//	 0  u8   compression of the body: 0 none, 1 zstd, 2 s2
//	 1  u8   flags: 1 a deliver-at follows, 2 producer id and sequence follow, 4 deliver-at is a
//	         calendar time (otherwise a delay in ms)
//	 2  u8   length of the tag
//	 3  u8   length of the key
//	 4  u8   length of the order key
//	 5  u8   length of the unique key
//	 6  u16  length of the properties
//	 8  u32  length of the body as stored
//	12  u32  length of the decompressed body
//	16       [u64 deliver-at] [u64 producer id, u64 sequence]
//	         tag, key, order key, unique key
//	         properties, each {u8 name length, u16 value length, name, value}
//	         body
const (
	// MessageAssignedBytes is the length of the assigned fields of a message record.
	MessageAssignedBytes = 40
	messageFixedBytes    = 16

	// MaxBody is the maximum size of a body as stored, and MaxDecompressed is its maximum size after decompression.
	MaxBody         = 4 << 20
	MaxDecompressed = 16 << 20
	// MaxProperties and MaxPropertyBytes limit the properties of a message.
	MaxProperties    = 64
	MaxPropertyBytes = 16 << 10
	maxShort         = 255
)

const (
	flagDeliverAt = 1 << iota
	flagProducer
	flagCalendar
	flagsKnown = flagDeliverAt | flagProducer | flagCalendar
)

// Compression identifies the algorithm with which a message body is compressed.
type Compression uint8

const (
	None Compression = 0
	Zstd Compression = 1
	S2   Compression = 2
)

// Property is one name and value of a message.
type Property struct {
	Name, Value string
}

// Message is what a producer sends and a consumer receives, without the fields that the broker assigns.
type Message struct {
	Compression Compression
	RawBytes    uint32 // length of the decompressed body
	DeliverAt   uint64 // if Delayed: a delay in ms, or with Calendar a time in ms since 1970
	Delayed     bool
	Calendar    bool
	Replace     bool   // only in a SEND: the message replaces the delayed message of its UniqueKey; see CutReplace
	ProducerID  uint64 // 0 if there is none
	Sequence    uint64
	Tag         string
	Key         string
	OrderKey    string
	UniqueKey   string
	Properties  []Property
	Body        []byte // as stored, so possibly compressed
}

// ErrMessage is wrapped by every error about an invalid message.
var ErrMessage = errors.New("invalid message")

// ErrTooLarge is wrapped, in addition to ErrMessage, when a message exceeds a size limit.
var ErrTooLarge = errors.New("too large")

func tooLarge(what string, n, limit int) error {
	return fmt.Errorf("%w: %w: %s of %d bytes, limit %d", ErrMessage, ErrTooLarge, what, n, limit)
}

// Append appends the encoding of m to dst. It fails if m exceeds a limit or if View.Parse would reject the result for
// another reason than Replace.
func (m *Message) Append(dst []byte) ([]byte, error) {
	switch {
	case len(m.Tag) > maxShort:
		return dst, tooLarge("tag", len(m.Tag), maxShort)
	case len(m.Key) > maxShort:
		return dst, tooLarge("key", len(m.Key), maxShort)
	case len(m.OrderKey) > maxShort:
		return dst, tooLarge("order key", len(m.OrderKey), maxShort)
	case len(m.UniqueKey) > maxShort:
		return dst, tooLarge("unique key", len(m.UniqueKey), maxShort)
	}
	if len(m.Body) > MaxBody {
		return dst, tooLarge("body", len(m.Body), MaxBody)
	}
	if len(m.Properties) > MaxProperties {
		return dst, fmt.Errorf("%w: %w: %d properties, limit %d", ErrMessage, ErrTooLarge, len(m.Properties), MaxProperties)
	}
	props := 0
	for _, p := range m.Properties {
		if len(p.Name) > maxShort || len(p.Name) == 0 {
			return dst, fmt.Errorf("%w: property name of %d bytes, 1 to %d are legal", ErrMessage, len(p.Name), maxShort)
		}
		props += 3 + len(p.Name) + len(p.Value)
	}
	if props > MaxPropertyBytes {
		return dst, tooLarge("properties", props, MaxPropertyBytes)
	}
	if m.Compression > S2 {
		return dst, fmt.Errorf("%w: unknown compression %d", ErrMessage, m.Compression)
	}
	if m.Calendar && !m.Delayed {
		return dst, fmt.Errorf("%w: a calendar time without a delay", ErrMessage)
	}
	raw := m.RawBytes
	if m.Compression == None {
		raw = uint32(len(m.Body))
	}
	if raw > MaxDecompressed {
		return dst, tooLarge("decompressed body", int(raw), MaxDecompressed)
	}
	var flags byte
	if m.Delayed {
		flags |= flagDeliverAt
	}
	if m.Calendar {
		flags |= flagCalendar
	}
	if m.Replace {
		flags |= flagReplace
	}
	if m.ProducerID != 0 {
		flags |= flagProducer
	}
	dst = append(dst, byte(m.Compression), flags, byte(len(m.Tag)), byte(len(m.Key)), byte(len(m.OrderKey)), byte(len(m.UniqueKey)))
	dst = binary.LittleEndian.AppendUint16(dst, uint16(props))
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(m.Body)))
	dst = binary.LittleEndian.AppendUint32(dst, raw)
	if m.Delayed {
		dst = binary.LittleEndian.AppendUint64(dst, m.DeliverAt)
	}
	if m.ProducerID != 0 {
		dst = binary.LittleEndian.AppendUint64(dst, m.ProducerID)
		dst = binary.LittleEndian.AppendUint64(dst, m.Sequence)
	}
	dst = append(dst, m.Tag...)
	dst = append(dst, m.Key...)
	dst = append(dst, m.OrderKey...)
	dst = append(dst, m.UniqueKey...)
	for _, p := range m.Properties {
		dst = append(dst, byte(len(p.Name)))
		dst = binary.LittleEndian.AppendUint16(dst, uint16(len(p.Value)))
		dst = append(dst, p.Name...)
		dst = append(dst, p.Value...)
	}
	return append(dst, m.Body...), nil
}

// View is a parsed message payload whose lengths have been checked. Its slices point into the payload. The broker uses
// a View to read the routing fields without copying, and stores the payload unchanged.
type View struct {
	Compression Compression
	Delayed     bool
	Calendar    bool
	RawBytes    uint32
	DeliverAt   uint64
	ProducerID  uint64
	Sequence    uint64
	Tag         []byte
	Key         []byte
	OrderKey    []byte
	UniqueKey   []byte
	properties  []byte
	Body        []byte
}

// Parse validates payload and makes v refer to it. It does not allocate unless it fails.
func (v *View) Parse(payload []byte) error {
	if len(payload) < messageFixedBytes {
		return fmt.Errorf("%w: %d bytes, at least %d", ErrMessage, len(payload), messageFixedBytes)
	}
	flags := payload[1]
	*v = View{} // a literal with fields would be built elsewhere and copied
	v.Compression, v.RawBytes = Compression(payload[0]), binary.LittleEndian.Uint32(payload[12:])
	v.Delayed, v.Calendar = flags&flagDeliverAt != 0, flags&flagCalendar != 0
	if v.Compression > S2 || flags&^flagsKnown != 0 || (v.Calendar && !v.Delayed) {
		return fmt.Errorf("%w: compression %d, flags %#x", ErrMessage, payload[0], flags)
	}
	tag, key, orderKey, uniqueKey := int(payload[2]), int(payload[3]), int(payload[4]), int(payload[5])
	props := int(binary.LittleEndian.Uint16(payload[6:]))
	body := binary.LittleEndian.Uint32(payload[8:])
	if body > MaxBody {
		return tooLarge("body", int(body), MaxBody)
	}
	if v.RawBytes > MaxDecompressed {
		return tooLarge("decompressed body", int(v.RawBytes), MaxDecompressed)
	}
	if props > MaxPropertyBytes {
		return tooLarge("properties", props, MaxPropertyBytes)
	}
	if v.Compression == None && v.RawBytes != body {
		return fmt.Errorf("%w: uncompressed body of %d bytes claims %d", ErrMessage, body, v.RawBytes)
	}
	rest := payload[messageFixedBytes:]
	want := tag + key + orderKey + uniqueKey + props + int(body)
	if v.Delayed {
		want += 8
	}
	if flags&flagProducer != 0 {
		want += 16
	}
	if len(rest) != want {
		return fmt.Errorf("%w: %d bytes, its lengths add up to %d", ErrMessage, len(payload), messageFixedBytes+want)
	}
	if v.Delayed {
		v.DeliverAt = binary.LittleEndian.Uint64(rest)
		rest = rest[8:]
	}
	if flags&flagProducer != 0 {
		v.ProducerID = binary.LittleEndian.Uint64(rest)
		v.Sequence = binary.LittleEndian.Uint64(rest[8:])
		rest = rest[16:]
		if v.ProducerID == 0 {
			return fmt.Errorf("%w: producer id 0", ErrMessage)
		}
	}
	v.Tag, rest = rest[:tag], rest[tag:]
	v.Key, rest = rest[:key], rest[key:]
	v.OrderKey, rest = rest[:orderKey], rest[orderKey:]
	v.UniqueKey, rest = rest[:uniqueKey], rest[uniqueKey:]
	v.properties, v.Body = rest[:props], rest[props:]
	return v.checkProperties()
}

func (v *View) checkProperties() error {
	n := 0
	for rest := v.properties; len(rest) > 0; n++ {
		if len(rest) < 3 || rest[0] == 0 {
			return fmt.Errorf("%w: property %d is cut off or has no name", ErrMessage, n)
		}
		size := 3 + int(rest[0]) + int(binary.LittleEndian.Uint16(rest[1:]))
		if size > len(rest) {
			return fmt.Errorf("%w: property %d is cut off", ErrMessage, n)
		}
		rest = rest[size:]
	}
	if n > MaxProperties {
		return fmt.Errorf("%w: %w: %d properties, limit %d", ErrMessage, ErrTooLarge, n, MaxProperties)
	}
	return nil
}

// RouteHash returns the hash that selects the message's queue: that of the order key, or else that of the key. ok is
// false if the message has neither.
func (v *View) RouteHash() (hash uint64, ok bool) {
	switch {
	case len(v.OrderKey) > 0:
		return xxhash.Sum64(v.OrderKey), true
	case len(v.Key) > 0:
		return xxhash.Sum64(v.Key), true
	}
	return 0, false
}

// TagHash returns the hash of a tag as records and index entries store it. It is 0 only for the empty tag.
func TagHash[T string | []byte](tag T) uint64 {
	if len(tag) == 0 {
		return 0
	}
	var h uint64
	switch tag := any(tag).(type) { // a conversion would copy long tags to the heap
	case string:
		h = xxhash.Sum64String(tag)
	case []byte:
		h = xxhash.Sum64(tag)
	}
	return max(h, 1)
}

// Message returns a copy of v that shares no memory with the payload. It does not decompress the body.
func (v *View) Message() Message {
	m := Message{
		Compression: v.Compression, RawBytes: v.RawBytes,
		DeliverAt: v.DeliverAt, Delayed: v.Delayed, Calendar: v.Calendar,
		ProducerID: v.ProducerID, Sequence: v.Sequence,
		Tag: string(v.Tag), Key: string(v.Key), OrderKey: string(v.OrderKey), UniqueKey: string(v.UniqueKey),
		Body: append([]byte(nil), v.Body...),
	}
	for rest := v.properties; len(rest) > 0; {
		name, value := int(rest[0]), int(binary.LittleEndian.Uint16(rest[1:]))
		m.Properties = append(m.Properties, Property{string(rest[3 : 3+name]), string(rest[3+name : 3+name+value])})
		rest = rest[3+name+value:]
	}
	return m
}

// Deduplicating returns the fields of a validated message payload that identify a duplicate send. Absent fields are 0
// or nil.
func Deduplicating(payload []byte) (producer, sequence uint64, uniqueKey []byte) {
	if len(payload) < messageFixedBytes || payload[1]&flagProducer == 0 && payload[5] == 0 {
		return 0, 0, nil
	}
	var v View
	if err := v.Parse(payload); err != nil {
		return 0, 0, nil
	}
	return v.ProducerID, v.Sequence, v.UniqueKey
}

// MaxKeysBytes is the maximum number of leading bytes of a payload that Keys reads.
const MaxKeysBytes = messageFixedBytes + 8 + 16 + 4*maxShort

// Keys returns the key and the unique key of a message payload; either is empty if the message has none. It needs only
// the first MaxKeysBytes bytes. The results point into payload.
func Keys(payload []byte) (key, uniqueKey []byte) {
	if len(payload) < messageFixedBytes {
		return nil, nil
	}
	at := tagOffset(payload) + int(payload[2]) // skip the tag
	keyEnd := at + int(payload[3])
	unique := keyEnd + int(payload[4])
	end := unique + int(payload[5])
	if end > len(payload) {
		return nil, nil
	}
	return payload[at:keyEnd], payload[unique:end]
}

// Tag returns the tag of a message payload, or nothing if the message has none. Like Keys, it needs only the first
// MaxKeysBytes bytes, and its result points into payload.
func Tag(payload []byte) []byte {
	if len(payload) < messageFixedBytes {
		return nil
	}
	at := tagOffset(payload)
	if end := at + int(payload[2]); end <= len(payload) {
		return payload[at:end]
	}
	return nil
}

// tagOffset returns where the tag begins, after the fixed and the optional fields.
func tagOffset(payload []byte) int {
	at := messageFixedBytes
	if payload[1]&flagDeliverAt != 0 {
		at += 8
	}
	if payload[1]&flagProducer != 0 {
		at += 16
	}
	return at
}

// MessagePlace holds the assigned fields of a MESSAGE or COPY record.
type MessagePlace struct {
	Topic   uint32
	Queue   uint16
	Offset  uint64
	TagHash uint64
	ID      MessageID
}

// Put writes p into b[:MessageAssignedBytes].
func (p *MessagePlace) Put(b []byte) {
	_ = b[MessageAssignedBytes-1]
	binary.LittleEndian.PutUint32(b, p.Topic)
	binary.LittleEndian.PutUint16(b[4:], p.Queue)
	binary.LittleEndian.PutUint16(b[6:], 0)
	binary.LittleEndian.PutUint64(b[8:], p.Offset)
	binary.LittleEndian.PutUint64(b[16:], p.TagHash)
	copy(b[24:40], p.ID[:])
}

// ParseMessagePlace decodes the fields that the broker assigns to a MESSAGE or COPY record: its topic, queue, offset,
// tag hash and message id. b must start just after the record's header. It panics if b is shorter than
// MessageAssignedBytes.
func ParseMessagePlace(b []byte) (p MessagePlace) {
	_ = b[MessageAssignedBytes-1]
	p.Topic = binary.LittleEndian.Uint32(b)
	p.Queue = binary.LittleEndian.Uint16(b[4:])
	p.Offset = binary.LittleEndian.Uint64(b[8:])
	p.TagHash = binary.LittleEndian.Uint64(b[16:])
	copy(p.ID[:], b[24:40])
	return p
}
