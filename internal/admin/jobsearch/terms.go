package jobsearch

import (
	"bytes"
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
)

// term is one condition of a search text.
type term struct {
	field string // empty for a plain word
	value string
	word  []byte // the whole term in lower case, as a body may contain it
	// literal is the value in lower case if JSON encoders write it as it is, so that a body without it cannot match.
	literal []byte
}

var termPattern = regexp.MustCompile(`(?:([\pL_][\pL\pN_-]*)[:=])?(?:"((?:[^"\\]|\\.)*)"?|(\S+))`)

// parseTerms splits a search text at spaces outside of quotes.
func parseTerms(text string) (terms []term) {
	for _, m := range termPattern.FindAllStringSubmatch(text, -1) {
		t := term{field: m[1], value: m[3], word: bytes.ToLower([]byte(m[0]))}
		if m[3] == "" {
			t.value = strings.NewReplacer(`\"`, `"`, `\\`, `\`).Replace(m[2])
		}
		if t.field == "" {
			t.word = bytes.ToLower([]byte(t.value))
		}
		if !strings.ContainsFunc(t.value, func(r rune) bool { return r < ' ' || r > '~' || strings.ContainsRune(`"\/<>&'+`, r) }) {
			t.literal = bytes.ToLower([]byte(t.value))
		}
		if t.value != "" {
			terms = append(terms, t)
		}
	}
	return terms
}

// JoinTerms returns the search text for the arguments of a command, from which a shell has removed the quotes.
func JoinTerms(args []string) string {
	terms := slices.Clone(args)
	for i, arg := range terms {
		if m := termPattern.FindStringSubmatch(arg); strings.ContainsFunc(arg, unicode.IsSpace) && !strings.Contains(arg, `"`) && m != nil {
			field := ""
			if m[1] != "" && strings.HasPrefix(arg, m[0]) {
				field = arg[:len(m[1])+1]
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

func (c *candidate) lowerBody() []byte {
	if !c.hasBody {
		c.hasBody = true
		c.body, _ = c.Body() // a body that cannot be decompressed matches nothing
		if c.lower = c.lower[:0]; utf8.Valid(c.body) && slices.ContainsFunc(c.body, func(b byte) bool { return b >= utf8.RuneSelf }) {
			c.lower = append(c.lower, bytes.ToLower(c.body)...)
		} else {
			c.lower = append(c.lower, c.body...)
			for i, b := range c.lower {
				if b-'A' < 26 {
					c.lower[i] = b + 'a' - 'A'
				}
			}
		}
	}
	return c.lower
}

func (t *term) matches(c *candidate) bool {
	switch t.field {
	case "":
		return hasKey(c.StoredMessage, t.value) || isTask(c.Tag(), t.value) || containsWord(c.lowerBody(), t.word)
	case "task", "tag":
		if isTask(c.Tag(), t.value) {
			return true
		}
	case "key":
		if hasKey(c.StoredMessage, t.value) {
			return true
		}
	}
	lower := c.lowerBody()
	if !containsWord(lower, t.literal) {
		return false
	}
	d := json.NewDecoder(bytes.NewReader(c.body))
	d.UseNumber()
	var decoded any
	return containsWord(lower, t.word) || d.Decode(&decoded) == nil && t.isIn(decoded, false) // the first for URLs and such
}

// isIn reports whether a JSON value has the term's field with the term's value, at any depth. ofField says that v is the
// value of such a field, or an element of it.
func (t *term) isIn(v any, ofField bool) bool {
	switch v := v.(type) {
	case map[string]any:
		for name, inner := range v {
			if t.isIn(inner, name == t.field) {
				return true
			}
		}
		return false
	case []any:
		return slices.ContainsFunc(v, func(inner any) bool { return t.isIn(inner, ofField) })
	case string:
		return ofField && strings.EqualFold(v, t.value)
	}
	text, _ := json.Marshal(v) // a number, a boolean or null
	return ofField && string(text) == t.value
}

// hasKey reports whether a message has a key, an order key or a unique key. The unique key of a task's job starts with the
// task's name, which may be left out.
func hasKey(m *client.StoredMessage, key string) bool {
	unique := m.UniqueKey()
	return key == m.Key() || key == unique || key == m.OrderKey() ||
		strings.HasSuffix(unique, key) && unique == m.Tag()+":"+key
}

// isTask reports whether name is a tag, or the part of it after a dot.
func isTask(tag, name string) bool {
	rest, ok := strings.CutSuffix(tag, name)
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
		escaped := from >= 2 && text[from-2] == '\\' // as the n of \n in JSON
		if (escaped || !joins(before, first)) && !joins(last, after) {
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
