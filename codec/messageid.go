package codec

import (
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
)

// MessageID is the id that the broker gives a message. It consists of a u32 epoch, a u32 zero and a u64 log position,
// which are those of the record that first stored the message.
//
// JSON values, map keys, logs and flags all use the text form that String returns and ParseMessageID reads.
type MessageID [16]byte

// NewMessageID returns the id of a message that was first stored at position in epoch.
func NewMessageID(epoch uint32, position uint64) (id MessageID) {
	binary.LittleEndian.PutUint32(id[:], epoch)
	binary.LittleEndian.PutUint64(id[8:], position)
	return id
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
	return binary.LittleEndian.Uint32(id[:]), binary.LittleEndian.Uint64(id[8:])
}

// String returns the id as users see it: the epoch as 8 hex digits, a dash, and the position as 16 hex digits. A value
// that no broker could have assigned is formatted as 32 hex digits.
func (id MessageID) String() string {
	e, p := id.Birth()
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
