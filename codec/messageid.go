package codec

import (
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"math/bits"
)

// MessageID is the id that the broker gives a message. It consists of a u32 epoch, a u32 zero and a u64 serial, and
// names the record that first stored the message.
//
// A serial has 16 hex digits. If the first is 0, the serial is the record's log position. Otherwise the first digit says
// how many of the last digits are the position, and the digits in between are random, so that two brokers do not assign
// the same ids. The random digits are fixed within an epoch, so ids increase with their positions.
//
// JSON values, map keys, logs and flags all use the text form that String returns and ParseMessageID reads.
type MessageID [16]byte

// NewMessageID returns the id with an epoch and a serial. A log position is a serial without random digits.
func NewMessageID(epoch uint32, serial uint64) (id MessageID) {
	binary.LittleEndian.PutUint32(id[:], epoch)
	binary.LittleEndian.PutUint64(id[8:], serial)
	return id
}

// lengthShift is the bit offset of the first digit of a serial.
const lengthShift = 60

// NewSaltedMessageID returns the id of a message that was first stored at position in epoch, with random digits from
// salt. The position must be below 2^60.
func NewSaltedMessageID(epoch uint32, position, salt uint64) MessageID {
	digits := uint64(bits.Len64(position)+3) / 4
	random := salt & (1<<lengthShift - 1) >> (4 * digits) << (4 * digits)
	return NewMessageID(epoch, digits<<lengthShift|random|position)
}

// ParseMessageID parses the text form that String returns.
func ParseMessageID(s string) (id MessageID, err error) {
	digits := s
	if len(s) == 8+1+16 && s[8] == '-' {
		digits = s[:8] + s[9:]
	}
	raw, err := hex.DecodeString(digits)
	switch {
	case err == nil && len(s) == 2*len(id):
		return MessageID(raw), nil
	case err == nil && len(s) == 8+1+16:
		return NewMessageID(binary.BigEndian.Uint32(raw), binary.BigEndian.Uint64(raw[4:])), nil
	}
	return id, fmt.Errorf("%q is not a message id, which is like 6553f100-0000000000000f80", s)
}

// Birth returns the epoch and the log position of the record that first stored the message.
func (id MessageID) Birth() (epoch uint32, position uint64) {
	epoch, position = id.Parts()
	if digits := position >> lengthShift; digits != 0 {
		position &= 1<<(4*digits) - 1
	}
	return epoch, position
}

// Parts returns the arguments from which NewMessageID makes the id.
func (id MessageID) Parts() (epoch uint32, serial uint64) {
	return binary.LittleEndian.Uint32(id[:]), binary.LittleEndian.Uint64(id[8:])
}

// String returns the id as users see it: the epoch as 8 hex digits, a dash, and the serial as 16 hex digits. A value
// that no broker could have assigned is formatted as 32 hex digits.
func (id MessageID) String() string {
	e, p := id.Parts()
	if NewMessageID(e, p) != id {
		return hex.EncodeToString(id[:])
	}
	return fmt.Sprintf("%08x-%016x", e, p)
}

// MarshalText returns the same text as String.
func (id MessageID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText parses the text form that String returns.
func (id *MessageID) UnmarshalText(text []byte) (err error) {
	parsed, err := ParseMessageID(string(text))
	if err == nil {
		*id = parsed
	}
	return err
}

// UnmarshalJSON parses the text form. It also accepts an array of 16 numbers, because programs have stored ids that
// way.
func (id *MessageID) UnmarshalJSON(b []byte) error {
	if len(b) > 0 && b[0] == '"' {
		var s string
		if err := json.Unmarshal(b, &s); err != nil {
			return err
		}
		return id.UnmarshalText([]byte(s))
	}
	return json.Unmarshal(b, (*[16]byte)(id))
}
