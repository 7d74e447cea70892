package jobsearch

import (
	"bytes"
	"encoding/json/jsontext"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
)

// term is one condition of a search text.
type term struct {
	field  string // empty for a plain word
	value  string
	source string // the term as it was written
	text   string // the whole term without its quotes; a key or a task can look like FIELD:VALUE
	// word is text in lower case. unescaped is word with its JSON escapes decoded, for text that was copied from a body.
	word, unescaped []byte
	// literal is a word in lower case that every body with the field's value contains.
	literal []byte
	number  string // the value without trailing zeros in its fraction
}

// termPattern captures the field with its separator, the field, a quoted value, and a value without quotes.
var termPattern = regexp.MustCompile(`(([\pL_][\pL\pN_.-]*)[:=]\s*)?(?:"((?:[^"\\]|\\.)*)"?|(\S+))`)

var decimalPattern = regexp.MustCompile(`^-?\d+\.\d+$`)

// parseTerms splits a search text at spaces outside of quotes.
func parseTerms(text string) (terms []term) {
	for _, m := range termPattern.FindAllStringSubmatch(text, -1) {
		t := term{field: m[2], value: m[4], source: m[0]}
		if t.value == "" {
			t.value = strings.NewReplacer(`\"`, `"`, `\\`, `\`).Replace(m[3])
		}
		t.text, t.number, t.literal = m[1]+t.value, trimFraction(t.value), bytes.ToLower([]byte(t.value))
		t.word = bytes.ToLower([]byte(t.text))
		if strings.Contains(t.text, `\`) {
			t.unescaped = bytes.ToLower(unescape([]byte(t.text)))
		}
		if decimalPattern.MatchString(t.value) {
			t.literal, _, _ = bytes.Cut(t.literal, []byte("."))
		}
		if t.value != "" {
			terms = append(terms, t)
		}
	}
	return terms
}

// trimFraction removes the zeros at the end of a decimal number, because one encoder writes 10.0 where another writes 10.
func trimFraction(number string) string {
	if !decimalPattern.MatchString(number) {
		return number
	}
	return strings.TrimSuffix(strings.TrimRight(number, "0"), ".")
}

// unescape decodes the escapes of JSON strings in a text. Encoders differ in which characters they escape.
func unescape(text []byte) []byte {
	decoded := make([]byte, 0, len(text))
	for {
		i := bytes.IndexByte(text, '\\')
		if i < 0 || i == len(text)-1 {
			return append(decoded, text...)
		}
		decoded, text = append(decoded, text[:i]...), text[i:]
		r, size := '\\', 1
		if short := strings.IndexByte(`"\/bfnrt`, text[1]); short >= 0 {
			r, size = rune("\"\\/\b\f\n\r\t"[short]), 2
		} else if unit, ok := codeUnitOf(text); ok {
			r, size = unit, 6
			if low, ok := codeUnitOf(text[6:]); ok && utf16.IsSurrogate(unit) {
				r, size = utf16.DecodeRune(unit, low), 12
			}
		}
		decoded, text = utf8.AppendRune(decoded, r), text[size:]
	}
}

// codeUnitOf decodes an escape of the form \uXXXX at the start of text.
func codeUnitOf(text []byte) (unit rune, ok bool) {
	if len(text) < 6 || text[0] != '\\' || text[1] != 'u' {
		return 0, false
	}
	n, err := strconv.ParseUint(string(text[2:6]), 16, 16)
	return rune(n), err == nil
}

// JoinTerms returns the search text for the arguments of a command, from which a shell has removed the quotes.
func JoinTerms(args []string) string {
	terms := slices.Clone(args)
	for i, arg := range terms {
		if m := termPattern.FindStringSubmatch(arg); strings.ContainsFunc(arg, unicode.IsSpace) && !strings.Contains(arg, `"`) && m != nil {
			field := ""
			if strings.HasPrefix(arg, m[0]) {
				field = m[1]
			}
			terms[i] = field + `"` + strings.ReplaceAll(arg[len(field):], `\`, `\\`) + `"`
		}
	}
	return strings.Join(terms, " ")
}

// candidate is a message that is being compared. Its body is read and decoded only when a term needs that.
type candidate struct {
	*client.StoredMessage
	body, lower []byte
	hasBody     bool
}

// lowerBody returns the body in lower case, with its escapes decoded if it starts like JSON.
func (c *candidate) lowerBody() []byte {
	if c.hasBody {
		return c.lower
	}
	c.hasBody = true
	c.body, _ = c.Body() // a body that cannot be decompressed matches nothing
	text := c.body
	if bytes.IndexByte(text, '\\') >= 0 && strings.IndexByte(`{["`, bytes.TrimSpace(text)[0]) >= 0 {
		text = unescape(text)
	}
	if c.lower = c.lower[:0]; utf8.Valid(text) && slices.ContainsFunc(text, func(b byte) bool { return b >= utf8.RuneSelf }) {
		c.lower = append(c.lower, bytes.ToLower(text)...)
		return c.lower
	}
	c.lower = append(c.lower, text...)
	for i, b := range c.lower {
		if b-'A' < 26 {
			c.lower[i] = b + 'a' - 'A'
		}
	}
	return c.lower
}

func (t *term) matches(c *candidate) bool {
	switch tag := c.Tag(); {
	case hasKey(c.StoredMessage, t.text), isDottedSuffix(tag, t.text),
		(t.field == "task" || t.field == "tag") && isDottedSuffix(tag, t.value),
		t.field == "key" && hasKey(c.StoredMessage, t.value):
		return true
	}
	lower := c.lowerBody()
	if containsWord(lower, t.word) || t.unescaped != nil && containsWord(lower, t.unescaped) { // a URL looks like a field
		return true
	}
	if t.field == "" || !containsWord(lower, t.literal) {
		return false
	}
	// The body is read as a stream, because its decoded form can be fifty times as large.
	d := jsontext.NewDecoder(bytes.NewBuffer(c.body), jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
	found, err := t.findIn(d, "")
	return found && err == nil
}

// findIn reads the next JSON value, and reports whether it has the term's field with the term's value, at any depth. path
// ends in the names of the fields that contain the value, separated by dots.
func (t *term) findIn(d *jsontext.Decoder, path string) (found bool, err error) {
	token, err := d.ReadToken()
	kind := token.Kind()
	switch {
	case err != nil:
		return false, err
	case kind == '{' || kind == '[':
	case !isDottedSuffix(path, t.field):
		return false, nil
	case kind == '"':
		return strings.EqualFold(token.String(), t.value), nil
	default: // a number, a boolean or null
		return trimFraction(token.String()) == t.number, nil
	}
	path = path[max(len(path)-len(t.field)-1, 0):] // the rest cannot matter, and a body can be very deep
	for next := d.PeekKind(); next != '}' && next != ']'; next = d.PeekKind() {
		inner := path
		if kind == '{' {
			name, err := d.ReadToken()
			if err != nil {
				return false, err
			}
			inner += "." + name.String()
		}
		inValue, err := t.findIn(d, inner)
		if err != nil {
			return false, err
		}
		found = found || inValue
	}
	_, err = d.ReadToken()
	return found, err
}

// hasKey reports whether a message has a key, an order key or a unique key. The unique key of a task's job starts with the
// task's name, which may be left out.
func hasKey(m *client.StoredMessage, key string) bool {
	unique := m.UniqueKey()
	return key == m.Key() || key == unique || key == m.OrderKey() ||
		strings.HasSuffix(unique, key) && unique == m.Tag()+":"+key
}

// isDottedSuffix reports whether name is all of path, or the part of it after a dot.
func isDottedSuffix(path, name string) bool {
	rest, ok := strings.CutSuffix(path, name)
	return ok && (rest == "" || rest[len(rest)-1] == '.')
}

// containsWord reports whether text contains word, but not as part of a longer word or number.
func containsWord(text, word []byte) bool {
	if len(word) == 0 {
		return true
	}
	first, _ := utf8.DecodeRune(word)
	last, _ := utf8.DecodeLastRune(word)
	for from := 0; ; from++ {
		i := bytes.Index(text[from:], word)
		if i < 0 {
			return false
		}
		from += i
		before, _ := utf8.DecodeLastRune(text[:from])
		after, _ := utf8.DecodeRune(text[from+len(word):])
		if !joins(before, first) && !joins(last, after) {
			return true
		}
	}
}

// joins reports whether two adjacent characters belong to one word. Scripts without case, such as Chinese, often have no
// spaces between words, so their letters never do.
func joins(a, b rune) bool {
	inWord := func(r rune) bool { return unicode.IsLower(r) || unicode.IsDigit(r) }
	return inWord(a) && inWord(b)
}
