package messagefile

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
)

// lines reads each line as the body of a message.
//
// An empty line is an empty message, except at the end of the input, where editors leave such lines. An empty line that
// follows text is therefore held back until more text arrives. An input that has only empty lines yields them all.
type lines struct {
	from    *lineReader
	options *Options
	keepCR  bool
	seen    *Seen

	held    int    // empty lines that were read but not returned yet
	behind  []byte // the line that follows them
	waiting bool   // behind has not been returned yet
	text    bool   // some line was not empty
}

var (
	errOnlyCR = errors.New(`the lines end in \r alone: save the file with \n or \r\n, or pass --format whole to send it as one message`)

	errNotText      = errors.New("the input is not UTF-8, or has a zero byte")
	errIndentedJSON = errors.New("the input begins like indented JSON, so it needs --format: --format whole sends it as " +
		"one message, --format jsonl reads messages from it, and --format lines sends each line")
)

func (l *lines) next() (*client.Message, int, error) {
	if l.held > 0 {
		l.held--
		return &client.Message{}, l.from.line - l.held - 1, nil
	}
	if l.waiting {
		l.waiting = false
		return &client.Message{Body: l.behind}, l.from.line, nil
	}
	for {
		line, err := l.from.next()
		if err != nil {
			return nil, 0, err
		}
		if !l.options.Raw && l.from.line == 1 && !l.from.ended && bytes.Contains(line, []byte("\r")) {
			return nil, 0, at(1, errOnlyCR)
		}
		line = l.trimmed(line)
		if err := l.check(line); err != nil {
			return nil, 0, at(l.from.line, err)
		}
		switch {
		case len(line) == 0 && l.text && !l.options.Raw:
			l.held++
			continue
		case l.held > 0:
			l.behind, l.waiting = line, true
			return l.next()
		}
		l.text = l.text || len(line) > 0
		return &client.Message{Body: line}, l.from.line, nil
	}
}

// check returns an error if a line shows that the lines of the input are not messages.
func (l *lines) check(line []byte) error {
	if !l.text && l.options.ImpliedFormat {
		if word := string(bytes.TrimSpace(line)); word == "{" || word == "[" {
			return errIndentedJSON
		}
	}
	if l.options.Raw || utf8.Valid(line) && bytes.IndexByte(line, 0) < 0 {
		return nil
	}
	if !l.text || l.options.CheckAllLines {
		return fmt.Errorf("%w: %s. --format whole sends the input as one message, and --raw sends its lines unchanged",
			errNotText, l.options.textAdvice())
	}
	l.seen.NotText++
	l.seen.FirstNotText = cmp.Or(l.seen.FirstNotText, l.from.line)
	return nil
}

// trimmed removes the \r of a Windows line ending, unless it is to be kept, and counts the line endings in l.seen.
func (l *lines) trimmed(line []byte) []byte {
	if l.options.Raw {
		return line
	}
	if l.from.ended {
		l.seen.Lines++
	}
	text, hasCR := bytes.CutSuffix(line, []byte("\r"))
	switch {
	case !hasCR || !l.from.ended:
		l.keepCR = l.keepCR || l.from.line == 1
		return line
	case l.keepCR:
		l.seen.CRLF++
		l.seen.KeptCR++
		return line
	}
	l.seen.CRLF++
	return text
}
