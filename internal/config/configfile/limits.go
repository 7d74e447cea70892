package configfile

import (
	"fmt"
	"strings"

	"github.com/goccy/go-yaml/token"
)

// The YAML parser stores the full path of every node, so its memory grows with the number of nodes times their depth
// times the length of their keys. All three are limited before it runs.
const (
	// maxMarks limits the memory of the lexer, which makes at most two tokens per punctuation mark or line.
	maxMarks    = 100_000
	maxDepth    = 10
	maxKeyBytes = 256
	// maxSettingTokens is for the broker's configuration, which has a few hundred tokens.
	maxSettingTokens = 10_000
)

// Shorten cuts the middle out of a message that quotes a very long value.
func Shorten(message string) string {
	const keepBytes = 500
	if len(message) <= 2*keepBytes {
		return message
	}
	return strings.ToValidUTF8(message[:keepBytes]+" ... "+message[len(message)-keepBytes:], "")
}

// limitError reports a text that is not given to the parser.
type limitError struct{ Mistake }

func (e limitError) Error() string { return e.Text }

func overLimit(line int, format string, args ...any) error {
	return limitError{Mistake{max(line, 1), fmt.Sprintf(format, args...)}}
}

// checkSize returns an error if a text is too large to be parsed at once.
func checkSize(text []byte) error {
	if len(text) > maxBytes {
		return overLimit(1, "the file is too large: it has more than %d bytes", maxBytes)
	}
	marks, line := 0, 1
	for i, c := range text {
		if strings.IndexByte("\n[]{},:?&*!|>\"'#%", c) >= 0 || c == '-' && i+1 < len(text) && text[i+1] <= ' ' {
			marks++
		}
		if marks > maxMarks {
			return overLimit(line, "the file is too large: it has more than %d lines and punctuation marks", maxMarks)
		}
		if c == '\n' {
			line++
		}
	}
	return nil
}

// checkTokens refuses more than maxTokens tokens, long keys and deep nesting.
func checkTokens(tokens token.Tokens, maxTokens int) error {
	var n nesting
	var previous *token.Token
	count := 0
	for _, t := range tokens {
		if t.Type == token.CommentType {
			continue
		}
		line := t.Position.Line
		if count++; count > maxTokens {
			return overLimit(line, "the file is too large: it has more than %d keys, values and separators", maxTokens)
		}
		if t.Type == token.MappingValueType && previous != nil && len(previous.Value) > maxKeyBytes {
			return overLimit(line, "a key is longer than %d bytes", maxKeyBytes)
		}
		n.add(t, previous)
		if n.unsupported > MaxMistakes {
			return overLimit(line, "YAML anchors (&), tags (!) and complex keys (?) are not supported")
		}
		if n.depth() > maxDepth {
			return overLimit(line, "values are nested more than %d levels deep", maxDepth)
		}
		previous = t
	}
	return nil
}

// nesting follows the depth of a stream of tokens. For invalid YAML it errs on the deep side.
type nesting struct {
	// open has the column of each enclosing key or list item, and 0 for each open bracket.
	open []int
	// unsupported counts tokens that can nest what follows them at any column. Each of them is a mistake anyway.
	unsupported int
}

func (n *nesting) add(t, previous *token.Token) {
	if previous != nil && previous.Type == token.SequenceEntryType && t.Type != token.SequenceEntryType &&
		t.Position.Column == previous.Position.Column {
		n.open = append(n.open, 0) // the parser takes the line below an empty list item for its value
	}
	switch t.Type {
	case token.SequenceStartType, token.MappingStartType:
		n.open = append(n.open, 0)
	case token.SequenceEndType, token.MappingEndType:
		n.closeFrom(1)
		n.open = n.open[:max(len(n.open)-1, 0)]
	case token.CollectEntryType:
		n.closeFrom(1)
	case token.SequenceEntryType:
		n.enter(t.Position.Column)
	case token.MappingValueType:
		if previous != nil {
			n.enter(previous.Position.Column)
		}
	case token.AnchorType, token.TagType, token.MappingKeyType:
		n.unsupported++
	}
}

// depth counts a bracket and the key directly inside it as one level.
func (n *nesting) depth() (levels int) {
	for i, column := range n.open {
		if column == 0 || i == 0 || n.open[i-1] != 0 {
			levels++
		}
	}
	return levels
}

func (n *nesting) enter(column int) {
	column = max(column, 1)
	n.closeFrom(column)
	n.open = append(n.open, column)
}

// closeFrom ends the keys and list items that begin at column or to its right, up to the innermost bracket.
func (n *nesting) closeFrom(column int) {
	for len(n.open) > 0 && n.open[len(n.open)-1] >= column {
		n.open = n.open[:len(n.open)-1]
	}
}
