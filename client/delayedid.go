package client

import (
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/leasemq/leasemq/codec"
)

// DelayedID identifies a delayed message for Recall and Reschedule. SendResult.Delayed returns it.
//
// String returns its text form, which is also used in JSON, logs and flags. ParseDelayedID parses that form.
type DelayedID struct {
	Handle uint64
	ID     MessageID
}

// String returns the id as 43 characters.
func (d DelayedID) String() string { return fmt.Sprintf("%016x-%s", d.Handle, d.ID) }

// ParseDelayedID parses the result of DelayedID.String. Its error matches ErrInvalid.
func ParseDelayedID(s string) (d DelayedID, err error) {
	if err = d.UnmarshalText([]byte(s)); err == nil && d.Handle == 0 {
		return DelayedID{}, notDelayedID(s)
	}
	return d, err
}

func notDelayedID(s string) error {
	return fmt.Errorf("%w: %q is not the id of a delayed message, such as "+
		"195498030000002a-6553f100-0000000000000f80", ErrInvalid, s)
}

// MarshalText returns the same text as String.
func (d DelayedID) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText parses the result of String. It also accepts a Handle of 0, which identifies no message.
func (d *DelayedID) UnmarshalText(text []byte) error {
	left, right, _ := strings.Cut(string(text), "-")
	handle, err := hex.DecodeString(left)
	if err != nil || len(handle) != 8 {
		return notDelayedID(string(text))
	}
	id, err := codec.ParseMessageID(right)
	if err != nil {
		return notDelayedID(string(text))
	}
	*d = DelayedID{binary.BigEndian.Uint64(handle), id}
	return nil
}

// UnmarshalJSON accepts the text form, or an object with the fields Handle and ID.
func (d *DelayedID) UnmarshalJSON(b []byte) error {
	if len(b) > 0 && b[0] == '"' {
		var s string
		if err := json.Unmarshal(b, &s); err != nil {
			return err
		}
		return d.UnmarshalText([]byte(s))
	}
	type object DelayedID // without these methods
	return json.Unmarshal(b, (*object)(d))
}
