package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/messagefile"
	"github.com/leasemq/leasemq/protocol"
)

// sendInput is where the messages of a send command come from.
type sendInput struct {
	stream io.Reader
	file   *os.File // not nil: a regular file, which is read twice
	from   int64    // where in the file to begin
	size   int64
	name   string // of the file, as it was given
}

// openInput opens what f names: the arguments, a file, or standard input.
func (a *app) openInput(f *sendFlags, args []string) (*sendInput, error) {
	if len(args) > 0 {
		return &sendInput{stream: strings.NewReader(strings.Join(args, " "))}, nil
	}
	in := &sendInput{stream: a.stdin}
	file, _ := a.stdin.(*os.File)
	if f.file != "" && f.file != "-" {
		var err error
		if file, err = os.Open(f.file); err != nil {
			return nil, err
		}
		in.stream, in.name = file, f.file
		a.noteFormat(f)
	}
	if file == nil {
		return in, nil
	}
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	switch {
	case info.IsDir():
		return nil, fmt.Errorf("%s is a directory", f.file)
	case info.Mode().IsRegular():
		if in.from, err = file.Seek(0, io.SeekCurrent); err != nil {
			return nil, err
		}
		in.file, in.size = file, max(info.Size()-in.from, 0)
	case in.name == "" && isTerminal(file):
		a.note("reading messages from the terminal, one a line; Ctrl-D ends them")
	}
	return in, nil
}

// noteFormat warns who has left out --format: of a table or an array each line would be a body.
func (a *app) noteFormat(f *sendFlags) {
	format := map[string]string{".csv": "csv", ".tsv": "csv", ".json": "jsonl"}[strings.ToLower(filepath.Ext(f.file))]
	if format != "" && !f.formatGiven {
		a.note("leasemq: sending each line of %s as it is; --format %s reads what it holds, and --format lines ends this note", f.file, format)
	}
}

func (in *sendInput) close() {
	if in.name != "" {
		in.stream.(io.Closer).Close()
	}
}

// whole is the file from its beginning, without what is written to it meanwhile.
func (in *sendInput) whole() io.Reader { return io.NewSectionReader(in.file, in.from, in.size) }

// located puts the name of the file before err.
func (in *sendInput) located(err error) error {
	if err == nil || in.name == "" {
		return err
	}
	return fmt.Errorf("%s: %w", in.name, err)
}

func (f *sendFlags) options() messagefile.Options {
	return messagefile.Options{
		Format: f.format.value, Encoding: f.encoding, Raw: f.raw, Topic: f.topic, Duration: parseDuration,
		Moment: func(s string) (time.Time, error) { return parseMoment(s, time.Now()) },
	}
}

// check reads a whole file before anything of it is sent, and returns how to read it again.
func (s *sending) check(ctx context.Context, in *sendInput) (messagefile.Options, error) {
	o := s.flags.options()
	o.KeepCR = true
	r, err := messagefile.New(in.whole(), o)
	if err != nil {
		return o, err
	}
	for n := 0; ; n++ {
		m, line, err := r.Next()
		if err == io.EOF {
			break
		}
		if err == nil && n > 0 && s.flags.uniqueKey != "" {
			err = fmt.Errorf("line %d: %w", line, errSeveral)
		}
		if err == nil {
			s.complete(m)
			if err = s.sendable(m, n == 0); err != nil {
				err = fmt.Errorf("line %d: %w", line, err)
			}
		}
		if err != nil {
			return o, fmt.Errorf("%w (nothing was sent)", err)
		}
		if ctx.Err() != nil {
			return o, fmt.Errorf("%w (nothing was sent)", context.Cause(ctx))
		}
	}
	o.KeepCR = r.Seen.CRLF < r.Seen.Lines
	s.seen = &r.Seen
	return o, nil
}

var errSeveral = errors.New("--unique-key is for an input of one message")

// sendable finds out whether the client would refuse m. What is the same for all lines is checked with the first.
func (s *sending) sendable(m *client.Message, first bool) error {
	small := *m
	if len(m.Body) <= protocol.MaxBodyBytes {
		if small.Body = nil; s.flags.format.value == "lines" && !first {
			return nil
		}
	}
	_, err := s.producer.Encode(s.flags.topic, []*client.Message{&small})
	return err
}

// noteSeen says what people may not expect of lines that were sent as they are.
func (s *sending) noteSeen(seen *messagefile.Seen) {
	if seen == nil {
		return
	}
	if seen.CRLF > 0 && seen.CRLF < seen.Lines {
		what := "kept"
		if seen.KeptCR == 0 {
			what = "taken off"
		}
		s.app.note("leasemq: %d of %d lines end in \\r\\n, the others in \\n alone: the \\r is %s", seen.CRLF, seen.Lines, what)
	}
	if seen.OnlyCR {
		s.app.note("leasemq: no line ends in \\n, so that all is one message, with \\r inside")
	}
	if seen.NotUTF8 > 0 {
		s.app.note("leasemq: %s no UTF-8, the first is line %d: they are sent as they are. --encoding windows-1252, or what it is, makes UTF-8 of a text",
			countedAs(seen.NotUTF8, "line is", "lines are"), seen.FirstNotUTF8)
	}
}
