package messagefile

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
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
		return unicode.UTF8, nil
	}
	e, err := htmlindex.Get(name)
	if err != nil {
		return nil, errors.New("an encoding like utf-8, utf-16le, windows-1252 or shift_jis is needed")
	}
	return e, nil
}

// toUTF8 converts the input to UTF-8. A byte order mark overrides the named encoding, and is removed. The returned reader
// refuses bytes that the encoding does not allow, except that it passes invalid UTF-8 in the format lines.
func toUTF8(input *bufio.Reader, o *Options) (io.Reader, error) {
	named, err := encodingOf(o.Encoding)
	if err != nil {
		return nil, err
	}
	var decoder transform.Transformer = transform.Nop // the decoder of UTF-8 would replace invalid bytes
	if named != unicode.UTF8 {
		decoder = newStrictDecoder(named)
	}
	// BOMOverride waits for three bytes, which would hold back a shorter first line of a pipe.
	head, err := input.Peek(1)
	if err == nil && head[0] != '\n' {
		head, err = input.Peek(2)
	}
	switch {
	case err != nil && err != io.EOF:
		return nil, err
	case markedUTF16[string(head)] != nil: // the decoder of BOMOverride is not strict
		decoder = newStrictDecoder(markedUTF16[string(head)])
		input.Discard(len(head))
	case !bytes.Contains(head, []byte("\n")):
		decoder = unicode.BOMOverride(decoder)
	}
	if o.Format != "lines" {
		decoder = transform.Chain(decoder, encoding.UTF8Validator)
	}
	return &textReader{from: transform.NewReader(input, decoder), options: o, line: 1}, nil
}

const replacement = string(utf8.RuneError)

var errReplaced = errors.New("a character that the encoding does not have: is it the right one?")

// markedUTF16 has the encoding for each byte order mark of UTF-16.
var markedUTF16 = map[string]encoding.Encoding{
	"\xff\xfe": unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM),
	"\xfe\xff": unicode.UTF16(unicode.BigEndian, unicode.IgnoreBOM),
}

// strictDecoder fails where a decoder silently writes U+FFFD for bytes that it cannot read. A U+FFFD that the input
// really contains differs from those in that it encodes back to the input.
type strictDecoder struct {
	transform.Transformer
	encoder *encoding.Encoder
}

func newStrictDecoder(e encoding.Encoding) strictDecoder {
	return strictDecoder{e.NewDecoder(), e.NewEncoder()}
}

func (d strictDecoder) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	nDst, nSrc, err = d.Transformer.Transform(dst, src, atEOF)
	for checked := 0; ; {
		i := bytes.Index(dst[checked:nDst], []byte(replacement))
		if i < 0 {
			return nDst, nSrc, err
		}
		end := checked + i + len(replacement)
		encoded, encodeErr := d.encoder.Bytes(dst[checked:end])
		if encodeErr != nil || !bytes.HasPrefix(src, encoded) {
			return checked + i, nSrc, errReplaced
		}
		checked, src = end, src[len(encoded):]
	}
}

// textReader adds the line and a remedy to the errors of the validators.
type textReader struct {
	from    io.Reader
	options *Options
	line    int
}

func (r *textReader) Read(p []byte) (int, error) {
	n, err := r.from.Read(p)
	r.line += bytes.Count(p[:n], []byte("\n"))
	switch err {
	case encoding.ErrInvalidUTF8:
		err = at(r.line, fmt.Errorf("the input is not UTF-8: %s", r.options.textAdvice()))
	case errReplaced:
		err = at(r.line, err)
	}
	return n, err
}

// textAdvice is the remedy for input that is not text in UTF-8.
func (o *Options) textAdvice() string {
	return "save it as plain text in UTF-8, not compressed or as a workbook" +
		o.flagAdvice(", or name its encoding, as with --encoding windows-1252 or --encoding utf-16le")
}
