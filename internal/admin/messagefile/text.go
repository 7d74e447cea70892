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
		decoder = transform.Chain(named.NewDecoder(), replacementValidator{})
	}
	// BOMOverride waits for three bytes, which would hold back a shorter first line of a pipe.
	head, err := input.Peek(1)
	if err == nil && head[0] != '\n' {
		head, err = input.Peek(2)
	}
	switch {
	case err != nil && err != io.EOF:
		return nil, err
	case string(head) == "\xff\xfe", string(head) == "\xfe\xff": // BOMOverride brings its own decoder for UTF-16
		decoder = transform.Chain(unicode.BOMOverride(decoder), replacementValidator{})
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

// replacementValidator fails at U+FFFD, which a decoder silently writes for bytes that it cannot read.
type replacementValidator struct{ transform.NopResetter }

func (replacementValidator) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	valid, _, found := bytes.Cut(src, []byte(replacement))
	if nDst, nSrc, err = transform.Nop.Transform(dst, valid, atEOF); found && err == nil {
		err = errReplaced
	}
	return nDst, nSrc, err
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
