// Package remoting encodes and decodes the frames and messages of RocketMQ's classic protocol. Numbers are big-endian.
//
// A frame consists of the length of the rest (4 bytes), the form of the header (1), the length of the header (3), the
// header, and the body.
package remoting

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

const (
	// MaxHeaderBytes leaves room for RocketMQ's 32 KiB of properties, with the escapes of JSON.
	MaxHeaderBytes = 128 << 10
	// MaxFrameBytes is the size of the largest frame that clients send or accept.
	MaxFrameBytes = 16 << 20
	maxFields     = 64

	formJSON, formBinary      = 0, 1
	flagResponse, flagOneWay  = 1, 2
	languageOther, languageGo = 7, 9
)

// ErrMalformed is wrapped by the errors for input that does not follow the protocol or exceeds a limit.
var ErrMalformed = errors.New("malformed input")

func malformed(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrMalformed, fmt.Sprintf(format, args...))
}

// Frame is a request or a response.
type Frame struct {
	Code     int   // the kind of a request, or the status of a response
	ID       int32 // a response has the id of its request
	Version  int
	Response bool
	OneWay   bool // the request gets no response
	Binary   bool // the header is not JSON
	FromGo   bool // the sender is the Go client
	Remark   string
	Fields   Fields
	Body     []byte
}

// Fields are the parameters in a header, as pairs of a name and a value.
type Fields [][2]string

// Get returns the value of a field, or "".
func (fields Fields) Get(name string) string {
	for _, field := range fields {
		if field[0] == name {
			return field[1]
		}
	}
	return ""
}

// Signed returns the text that a signature covers before the body: the other values, in the order of their names.
func (fields Fields) Signed() (text []byte) {
	sorted := slices.Clone(fields)
	slices.SortFunc(sorted, func(a, b [2]string) int { return strings.Compare(a[0], b[0]) })
	for _, field := range sorted {
		if field[0] != "Signature" {
			text = append(text, field[1]...)
		}
	}
	return text
}

// ReadHeader reads a frame up to its body, and returns the length of the body, which the caller must read or skip.
func ReadHeader(r io.Reader) (f *Frame, bodyBytes int, err error) {
	var prefix [8]byte
	if _, err := io.ReadFull(r, prefix[:]); err != nil {
		return nil, 0, err
	}
	length, form := binary.BigEndian.Uint32(prefix[:]), prefix[4]
	headerBytes := binary.BigEndian.Uint32(prefix[4:]) & 0xffffff
	if length > MaxFrameBytes || headerBytes > MaxHeaderBytes || headerBytes+4 > length || form > formBinary {
		return nil, 0, malformed("a frame of %d bytes has a header of %d bytes in form %d", length, headerBytes, form)
	}
	header := make([]byte, headerBytes)
	if _, err := io.ReadFull(r, header); err != nil {
		return nil, 0, err
	}
	f = &Frame{Binary: form == formBinary, Fields: make(Fields, 0, 16)}
	if f.Binary && !f.parseBinary(header) || !f.Binary && !f.parseJSON(string(header)) {
		return nil, 0, malformed("a header cannot be decoded, or has more than %d fields", maxFields)
	}
	return f, int(length - 4 - headerBytes), nil
}

// Append appends the encoded frame to b.
func (f *Frame) Append(b []byte) []byte {
	start, form := len(b), formJSON
	b = append(b, make([]byte, 8)...)
	if f.Binary {
		b, form = f.appendBinary(b), formBinary
	} else {
		b = f.appendJSON(b)
	}
	binary.BigEndian.PutUint32(b[start+4:], uint32(form<<24|(len(b)-start-8)))
	b = append(b, f.Body...)
	binary.BigEndian.PutUint32(b[start:], uint32(len(b)-start-4))
	return b
}

func (f *Frame) setFlags(flags int) {
	f.Response, f.OneWay = flags&flagResponse != 0, flags&flagOneWay != 0
}

func (f *Frame) flags() (flags int) {
	if f.Response {
		flags |= flagResponse
	}
	if f.OneWay {
		flags |= flagOneWay
	}
	return flags
}

// addField keeps the last value of a name. The Java client writes each field of a signed binary header twice.
func (f *Frame) addField(name, value string) bool {
	for i := range f.Fields {
		if f.Fields[i][0] == name {
			f.Fields[i][1] = value
			return true
		}
	}
	f.Fields = append(f.Fields, [2]string{name, value})
	return len(f.Fields) <= maxFields
}

func (f *Frame) parseBinary(header []byte) bool {
	d := decoder{rest: header}
	f.Code = int(d.number(2))
	f.FromGo = d.number(1) == languageGo
	f.Version = int(d.number(2))
	f.ID = int32(d.number(4))
	f.setFlags(int(d.number(4)))
	f.Remark = string(d.sized(4))
	fields := decoder{rest: d.sized(4)}
	for len(fields.rest) > 0 {
		if !f.addField(string(fields.sized(2)), string(fields.sized(4))) {
			return false
		}
	}
	return !d.short && !fields.short
}

func (f *Frame) appendBinary(b []byte) []byte {
	language := byte(languageOther)
	if f.FromGo {
		language = languageGo
	}
	b = append(appendNumber(b, 2, f.Code), language)
	b = appendNumber(b, 2, f.Version)
	b = appendNumber(b, 4, f.ID)
	b = appendNumber(b, 4, f.flags())
	b = appendSized(b, 4, f.Remark)
	fields := make([]byte, 0, 256)
	for _, field := range f.Fields {
		fields = appendSized(appendSized(fields, 2, field[0]), 4, field[1])
	}
	return appendSized(b, 4, fields)
}

// decoder reads binary fields. Beyond the end of its input, it returns zero values and sets short.
type decoder struct {
	rest  []byte
	short bool
}

func (d *decoder) take(n uint64) (b []byte) {
	if n > uint64(len(d.rest)) {
		d.rest, d.short = nil, true
		return nil
	}
	b, d.rest = d.rest[:n], d.rest[n:]
	return b
}

func (d *decoder) number(width uint64) (n uint64) {
	for _, b := range d.take(width) {
		n = n<<8 | uint64(b)
	}
	return n
}

// sized reads a length of width bytes, and then that many bytes.
func (d *decoder) sized(width uint64) []byte { return d.take(d.number(width)) }

func appendNumber[T int | int32 | int64 | uint32](b []byte, width int, n T) []byte {
	for shift := 8 * (width - 1); shift >= 0; shift -= 8 {
		b = append(b, byte(n>>shift))
	}
	return b
}

func appendSized[T string | []byte](b []byte, width int, content T) []byte {
	return append(appendNumber(b, width, len(content)), content...)
}
