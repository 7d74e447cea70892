package configfile

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"io"
	"iter"
)

// The YAML parser needs about a hundred times the memory of its text, and its time is quadratic in the keys of a mapping.
// This file reads large texts without giving it more than one entry at a time.

// maxWholeLines is the size from which the value of an entry is divided further.
const maxWholeLines = 100

var newline = []byte("\n")

// part is a run of whole lines of a file.
type part struct {
	text []byte
	line int // the number of the first one
}

// readInParts returns the keys of a mapping at the given depth.
func (r *reader) readInParts(mapping part, depth int) (nodes []Node) {
	lines := map[string]int{}
	for entry := range r.entries(mapping) {
		if len(r.mistakes) >= MaxMistakes {
			break
		}
		var found []Node
		switch key, value, ok := entry.cutLargeValue(); {
		case ok && depth < maxDepth:
			if found = r.readWhole(key); len(found) > 0 {
				last := &found[len(found)-1]
				last.Kind, last.Children = Mapping, r.readInParts(value, depth+1)
			}
		case checkSize(entry.text) != nil:
			r.addMistake(entry.line, "the entry that begins here is too large: write its contents as indented 'key: value' lines")
		default:
			found = r.readWhole(entry)
		}
		for _, n := range found {
			if r.noteKey(lines, n.Key, n.Line) {
				nodes = append(nodes, n)
			}
		}
	}
	return nodes
}

// entries divides a mapping before each key in the column of its first one. In valid YAML, all further lines of a value
// that look like a key are indented more.
func (r *reader) entries(mapping part) iter.Seq[part] {
	return func(yield func(part) bool) {
		rest, column, length, number := mapping, -1, 0, mapping.line
		for line := range bytes.Lines(mapping.text) {
			switch {
			case isBlank(line):
			case column < 0:
				if pair.Match(line) {
					column = indent(line)
				}
			case bytes.HasPrefix(line, []byte("---")) || bytes.HasPrefix(line, []byte("...")):
				r.addMistake(number, secondDocument)
				return
			case indent(line) < column:
				r.addMistake(number, "the line is indented less than the key in line %d: align them", rest.line)
				return
			case indent(line) == column && pair.Match(line):
				if !yield(part{rest.text[:length], rest.line}) {
					return
				}
				rest, length = part{rest.text[length:], number}, 0
			}
			length, number = length+len(line), number+1
		}
		yield(rest)
	}
}

// cutLargeValue divides an entry after the line of its key, if many lines with a mapping follow that line.
func (p part) cutLargeValue() (key, value part, ok bool) {
	if bytes.Count(p.text, newline) <= maxWholeLines {
		return key, value, false
	}
	column, length, number := 0, 0, p.line
	for line := range bytes.Lines(p.text) {
		length, number = length+len(line), number+1
		switch {
		case isBlank(line), key.text == nil && string(bytes.TrimSpace(line)) == "---":
		case key.text != nil:
			return key, value, indent(line) > column && pair.Match(line) && line[indent(line)] != '{' && line[indent(line)] != '['
		case !pair.Match(line) || hasValue(line):
			return key, value, false
		default:
			key, value, column = part{p.text[:length], p.line}, part{p.text[length:], number}, indent(line)
		}
	}
	return key, value, false
}

// jsonReader reads JSON, which is valid YAML but need not have lines.
type jsonReader struct {
	decoder *jsontext.Decoder
	text    []byte
	// line is the number of the line at the offset counted.
	line    int
	counted int64
}

func (r *reader) readJSON(text []byte) Node {
	j := jsonReader{decoder: jsontext.NewDecoder(bytes.NewReader(text)), text: text, line: 1}
	root, err := j.readValue()
	if err == nil {
		if _, end := j.next(); end != io.EOF {
			err = errors.New("text follows the closing brace")
		}
	}
	if err != nil {
		r.addMistake(j.line, "a file of this size that begins with { must be JSON: %v", err)
	}
	return root
}

// next reads a token, and advances j.line to it or to its error.
func (j *jsonReader) next() (jsontext.Token, error) {
	t, err := j.decoder.ReadToken()
	end := j.decoder.InputOffset()
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		end = max(end, syntax.ByteOffset)
	}
	j.line += bytes.Count(j.text[j.counted:end], newline)
	j.counted = end
	return t, err
}

func (j *jsonReader) readValue() (n Node, err error) {
	t, err := j.next()
	if err != nil {
		return n, err
	}
	switch n.Line = j.line; t.Kind() {
	case 'n':
		return n, nil
	case '{':
		n.Kind = Mapping
	case '[':
		n.Kind = List
	default:
		n.Kind, n.Text = Scalar, t.String()
		return n, nil
	}
	if j.decoder.StackDepth() > maxDepth {
		return n, errors.New("its values are nested too deeply")
	}
	for j.decoder.PeekKind() != '}' && j.decoder.PeekKind() != ']' {
		child, err := j.readValue()
		if key := child; err == nil && n.Kind == Mapping {
			child, err = j.readValue()
			child.Key, child.Line = key.Text, key.Line
		}
		if err != nil {
			return n, err
		}
		n.Children = append(n.Children, child)
	}
	_, err = j.next()
	return n, err
}
