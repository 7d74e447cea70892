package codec

import (
	"encoding/binary"
	"errors"
	"slices"
)

// ErrFields is wrapped by the errors for a record or row whose checksum is correct but whose fields are malformed.
var ErrFields = errors.New("codec: bad record fields")

// fields reads consecutive little-endian fields. A read past the end sets bad, and every later read returns zero, so a
// decoder needs to check for an error only once, by calling end.
type fields struct {
	b   []byte
	bad bool
}

func (f *fields) take(n int) []byte {
	if f.bad || n > len(f.b) {
		f.bad = true
		return nil
	}
	p := f.b[:n]
	f.b = f.b[n:]
	return p
}

func (f *fields) u8() uint8 {
	if p := f.take(1); p != nil {
		return p[0]
	}
	return 0
}

func (f *fields) u16() uint16 {
	if p := f.take(2); p != nil {
		return binary.LittleEndian.Uint16(p)
	}
	return 0
}

func (f *fields) u32() uint32 {
	if p := f.take(4); p != nil {
		return binary.LittleEndian.Uint32(p)
	}
	return 0
}

func (f *fields) u64() uint64 {
	if p := f.take(8); p != nil {
		return binary.LittleEndian.Uint64(p)
	}
	return 0
}

func (f *fields) i64() int64 { return int64(f.u64()) }

// bool reads a flag. It accepts only 0 and 1, so that every record has exactly one encoding.
func (f *fields) bool() bool {
	v := f.u8()
	if v > 1 {
		f.bad = true
	}
	return v == 1
}

// short reads a byte string of up to 255 bytes. The result points into the record.
func (f *fields) short() []byte { return f.take(int(f.u8())) }

// Long is a byte string that is encoded with a u16 length. A plain []byte field has a u8 length.
type Long []byte

// long reads a byte string of up to 65,535 bytes. The result points into the record.
func (f *fields) long() Long { return f.take(int(f.u16())) }

// blob reads a byte string with a u32 length. The result points into the record.
func (f *fields) blob() Blob { return f.take(f.count(1)) }

// count reads the length of a list whose entries take at least size bytes each. It sets bad and returns 0 if the
// remaining bytes cannot hold that many.
func (f *fields) count(size int) int {
	n := int(f.u32())
	if n > len(f.b)/size {
		f.bad = true
		return 0
	}
	return n
}

// end returns ErrFields if a read failed or if unread bytes remain.
func (f *fields) end() error {
	if f.bad || len(f.b) != 0 {
		return ErrFields
	}
	return nil
}

// resize returns a list of n entries in the memory of s, if they fit. The caller must overwrite them.
func resize[T any](s []T, n int) []T { return slices.Grow(s[:0], n)[:n] }

var le = binary.LittleEndian

// extend lengthens dst by n bytes, and returns the whole slice and the added part.
func extend(dst []byte, n int) (whole, added []byte) {
	if cap(dst)-len(dst) < n {
		dst = slices.Grow(dst, n)
	}
	return dst[:len(dst)+n], dst[len(dst):][:n]
}

// appendShort appends a byte string of up to 255 bytes. It panics on a longer one, which would make the record
// unreadable, so callers must check the length.
func appendShort[T string | []byte](dst []byte, s T) []byte {
	if len(s) > maxShort {
		panic("codec: a short field is too long")
	}
	dst = append(dst, byte(len(s)))
	return append(dst, s...)
}

// appendLong appends a byte string of up to 65,535 bytes. It panics on a longer one.
func appendLong(dst, s []byte) []byte {
	if len(s) > 1<<16-1 {
		panic("codec: a long field is too long")
	}
	return append(le.AppendUint16(dst, uint16(len(s))), s...)
}

// appendBlob appends a byte string with a u32 length.
func appendBlob(dst, s []byte) []byte { return append(le.AppendUint32(dst, uint32(len(s))), s...) }
