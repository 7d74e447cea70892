// Package messagefile reads messages from a file or a stream, in the forms in which editors, spreadsheets and programs
// save them: lines of text, one whole body, JSON or CSV, in any common encoding.
//
// It refuses ambiguous input instead of guessing, with an error that names the line and a remedy. It limits the size of
// each line and value, and reads no further ahead than it must, so that it works on pipes.
package messagefile

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
)

// Options configure New.
type Options struct {
	Format   string // lines, whole, jsonl or csv
	Encoding string // such as windows-1252; empty for UTF-8, or UTF-16 with a byte order mark
	Raw      bool   // for the format lines: do not decode or trim the bytes of a line

	// KeepCR keeps the \r of lines that end in \r\n. Otherwise the first line decides: if it ends in \r\n, every line
	// loses its \r.
	KeepCR bool
	// CheckAllLines refuses every line that is not text, for the format lines. Otherwise only the first line that is not
	// empty is refused, so that one bad byte cannot end a stream, and Seen counts the others.
	CheckAllLines bool
	// ImpliedFormat says that the user has not chosen the format lines. The first line that is not empty must then not be
	// a lone { or [.
	ImpliedFormat bool

	Topic    string // the destination; a message that names another topic is refused
	Duration func(string) (time.Duration, error)
	Moment   func(string) (time.Time, error)

	// WithoutFlags keeps the errors of the format jsonl from advising command-line flags.
	WithoutFlags bool
}

// flagAdvice returns a part of an error message that names a flag, or "" if the user cannot pass any.
func (o *Options) flagAdvice(advice string) string {
	if o.WithoutFlags {
		return ""
	}
	return advice
}

// Reader reads messages.
type Reader struct {
	format interface {
		next() (m *client.Message, line int, err error)
	}
	Seen Seen
}

// Seen records properties of the input about which the user should be warned.
type Seen struct {
	Lines, CRLF  int // lines that a newline ends, and how many of them end in \r\n
	KeptCR       int // how many of the latter have kept their \r
	NotText      int // lines that were returned although they are not valid UTF-8, or contain a zero byte
	FirstNotText int // the number of the first of them

	NoBodyColumn bool     // the table has no column for bodies
	OddRows      int      // rows of a table, or JSON objects, that do not look like messages
	FirstOddRows []OddRow // at most maxOddRows of them
}

// OddRow is a row or a JSON object that was read as a message, but is probably not meant as one.
type OddRow struct {
	Line int
	Why  string // completes "line 7 ..."
}

const maxOddRows = 5

func (s *Seen) addOddRow(line int, why string) {
	if s.OddRows++; s.OddRows <= maxOddRows {
		s.FirstOddRows = append(s.FirstOddRows, OddRow{line, why})
	}
}

const maxBufferBytes = 256 << 10

// jsonFactor is how many times longer than its body the JSON text of a message may be.
const jsonFactor = 6

// New returns a Reader of input. It reads only the first bytes, which may be a byte order mark.
func New(input io.Reader, o Options) (*Reader, error) {
	r := new(Reader)
	from, bufferBytes := input, maxBufferBytes
	if inMemory, ok := input.(interface{ Len() int }); ok { // clearing large buffers would dominate a small HTTP batch
		bufferBytes = min(bufferBytes, inMemory.Len())
	}
	if !o.Raw && (o.Format != "whole" || o.Encoding != "") {
		var err error
		if from, err = toUTF8(bufio.NewReaderSize(input, bufferBytes), &o); err != nil {
			return nil, err
		}
	}
	switch o.Format {
	case "lines":
		r.format = &lines{from: newLineReader(from, bufferBytes, codec.MaxDecompressed), options: &o, keepCR: o.KeepCR, seen: &r.Seen}
	case "whole":
		r.format = &whole{from: from, most: codec.MaxDecompressed}
	case "jsonl":
		r.format = &jsonLines{from: newLineReader(from, bufferBytes, jsonFactor*codec.MaxDecompressed), options: &o}
	case "csv":
		r.format = &table{from: newLineReader(from, bufferBytes, jsonFactor*codec.MaxDecompressed), options: &o, seen: &r.Seen}
	default:
		return nil, fmt.Errorf("unknown format %q", o.Format)
	}
	return r, nil
}

// Next returns the next message and the line on which it begins, or io.EOF after the last message. The body is valid
// until the next call.
func (r *Reader) Next() (m *client.Message, line int, err error) {
	m, line, err = r.format.next()
	if _, isJSON := r.format.(*jsonLines); isJSON && err == nil && m.Body == nil {
		r.Seen.addOddRow(line, "has no body")
	}
	return m, line, err
}

// at adds a line number to err, unless err is nil or io.EOF, or already has one.
func at(line int, err error) error {
	if err == nil || err == io.EOF {
		return err
	}
	if located := (*located)(nil); errors.As(err, &located) {
		return err
	}
	return &located{line: line, err: err}
}

// located is an error with its line.
type located struct {
	line  int
	err   error
	named bool // err names the line itself
}

func (e *located) Error() string {
	if e.named {
		return e.err.Error()
	}
	return fmt.Sprintf("line %d: %v", e.line, e.err)
}

func (e *located) Unwrap() error { return e.err }

func blank(line []byte) bool { return len(bytes.TrimSpace(line)) == 0 }
