package messagefile

import (
	"bufio"
	"errors"
	"fmt"
	"io"
)

// lineReader splits its input at newlines, and changes no other byte. The bytes after the last newline are a line too,
// if there are any.
type lineReader struct {
	from  *bufio.Reader
	most  int    // limit on the bytes of one line
	long  []byte // buffer for a line that is longer than the buffer of from
	line  int    // number of the latest line, counted from 1
	ended bool   // the latest line ended with a newline
}

func newLineReader(from io.Reader, bufferBytes, most int) *lineReader {
	return &lineReader{from: bufio.NewReaderSize(from, bufferBytes), most: most}
}

// next returns a line without its newline, or io.EOF after the last line. The result is valid until the next call.
func (r *lineReader) next() ([]byte, error) {
	r.line++
	part, err := r.from.ReadSlice('\n')
	r.ended = true
	if err == nil {
		return part[:len(part)-1], r.check(len(part) - 1)
	}
	r.long = r.long[:0]
	for errors.Is(err, bufio.ErrBufferFull) {
		r.long = append(r.long, part...)
		if err := r.check(len(r.long)); err != nil {
			return nil, err
		}
		part, err = r.from.ReadSlice('\n')
	}
	r.long = append(r.long, part...)
	r.ended = err == nil
	switch {
	case err == nil:
		r.long = r.long[:len(r.long)-1]
	case !errors.Is(err, io.EOF):
		return nil, at(r.line, err)
	case len(r.long) == 0:
		r.line--
		return nil, io.EOF
	}
	return r.long, r.check(len(r.long))
}

func (r *lineReader) check(n int) error {
	if n > r.most {
		return &located{line: r.line, err: fmt.Errorf("line %d is longer than %d bytes", r.line, r.most), named: true}
	}
	return nil
}
