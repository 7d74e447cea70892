package messagefile

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"unicode/utf8"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/htmlindex"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// CheckEncoding returns an error unless name is an encoding that New can read.
func CheckEncoding(name string) error {
	_, err := encodingOf(name)
	return err
}

func encodingOf(name string) (encoding.Encoding, error) {
	if name == "" {
		return encoding.Nop, nil
	}
	e, err := htmlindex.Get(name)
	if err != nil {
		return nil, errors.New("an encoding like utf-8, utf-16le, windows-1252 or shift_jis is needed")
	}
	return e, nil
}

// toUTF8 removes a byte order mark, and converts other encodings to UTF-8. The returned reader refuses bytes that the
// encoding does not allow, except that it passes invalid UTF-8 in the format lines.
func toUTF8(input *bufio.Reader, o *Options) (*bufio.Reader, error) {
	e, err := encodingOf(o.Encoding)
	if err != nil {
		return nil, err
	}
	if _, err := input.Peek(1); err != nil {
		return input, ignoreEOF(err)
	}
	if err := checkUnpacked(input, o); err != nil {
		return nil, err
	}
	if marked := markOf(input); marked != nil {
		e = marked // a byte order mark overrides the named encoding
	}
	if e == encoding.Nop && likeUTF16(input) {
		return nil, errors.New("line 1: every second byte is zero, as in UTF-16" +
			o.flagAdvice(": name it with --encoding utf-16le or utf-16be, or send the bytes with --raw"))
	}
	checked := &validReader{line: 1, options: o}
	switch e {
	case encoding.Nop, unicode.UTF8:
		if o.Format == "lines" {
			return input, nil
		}
		checked.from = input
	default:
		checked.from = transform.NewReader(input, e.NewDecoder())
		checked.decoded = true
	}
	return bufio.NewReaderSize(checked, bufferBytes), nil
}

// checkUnpacked refuses archives, workbooks and compressed files.
func checkUnpacked(input *bufio.Reader, o *Options) error {
	switch {
	case begins(input, "PK\x03\x04"):
		return errors.New("this is a workbook or a ZIP archive, not a text: save the sheet as CSV, or unpack it" +
			o.flagAdvice(" (--format whole sends the file as one message)"))
	case begins(input, "\x1f\x8b"), begins(input, "\x28\xb5\x2f\xfd"), begins(input, "BZh9"), begins(input, "\xfd7zXZ"):
		return errors.New("this is compressed: unpack it first" +
			o.flagAdvice(", as zcat FILE | leasemq send does (--format whole sends the file as one message)"))
	}
	return nil
}

// markOf returns the encoding of the byte order mark at the beginning of input, or nil if there is none.
func markOf(input *bufio.Reader) encoding.Encoding {
	switch {
	case begins(input, "\xef\xbb\xbf"):
		input.Discard(3)
		return unicode.UTF8
	case begins(input, "\xff\xfe"):
		return unicode.UTF16(unicode.LittleEndian, unicode.UseBOM)
	case begins(input, "\xfe\xff"):
		return unicode.UTF16(unicode.BigEndian, unicode.UseBOM)
	}
	return nil
}

// begins reports whether input begins with prefix. It stops at the first byte that differs, because further bytes from
// a pipe may take long to arrive.
func begins(input *bufio.Reader, prefix string) bool {
	for n := range len(prefix) {
		if b, _ := input.Peek(n + 1); string(b) != prefix[:n+1] {
			return false
		}
	}
	return true
}

func ignoreEOF(err error) error {
	if err == io.EOF {
		return nil
	}
	return err
}

// likeUTF16 reports whether every second one of the first buffered bytes is zero.
func likeUTF16(input *bufio.Reader) bool {
	b, _ := input.Peek(min(input.Buffered(), 64) &^ 1)
	if len(b) < 4 {
		return false
	}
	var zeros [2]int
	for i, c := range b {
		if c == 0 {
			zeros[i%2]++
		}
	}
	return zeros[0] == 0 && zeros[1] == len(b)/2 || zeros[1] == 0 && zeros[0] == len(b)/2
}

// validReader fails at the first invalid UTF-8 sequence. If its input was decoded, it also fails at the first character
// that the decoder has replaced.
type validReader struct {
	from    io.Reader
	options *Options
	decoded bool
	line    int
	buffer  []byte // bytes that were read but not returned yet
	good    int    // length of the valid prefix of buffer
	err     error  // returned after that prefix
}

func (r *validReader) Read(p []byte) (int, error) {
	for r.good == 0 {
		if r.err != nil {
			return 0, r.err
		}
		had := len(r.buffer)
		r.buffer = slices.Grow(r.buffer, 64<<10)
		n, err := r.from.Read(r.buffer[had:cap(r.buffer)])
		r.buffer, r.err = r.buffer[:had+n], err
		r.check()
	}
	n := copy(p, r.buffer[:r.good])
	r.good -= n
	r.buffer = append(r.buffer[:0], r.buffer[n:]...)
	return n, nil
}

// check finds the valid prefix of the buffer, and sets r.err if invalid bytes follow it.
func (r *validReader) check() {
	r.good = validPrefix(r.buffer, r.decoded)
	r.line += bytes.Count(r.buffer[:r.good], []byte("\n"))
	rest := r.buffer[r.good:]
	switch {
	case len(rest) == 0 || r.err == nil && !utf8.FullRune(rest):
	case r.decoded:
		r.err = &located{line: r.line, err: errors.New("a character that the encoding does not have: is it the right one?")}
	default:
		r.err = &located{line: r.line, err: fmt.Errorf("the byte 0x%X is not UTF-8: save the file as UTF-8%s",
			rest[0], r.options.flagAdvice(", or name its encoding, as with --encoding windows-1252"))}
	}
}

// validPrefix returns the number of bytes at the beginning of b that are whole, valid characters. If decoded is set,
// U+FFFD is invalid too, because a decoder writes it for bytes that it cannot read.
func validPrefix(b []byte, decoded bool) int {
	if decoded {
		if i := bytes.Index(b, []byte(string(utf8.RuneError))); i >= 0 {
			b = b[:i]
		}
	}
	if utf8.Valid(b) {
		return len(b)
	}
	good := 0
	for {
		c, size := utf8.DecodeRune(b[good:])
		if c == utf8.RuneError && size <= 1 {
			return good
		}
		good += size
	}
}
