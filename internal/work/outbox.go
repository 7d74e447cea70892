package work

import (
	"bytes"
	"encoding/base64"
	"io"
	"unicode/utf8"
)

// bodyPartBytes is the size above which a body is large, and how much of it is encoded at a time. It is a multiple of 3,
// so that base64 needs no padding between parts.
const bodyPartBytes = 3 << 16

// outbox holds the lines that wait for a process. A body can expand a thousand times, and JSON can make it six times as
// long again, so a large body stays in its message until it is written.
type outbox struct {
	text []byte
	jobs []queuedJob
}

// queuedJob is the line of a job in an outbox.
type queuedJob struct {
	start, end int        // in outbox.text
	offset     *int64     // receives the line's offset in the stream
	body       *largeBody // belongs at end; nil if the text has the whole line
}

// largeBody is a body that is encoded while it is written.
type largeBody struct {
	read   func() ([]byte, error) // has succeeded before, and returns the same bytes in each call
	isText bool
}

// addJob adds an encoded jobLine. If body is not nil, it becomes the last field.
func (o *outbox) addJob(line []byte, body *largeBody, offset *int64) {
	start := len(o.text)
	if body != nil {
		line = bytes.TrimSuffix(line, []byte("}\n"))
	}
	o.text = append(o.text, line...)
	o.jobs = append(o.jobs, queuedJob{start, len(o.text), offset, body})
	if body != nil {
		o.text = append(o.text, "}\n"...)
	}
}

// writeTo writes the lines until the first error, and empties o.
func (o *outbox) writeTo(w *lineCounter) error {
	defer o.reset()
	from := 0
	for _, j := range o.jobs {
		*j.offset = w.written + int64(j.start-from)
		if j.body == nil {
			continue
		}
		if _, err := w.Write(o.text[from:j.end]); err != nil {
			return err
		}
		if err := j.body.writeField(w); err != nil {
			return err
		}
		from = j.end
	}
	_, err := w.Write(o.text[from:])
	return err
}

func (o *outbox) reset() {
	clear(o.jobs)
	o.text, o.jobs = o.text[:0], o.jobs[:0]
	if cap(o.text) > maxPipeBytes {
		o.text = nil
	}
}

// writeField writes the body as a further field of a JSON object.
func (b *largeBody) writeField(w io.Writer) error {
	rest, err := b.read()
	part := []byte(`,"body_base64":"`)
	if b.isText {
		part = []byte(`,"body":"`)
	}
	for ; len(rest) > 0 && err == nil; part = part[:0] {
		end := min(len(rest), bodyPartBytes)
		if b.isText {
			for end < len(rest) && !utf8.RuneStart(rest[end]) {
				end--
			}
			quoted := encodeLine(string(rest[:end]))
			part = append(part, quoted[len(`"`):len(quoted)-len("\"\n")]...)
		} else {
			part = base64.StdEncoding.AppendEncode(part, rest[:end])
		}
		if rest = rest[end:]; len(rest) == 0 {
			part = append(part, '"')
		}
		_, err = w.Write(part)
	}
	return err
}

// lineCounter notes how much of a stream of lines has been written.
type lineCounter struct {
	to        io.Writer
	written   int64
	lastLine  int64 // the offset of the last line of which something was written
	isMidLine bool
}

func (c *lineCounter) Write(b []byte) (int, error) {
	n, err := c.to.Write(b)
	if n == 0 {
		return 0, err
	}
	if start := bytes.LastIndexByte(b[:n-1], '\n') + 1; start > 0 || !c.isMidLine {
		c.lastLine = c.written + int64(start)
	}
	c.written, c.isMidLine = c.written+int64(n), b[n-1] != '\n'
	return n, err
}
