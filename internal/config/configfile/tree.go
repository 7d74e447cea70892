package configfile

import (
	"bytes"
	"errors"
	"strings"

	"github.com/goccy/go-yaml/ast"
)

// Kind is the shape of a Node.
type Kind int

// The kinds of nodes.
const (
	Empty Kind = iota // nothing follows the key
	Scalar
	Mapping
	List
)

// Node is a value in a file of nested mappings and lists.
type Node struct {
	Key      string // in a mapping
	Line     int    // counted from 1
	Kind     Kind
	Text     string // of a Scalar, as it was written, without quotes
	Typed    any    // of a Scalar in YAML: the number or the bool that it stands for, or nil
	Children []Node // of a Mapping or a List
}

// ParseTree returns the keys at the top level of a text. If there are mistakes, it returns only those, in the order of
// their lines. A text that is too large for Parse must be JSON, or have its larger mappings as indented lines.
func ParseTree(text []byte) ([]Node, []Mistake) {
	var r reader
	var root Node
	switch text = normalize(text); {
	case checkSize(text) == nil:
		root.Children = r.readWhole(part{text, 1})
	case bytes.HasPrefix(bytes.TrimSpace(text), []byte("{")):
		root = r.readJSON(text)
	default:
		root.Children = r.readInParts(part{text, 1}, 1)
	}
	if len(r.mistakes) > 0 {
		return nil, r.sortedMistakes()
	}
	return root.Children, nil
}

// readWhole returns the keys of a mapping that the YAML parser can take at once.
func (r *reader) readWhole(p part) []Node {
	var syntax reader
	top := syntax.readDocument(p.text, 2*maxMarks)
	r.linesBefore = p.line - 1
	for _, m := range syntax.mistakes {
		r.addMistake(r.linesBefore+m.Line, "%s", m.Text)
	}
	var n Node
	if top != nil && len(syntax.mistakes) == 0 {
		r.readMapping(&n, top)
	}
	return n.Children
}

func (r *reader) readMapping(n *Node, m ast.MapNode) {
	n.Kind = Mapping
	r.eachKey(m, func(key string, line int, value ast.Node) {
		n.Children = append(n.Children, r.readNode(key, line, value))
	})
}

func (r *reader) readNode(key string, line int, value ast.Node) Node {
	n := Node{Key: key, Line: line}
	switch v := value.(type) {
	case *ast.NullNode:
	case ast.MapNode:
		r.readMapping(&n, v)
	case *ast.SequenceNode:
		n.Kind = List
		for _, item := range v.Values {
			n.Children = append(n.Children, r.readNode("", r.linesBefore+lineOf(item), item))
		}
	default:
		text, ok := textOf(value)
		if !ok {
			r.addMistake(line, "YAML anchors, aliases and tags are not supported: put a value that begins with & * or ! in quotes")
		}
		n.Kind, n.Text = Scalar, text
		switch value.(type) {
		case *ast.IntegerNode, *ast.FloatNode, *ast.BoolNode:
			n.Typed = value.(ast.ScalarNode).GetValue()
		}
	}
	return n
}

// ParseBool is like strconv.ParseBool, but also accepts YAML's yes, no, on and off. Its error names the right form.
func ParseBool(text string) (bool, error) {
	switch strings.ToLower(text) {
	case "true", "t", "1", "yes", "on":
		return true, nil
	case "false", "f", "0", "no", "off":
		return false, nil
	}
	return false, errors.New("true or false is needed")
}
