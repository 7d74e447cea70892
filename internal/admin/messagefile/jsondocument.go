package messagefile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/leasemq/leasemq/client"
)

// jsonDocument reads JSON objects regardless of line breaks, either from an array or one after the other.
type jsonDocument struct {
	from    *offsetReader
	decoder *json.Decoder
	options *Options
	array   bool
	begun   bool
}

func newJSONDocument(input io.Reader, line, most int, array bool, o *Options) *jsonDocument {
	from := &offsetReader{valueReader: valueReader{from: input, most: most}, line: line}
	return &jsonDocument{from: from, decoder: json.NewDecoder(from), options: o, array: array}
}

func (d *jsonDocument) next() (*client.Message, int, error) {
	if !d.begun {
		d.begun = true
		if d.array {
			if _, err := d.decoder.Token(); err != nil {
				return nil, 0, at(d.from.line, err)
			}
		}
	}
	more := d.decoder.More() // reads up to the next value
	line := d.from.lineAt(d.decoder.InputOffset())
	if !more && d.array {
		if _, err := d.decoder.Token(); err != nil {
			return nil, 0, at(line, errors.New("the JSON array does not end"))
		}
		d.array = false
		d.decoder.More() // reads up to the next token, but ignores a stray closing bracket
		line = d.from.lineAt(d.decoder.InputOffset())
		if _, err := d.decoder.Token(); err != io.EOF {
			return nil, 0, at(line, errors.New("more input follows the end of the JSON array"))
		}
		return nil, 0, io.EOF
	}
	var object json.RawMessage
	if err := d.decoder.Decode(&object); err != nil {
		return nil, 0, at(line, d.unended(err))
	}
	end := d.decoder.InputOffset()
	line = d.from.lineAt(end - int64(len(object)))
	d.from.begin = end
	m, err := parseObject(object, d.options)
	return m, line, at(line, err)
}

func (d *jsonDocument) unended(err error) error {
	if errors.Is(err, io.ErrUnexpectedEOF) || err == io.EOF && d.array {
		return errors.New("the JSON value that begins here does not end")
	}
	if d.array && err.Error() == "unexpected end of JSON input" { // More has met the end, and Decode repeats its error
		return errors.New("the JSON array does not end")
	}
	return withoutGoTerms(err, d.options)
}

var errLonger = errors.New("longer")

// valueReader ends with an error when one value, such as a JSON object or a row of a table, is too long.
type valueReader struct {
	from  io.Reader
	most  int   // limit on the bytes of one value
	read  int64 // bytes read so far
	begin int64 // offset at which the current value begins
}

func (r *valueReader) Read(p []byte) (int, error) {
	if r.read-r.begin > int64(r.most) {
		return 0, fmt.Errorf("%w than %d bytes", errLonger, r.most)
	}
	n, err := r.from.Read(p)
	r.read += int64(n)
	return n, err
}

// offsetReader maps the offsets of the bytes that it has read to line numbers.
type offsetReader struct {
	valueReader
	line     int     // the line that newlines[0] ends
	newlines []int64 // offsets of the newlines from the latest argument of lineAt on
}

func (r *offsetReader) Read(p []byte) (int, error) {
	at := r.read
	n, err := r.valueReader.Read(p)
	for i, c := range p[:n] {
		if c == '\n' {
			r.newlines = append(r.newlines, at+int64(i))
		}
	}
	return n, err
}

// lineAt returns the line of an offset, which must not be smaller than that of the previous call.
func (r *offsetReader) lineAt(offset int64) int {
	n := 0
	for n < len(r.newlines) && r.newlines[n] < offset {
		n++
	}
	r.newlines = append(r.newlines[:0], r.newlines[n:]...)
	r.line += n
	return r.line
}
