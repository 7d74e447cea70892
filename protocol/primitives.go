package protocol

import (
	"encoding/binary"
	"fmt"
	"slices"
	"unicode/utf8"
)

// Bodies are built from these primitives. Integers are little endian, and a bool is one byte, 0 or 1. A short, medium
// or long string is a u8, u16 or u32 length followed by that many bytes. A list is a u32 count followed by its entries.

// reader decodes the fields of a body. It keeps the first error in err and discards the remaining input, so a decoder
// needs to check only once, by calling done. A reader does not escape to the heap: decoding allocates only for errors,
// for strings that have changed, and for lists that outgrow their slice.
type reader struct {
	b     []byte
	body  string // name of the body, for errors
	list  string // name of the list being read, if any; index is the current entry
	index int
	err   *BodyError
}

// fail records an error in field, unless there was an earlier error.
func (r *reader) fail(status Status, field string, detail uint64, format string, args ...any) {
	if r.err != nil {
		return
	}
	if r.list != "" {
		field = fmt.Sprintf("%s[%d] %s", r.list, r.index, field)
	}
	r.err = &BodyError{Status: status, Body: r.body, Field: field, Reason: fmt.Sprintf(format, args...), Detail: detail}
	r.b = nil
}

// cutOff and overLimit are separate functions so that the callers' fast paths do not allocate for format arguments.
func (r *reader) cutOff(field string, want int) {
	r.fail(Invalid, field, 0, "cut off: %d bytes are left of %d", len(r.b), want)
}

func (r *reader) overLimit(field string, n, limit int) {
	r.fail(TooLarge, field, uint64(limit), "%d, limit %d", n, limit)
}

// DecodeAnswer decodes the body of an answer. Unlike Decode, it ignores extra bytes at the end, which a later version
// of the protocol may add.
func DecodeAnswer(answer Body, b []byte) error {
	err := answer.Decode(b)
	if e, ok := err.(*BodyError); ok && e.isAfterBody {
		return nil
	}
	return err
}

// done returns the first error, or an error if unread bytes remain.
func (r *reader) done() error {
	r.list = ""
	if len(r.b) != 0 && r.err == nil {
		r.fail(Invalid, "end", 0, "%d bytes too many", len(r.b))
		r.err.isAfterBody = true
	}
	if r.err != nil {
		return r.err
	}
	return nil
}

// take returns the next n bytes. If fewer remain, it records an error and returns nil.
func (r *reader) take(field string, n int) []byte {
	if n > len(r.b) {
		r.cutOff(field, n)
		return nil
	}
	b := r.b[:n:n]
	r.b = r.b[n:]
	return b
}

func (r *reader) u8(field string) uint8 {
	if len(r.b) == 0 {
		r.cutOff(field, 1)
		return 0
	}
	v := r.b[0]
	r.b = r.b[1:]
	return v
}

func (r *reader) u16(field string) uint16 {
	if b := r.take(field, 2); b != nil {
		return binary.LittleEndian.Uint16(b)
	}
	return 0
}

func (r *reader) u32(field string) uint32 {
	if b := r.take(field, 4); b != nil {
		return binary.LittleEndian.Uint32(b)
	}
	return 0
}

func (r *reader) u64(field string) uint64 {
	if b := r.take(field, 8); b != nil {
		return binary.LittleEndian.Uint64(b)
	}
	return 0
}

func (r *reader) bool(field string) bool {
	v := r.u8(field)
	if v > 1 {
		r.fail(Invalid, field, 0, "neither 0 nor 1")
	}
	return v == 1
}

// bytes is like take, but also checks n against limit, and returns nil if n is 0.
func (r *reader) bytes(field string, n, limit int) []byte {
	if n > limit {
		r.overLimit(field, n, limit)
		return nil
	}
	if n == 0 {
		return nil
	}
	return r.take(field, n)
}

func (r *reader) short(field string) []byte {
	if n := int(r.u8(field)); n > 0 {
		return r.take(field, n)
	}
	return nil
}
func (r *reader) medium(field string, limit int) []byte {
	return r.bytes(field, int(r.u16(field)), limit)
}

// long reads a long string, which is limited only by the length of the body.
func (r *reader) long(field string) []byte {
	if len(r.b) >= 4 { // each message of a SEND is such a field, so the usual case makes no calls
		if n, rest := binary.LittleEndian.Uint32(r.b), r.b[4:]; n > 0 && uint64(n) <= uint64(len(rest)) {
			r.b = rest[n:]
			return rest[:n:n]
		}
	}
	n := r.u32(field)
	if uint64(n) > uint64(len(r.b)) {
		r.cutOff(field, int(min(n, MaxFrameBytes)))
		return nil
	}
	return r.bytes(field, int(n), len(r.b))
}

// text reads a short string into s. It does not allocate if s already has that value.
func (r *reader) text(field string, limit int, s *string) {
	r.set(r.bytes(field, int(r.u8(field)), limit), s)
}

func (r *reader) set(b []byte, s *string) {
	if string(b) != *s {
		*s = string(b)
	}
}

// count reads the length of a list whose entries take at least minBytes each. It checks the length against limit
// (unless that is 0) and against the remaining bytes, so that the caller can safely allocate the entries.
func (r *reader) count(field string, minBytes, limit int) int {
	n := r.u32(field)
	if limit != 0 && uint64(n) > uint64(limit) {
		r.fail(TooLarge, field, uint64(limit), "%d entries, limit %d", n, limit)
		return 0
	}
	if uint64(n)*uint64(minBytes) > uint64(len(r.b)) {
		r.fail(Invalid, field, 0, "%d entries of at least %d bytes in the %d that are left", n, minBytes, len(r.b))
		return 0
	}
	return int(n)
}

// entry notes which list entry is being read, for error messages.
func (r *reader) entry(list string, i int) { r.list, r.index = list, i }

// resize returns s with length n. It keeps all elements within the old capacity, so their strings and slices can be
// reused.
func resize[T any](s []T, n int) []T {
	if n <= cap(s) {
		return s[:n]
	}
	return slices.Grow(s[:cap(s)], n-cap(s))[:n]
}

func appendU16(dst []byte, v uint16) []byte { return binary.LittleEndian.AppendUint16(dst, v) }
func appendU32(dst []byte, v uint32) []byte { return binary.LittleEndian.AppendUint32(dst, v) }
func appendU64(dst []byte, v uint64) []byte { return binary.LittleEndian.AppendUint64(dst, v) }

func appendBool(dst []byte, v bool) []byte {
	if v {
		return append(dst, 1)
	}
	return append(dst, 0)
}

// appendShort appends a name, a key or a receipt as a short string. It panics if s is too long: that is a bug in the
// caller, which Validate would have found, and a truncated value would identify something else.
func appendShort[T string | []byte](dst []byte, s T) []byte {
	if len(s) > MaxFieldBytes {
		panic(fmt.Sprintf("protocol: a string of %d bytes where at most %d fit", len(s), MaxFieldBytes))
	}
	return append(append(dst, byte(len(s))), s...)
}

// appendText appends text for people to read as a short string, and truncates it if necessary.
func appendText(dst []byte, s string) []byte { return appendShort(dst, truncate(s, MaxFieldBytes)) }

func appendMedium[T string | []byte](dst []byte, s T) []byte {
	if len(s) > 1<<16-1 {
		panic(fmt.Sprintf("protocol: a string of %d bytes where at most %d fit", len(s), 1<<16-1))
	}
	return append(appendU16(dst, uint16(len(s))), s...)
}

func appendLong(dst []byte, s []byte) []byte { return append(appendU32(dst, uint32(len(s))), s...) }

func appendCount(dst []byte, n int) []byte { return appendU32(dst, uint32(n)) }

// truncate shortens s to at most n bytes, without splitting a UTF-8 character.
func truncate(s string, n int) string {
	if len(s) <= n {
		return s
	}
	for n > 0 && !utf8.RuneStart(s[n]) {
		n--
	}
	return s[:n]
}

// extend lengthens dst by n bytes, and returns the whole slice and the added part.
func extend(dst []byte, n int) (whole, added []byte) {
	whole = slices.Grow(dst, n)[:len(dst)+n]
	return whole, whole[len(dst):]
}
