package work

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
)

// maxReportBytes is the limit on a line from the child. The largest result fits even if JSON escapes each of its bytes.
const maxReportBytes = 2 << 20

var errLongLine = fmt.Errorf("the line is longer than %d bytes", maxReportBytes)

// readReports calls handle for each line until input ends. It returns an error for the first line that is
// malformed or that handle refuses. An unfinished last line is ignored, since its writer may have been killed.
func readReports(input io.Reader, handle func(*report) error) error {
	lines := bufio.NewReaderSize(input, 64<<10)
	for {
		r := new(report)
		line, err := readLine(lines)
		if errors.Is(err, errLongLine) {
			line, err = skipLongValue(lines, line, r)
		}
		switch {
		case errors.Is(err, errLongLine):
		case err != nil:
			return nil
		case len(bytes.TrimSpace(line)) == 0:
		default:
			if err = json.Unmarshal(line, r); err == nil && r.Type == "step" {
				r.step = &stepLine{report: r}
				err = json.Unmarshal(line, r.step)
			} else if err == nil && isBookingType(r.Type) {
				r.booking = new(bookingLine)
				err = json.Unmarshal(line, r.booking)
			}
			if err == nil {
				err = handle(r)
			}
		}
		if err != nil {
			return fmt.Errorf("bad line from the process: %w: %.60q", err, bytes.TrimSpace(line))
		}
	}
}

// readLine returns the next line, which is valid until the next read. With errLongLine, it returns the line's start.
func readLine(lines *bufio.Reader) ([]byte, error) {
	line, err := lines.ReadSlice('\n')
	if errors.Is(err, bufio.ErrBufferFull) {
		line = slices.Clone(line)
	}
	for errors.Is(err, bufio.ErrBufferFull) {
		if len(line) >= maxReportBytes {
			return line, errLongLine
		}
		var part []byte
		part, err = lines.ReadSlice('\n')
		line = append(line, part...)
	}
	return line, err
}

// skipLongValue reads the rest of a line that has exceeded the limit, of which start was read. A result or output must
// not cost a job its ack, whatever its size. If such a value is the cause, skipLongValue therefore marks it in r, and
// returns the line with null in its place. Otherwise it returns errLongLine.
func skipLongValue(lines *bufio.Reader, start []byte, r *report) ([]byte, error) {
	var scanner memberScanner
	var member, colon, longColon, longEnd int
	var name []byte
	// The long value is the longest, which may have ended shortly before the limit.
	for i, b := range start {
		if scanner.isPunctuation(b) {
			if b == ':' {
				colon = i
				continue
			}
			member, colon = i+1, 0
		} else if colon > 0 && i+1-colon > longEnd-longColon {
			name, longColon, longEnd = start[member:colon], colon, i+1
		}
	}
	switch string(bytes.TrimSpace(name)) {
	case `"result"`, `"result_base64"`:
		r.longResult = true
	case `"data"`, `"data_base64"`:
		r.longData = true
	default:
		return start, errLongLine
	}
	line := slices.Concat(start[:longColon+1], []byte("null"), start[longEnd:])
	for inValue := longEnd == len(start); inValue; {
		b, err := lines.ReadByte()
		if err != nil {
			return nil, err
		}
		if b == '\n' || scanner.isPunctuation(b) {
			inValue = false
			lines.UnreadByte()
		}
	}
	rest, err := readLine(lines)
	return append(line, rest...), err
}

// memberScanner finds the punctuation of a JSON object, without that of the strings and values inside it.
type memberScanner struct {
	depth             int
	inString, escaped bool
}

// isPunctuation takes the next byte, and reports whether it is a brace, colon or comma of the outermost object.
func (s *memberScanner) isPunctuation(b byte) bool {
	switch {
	case s.escaped:
		s.escaped = false
	case s.inString:
		s.inString, s.escaped = b != '"', b == '\\'
	case b == '"':
		s.inString = true
	case b == '{' || b == '[':
		s.depth++
		return s.depth == 1
	case b == '}' || b == ']':
		s.depth--
		return s.depth == 0
	case b == ':' || b == ',':
		return s.depth == 1
	}
	return false
}

// anyText is a field that accepts any JSON value. A string stands for its text, null for a missing field, and any other
// value for its JSON. A field whose name was once ignored needs this type, because programs may use it for anything.
type anyText []byte

func (t *anyText) UnmarshalJSON(value []byte) error {
	switch {
	case value[0] == 'n':
	case value[0] != '"':
		*t = slices.Clone(value)
	default:
		var text string
		err := json.Unmarshal(value, &text)
		*t = append(anyText{}, text...)
		return err
	}
	return nil
}
