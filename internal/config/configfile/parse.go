package configfile

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/lexer"
	"github.com/goccy/go-yaml/parser"
	"github.com/goccy/go-yaml/token"
)

// Setting is a key with its values.
type Setting struct {
	Key  string
	Line int // counted from 1
	// Section is set if the key has nested keys, which are the names of its Values.
	Section bool
	Empty   bool    // the key has no value
	Values  []Value // several for a list or a section; Parse omits invalid ones
}

// Value is a scalar as it was written, without its quotes.
type Value struct {
	Name string // its key in a section; otherwise empty
	Text string
	Line int
}

// Mistake is an error in one line of a file.
type Mistake struct {
	Line int // counted from 1
	Text string
}

// MaxMistakes is the most mistakes that are listed for one file. Parsing stops after that many syntax errors.
const MaxMistakes = 20

var (
	lineEnd = regexp.MustCompile(`\r\n?`)
	// These match invisible characters that YAML rejects: tabs in an indentation, and the no-break spaces of copied
	// text.
	tabbed    = regexp.MustCompile(`(?m)^ *[\t\x{a0}][ \t\x{a0}]*`)
	wideSpace = regexp.MustCompile(`:\x{a0}`)
)

// Parse returns the valid settings of a text and its mistakes, both in the order of their lines. No two settings have
// the same key.
func Parse(text []byte) (settings []Setting, mistakes []Mistake) {
	var r reader
	text = tabbed.ReplaceAll(normalize(text), []byte("  "))
	if top := r.readDocument(text, maxSettingTokens); top != nil {
		r.eachKey(top, func(key string, line int, value ast.Node) {
			s := Setting{Key: key, Line: line}
			r.readValues(&s, value)
			r.settings = append(r.settings, s)
		})
	}
	return r.settings, r.sortedMistakes()
}

func normalize(text []byte) []byte {
	return wideSpace.ReplaceAll(lineEnd.ReplaceAll(text, []byte("\n")), []byte(": "))
}

// parse checks the limits and runs the YAML parser. It turns a panic of the parser into an error, so that reloading a
// bad file cannot end a running broker.
func parse(text []byte, maxTokens int) (file *ast.File, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("the file cannot be parsed: %v", p)
		}
	}()
	tokens := lexer.Tokenize(string(text))
	if err := checkTokens(tokens, maxTokens); err != nil {
		return nil, err
	}
	return parser.Parse(tokens, 0, parser.AllowDuplicateMapKey())
}

// reader turns the syntax tree of a file into settings, and collects its mistakes.
type reader struct {
	settings []Setting
	mistakes []Mistake
	// linesBefore is the number of lines of the file that precede the text of the syntax tree.
	linesBefore int
}

func (r *reader) addMistake(line int, format string, args ...any) {
	r.mistakes = append(r.mistakes, Mistake{line, fmt.Sprintf(format, args...)})
}

func (r *reader) sortedMistakes() []Mistake {
	slices.SortStableFunc(r.mistakes, func(a, b Mistake) int { return a.Line - b.Line })
	return r.mistakes
}

// readDocument returns the top-level mapping of text, or nil if there is none. The parser stops at its first error, so
// each line with a syntax error is removed and the rest is parsed again.
func (r *reader) readDocument(text []byte, maxTokens int) ast.MapNode {
	if over, ok := errors.AsType[limitError](checkSize(text)); ok {
		r.mistakes = append(r.mistakes, over.Mistake)
		return nil
	}
	lines := bytes.Split(text, []byte("\n"))
	for {
		file, err := parse(bytes.Join(lines, []byte("\n")), maxTokens)
		if err == nil {
			return r.topOf(file)
		}
		if over, ok := errors.AsType[limitError](err); ok {
			r.addMistake(min(over.Line, len(lines)), "%s", over.Text)
			return nil
		}
		wrong := explain(lines, err)
		r.mistakes = append(r.mistakes, wrong)
		if len(r.mistakes) == MaxMistakes || len(lines[wrong.Line-1]) == 0 {
			return nil
		}
		lines[wrong.Line-1] = nil
	}
}

const secondDocument = "a second document begins here: a configuration must be one document, without lines of ---"

func (r *reader) topOf(file *ast.File) (top ast.MapNode) {
	seen := false
	for _, doc := range file.Docs {
		if doc.Body == nil || doc.Body.Type() == ast.NullType {
			continue
		}
		line := lineOf(doc.Body)
		if seen {
			r.addMistake(line, secondDocument)
			break
		}
		seen = true
		var ok bool
		if top, ok = doc.Body.(ast.MapNode); !ok {
			r.addMistake(line, needsPair)
		}
	}
	return top
}

// eachKey calls visit for each key of a mapping. It reports a repeated key as a mistake instead.
func (r *reader) eachKey(m ast.MapNode, visit func(key string, line int, value ast.Node)) {
	lines := map[string]int{}
	for i := m.MapRange(); i.Next(); {
		key, ok := textOf(i.Key())
		line := r.linesBefore + lineOf(i.Key())
		if !ok || key == "" {
			r.addMistake(line, needsPair)
			continue
		}
		if r.noteKey(lines, key, line) {
			visit(key, line, i.Value())
		}
	}
}

// noteKey adds a key to the lines of the keys of its mapping. For a repeated key, it adds a mistake and returns false.
func (r *reader) noteKey(lines map[string]int, key string, line int) bool {
	if before := lines[key]; before > 0 {
		r.addMistake(line, "%s is also set in line %d: remove one of them", key, before)
		return false
	}
	lines[key] = line
	return true
}

func (r *reader) readValues(s *Setting, value ast.Node) {
	switch v := value.(type) {
	case *ast.NullNode:
		s.Empty = true
	case ast.MapNode:
		s.Section = true
		r.eachKey(v, func(name string, line int, value ast.Node) {
			r.readValue(s, name, line, value)
		})
	case *ast.SequenceNode:
		for _, one := range v.Values {
			r.readValue(s, "", lineOf(one), one)
		}
	default:
		r.readValue(s, "", s.Line, value)
	}
}

func (r *reader) readValue(s *Setting, name string, line int, value ast.Node) {
	key := s.Key
	if name != "" {
		key += "." + name
	}
	text, ok := textOf(value)
	switch {
	case ok:
		s.Values = append(s.Values, Value{name, text, line})
	case value.Type() == ast.NullType:
		r.addMistake(line, "%s has no value: write one, or remove the line", key)
	default:
		r.addMistake(line, `%s: one value is needed. If it has characters like * & ! [ {, put it in quotes, as "..."`, key)
	}
}

func lineOf(n ast.Node) int {
	if t := n.GetToken(); t != nil && t.Position != nil {
		return max(t.Position.Line, 1)
	}
	return 1
}

// textOf returns a scalar as it was written, so that 010 stays 010. It returns false for any other node.
func textOf(n ast.Node) (string, bool) {
	switch v := n.(type) {
	case *ast.StringNode:
		return v.Value, true
	case *ast.LiteralNode:
		return v.Value.Value, true
	case *ast.IntegerNode, *ast.FloatNode, *ast.BoolNode, *ast.InfinityNode, *ast.NanNode:
		return n.GetToken().Value, true
	}
	return "", false
}

// placeOf returns the line of a parser error, and its message without the excerpt of the source.
func placeOf(err error) (line int, message string) {
	syntax, ok := errors.AsType[interface {
		error
		GetToken() *token.Token
		GetMessage() string
	}](err)
	if !ok || syntax.GetToken() == nil || syntax.GetToken().Position == nil {
		return 1, yaml.FormatError(err, false, false)
	}
	return max(syntax.GetToken().Position.Line, 1), syntax.GetMessage()
}
