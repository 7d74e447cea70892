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
	"github.com/leasemq/leasemq/internal/admin/messagefile"
	"github.com/leasemq/leasemq/protocol"
)

// sendInput is where the messages of a send command come from.
type sendInput struct {
	stream io.Reader
	file   *os.File // set for a regular file, which is read twice
	from   int64    // the offset in file at which the input starts
	size   int64
	name   string // the value of --file; empty for standard input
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
		a.note("reading messages from the terminal, one per line; Ctrl-D ends the input")
	}
	return in, nil
}

const wholeAdvice = "--format whole sends it as one message"

// formatAdvice names the format that suits a file whose name says that its lines are not messages. It is empty for other
// files.
func formatAdvice(file string) string {
	switch strings.ToLower(strings.TrimPrefix(filepath.Ext(file), ".")) {
	case "csv", "tsv":
		return "--format csv reads its rows"
	case "json":
		return wholeAdvice + ", --format jsonl reads messages from it"
	case "xlsx", "xls", "ods":
		return "save it as CSV to send its rows; " + wholeAdvice
	case "gz", "tgz", "zst", "bz2", "xz", "zip", "tar", "7z":
		return "unpack it to send its content; " + wholeAdvice
	case "xml", "yaml", "yml", "toml", "html", "htm", "md", "eml", "pdf", "doc", "docx", "odt", "pptx",
		"png", "jpg", "jpeg", "gif", "webp", "svg", "tif", "tiff", "mp3", "wav", "mp4", "mov", "webm",
		"bin", "pb", "avro", "parquet":
		return wholeAdvice
	}
	return ""
}

func errNeedsFormat(file string) error {
	return fmt.Errorf("%s needs --format, because its name says that its lines are not messages: %s, and --format lines "+
		"sends each line", file, formatAdvice(file))
}

func (in *sendInput) close() {
	if in.name != "" {
		in.stream.(io.Closer).Close()
	}
}

// whole returns a new reader for the file's input. It excludes data appended since the file was opened.
func (in *sendInput) whole() io.Reader { return io.NewSectionReader(in.file, in.from, in.size) }

// located prefixes err with the name of the input file, if there is one.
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

		ImpliedFormat: !f.formatGiven,
	}
}

// check validates a whole file before anything is sent, and returns the options for reading it a second time.
func (s *sending) check(ctx context.Context, in *sendInput) (messagefile.Options, error) {
	o := s.flags.options()
	o.KeepCR, o.CheckAllLines = true, true
	r, err := messagefile.New(in.whole(), o)
	if err != nil {
		return o, err
	}
	for n := 0; ; n++ {
		m, line, err := r.Next()
		if err == io.EOF {
			break
		}
		if err == nil && n > 0 && (s.flags.uniqueKey != "" || s.flags.wait) {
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

var errSeveral = errors.New("--wait or --unique-key is for an input of one message")

// sendable returns the error with which the client would reject m. With --format lines, messages differ only in their
// bodies, so only the first message and oversized ones are checked.
func (s *sending) sendable(m *client.Message, first bool) error {
	small := *m
	if len(m.Body) <= protocol.MaxBodyBytes {
		if small.Body = nil; s.flags.format.value == "lines" && !first {
			return nil
		}
	}
	_, err := s.encoder.Encode(s.flags.topic, []*client.Message{&small})
	return err
}

// noteSeen warns about surprises in the input, such as mixed line endings, invalid UTF-8 or odd CSV rows.
func (s *sending) noteSeen(seen *messagefile.Seen) {
	if seen == nil {
		return
	}
	if seen.NoBodyColumn {
		s.app.note("leasemq: the table has no column named body, so all messages have an empty body")
	}
	for _, row := range seen.FirstOddRows {
		s.app.note("leasemq: line %d %s; it counts as a message", row.Line, row.Why)
	}
	if more := seen.OddRows - len(seen.FirstOddRows); more > 0 {
		s.app.note("leasemq: ... and %s", counted(more, "more such row"))
	}
	if seen.CRLF > 0 && seen.CRLF < seen.Lines {
		what := "kept"
		if seen.KeptCR == 0 {
			what = "removed"
		}
		s.app.note("leasemq: %d of %d lines end in \\r\\n, the others in \\n alone: the \\r is %s", seen.CRLF, seen.Lines, what)
	}
	if seen.NotText > 0 {
		s.app.note(
			"leasemq: %s not UTF-8 text, the first is line %d: they are sent unchanged. To convert text to UTF-8, name "+
				"its encoding, as in --encoding windows-1252",
			countedAs(seen.NotText, "line is", "lines are"), seen.FirstNotText)
	}
}
