package console

import (
	"cmp"
	"fmt"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/internal/text/timetext"
)

// column is a field of a row that can be filtered and sorted. Its name is the JSON name without the suffix "_s".
type column struct {
	name  string
	index int
	part  bool // a filter matches a substring instead of the whole text
}

// stateNames maps JSON fields to the names that the page shows for them. A filter accepts both.
var stateNames = map[string]string{"held": "leased", "later": "retrying", "for_keys": "blocked", "failed": "dead", "tag": "task"}

// columnsOf returns the fields of a row type, except those tagged filter:"no".
func columnsOf(row reflect.Type) (columns []column) {
	for i := range row.NumField() {
		f := row.Field(i)
		if kind := f.Tag.Get("filter"); kind != "no" {
			columns = append(columns, column{strings.TrimSuffix(f.Tag.Get("json"), "_s"), i, kind == "part"})
		}
	}
	return columns
}

// filter is the parsed text of the filter box above a list. A row matches if all terms do.
type filter struct {
	columns []column
	terms   []term
}

// term is one condition of a filter: a word that any text field may contain, or a value for one column. Numbers,
// durations and ages can be compared, as in held:>5m.
type term struct {
	column int // -1 for any text field
	sign   byte
	text   string // in lower case
	number float64
}

var termPattern = regexp.MustCompile(`(?:([a-z]+):)?(?:"((?:[^"\\]|\\.)*)"?|(\S+))`)

// splitFilter calls each for every term of a filter. A term without a known column is passed whole, with an empty name.
func splitFilter(text string, known func(string) bool, each func(name, value string)) {
	for _, m := range termPattern.FindAllStringSubmatch(text, -1) {
		name, value := m[1], m[3]
		if m[3] == "" {
			value = strings.NewReplacer(`\"`, `"`, `\\`, `\`).Replace(m[2])
		}
		if name != "" && !known(name) {
			name, value = "", name+":"+value
		}
		if begun, unfinished := strings.CutSuffix(value, ":"); name == "" && unfinished && known(begun) {
			continue // the user is still typing
		}
		if value != "" {
			each(name, value)
		}
	}
}

func readFilter(text string, row reflect.Type) (f filter, err error) {
	f.columns = columnsOf(row)
	find := func(name string) int {
		return slices.IndexFunc(f.columns, func(c column) bool {
			return name == c.name || name == cmp.Or(stateNames[c.name], c.name)
		})
	}
	splitFilter(text, func(name string) bool { return find(name) >= 0 }, func(name, value string) {
		t := term{column: find(name), text: strings.ToLower(value)}
		if name == "" {
			t.column = -1
		} else if kind := row.Field(f.columns[t.column].index).Type; kind.Kind() != reflect.String {
			if wrong := t.readNumber(kind); wrong != nil && err == nil {
				err = badRequest{fmt.Errorf("%s:%s: %w", name, value, wrong)}
			}
		}
		f.terms = append(f.terms, t)
	})
	return f, err
}

// readNumber parses the term's text for a column that is not a string: an optional < or >, and a number or a duration.
func (t *term) readNumber(kind reflect.Type) (err error) {
	t.sign = '='
	if t.text[0] == '<' || t.text[0] == '>' {
		t.sign, t.text = t.text[0], t.text[1:]
	}
	if kind.Kind() == reflect.Bool {
		return nil
	}
	if t.text == "" { // the user is still typing
		t.sign = 0
		return nil
	}
	if t.number, err = strconv.ParseFloat(t.text, 64); err == nil && kind != reflect.TypeFor[time.Time]() {
		return nil
	}
	length, err := timetext.Duration(t.text)
	if t.number = length.Seconds(); err != nil || kind != reflect.TypeFor[time.Time]() && kind.Kind() != reflect.Float64 {
		return fmt.Errorf("a number like >5, or for times a length like >5m, is needed")
	}
	return nil
}

// fits reports whether a row matches all terms. The row must have the type that was passed to readFilter.
func (f *filter) fits(row reflect.Value) bool {
	for i := range f.terms {
		t := &f.terms[i]
		if t.column < 0 {
			if !slices.ContainsFunc(f.columns, func(c column) bool {
				v := row.Field(c.index)
				return v.Kind() == reflect.String && strings.Contains(strings.ToLower(v.String()), t.text)
			}) {
				return false
			}
		} else if c := f.columns[t.column]; !t.fits(row.Field(c.index), c.part) {
			return false
		}
	}
	return true
}

func (t *term) fits(v reflect.Value, part bool) bool {
	switch x := v.Interface().(type) {
	case string:
		return part && strings.Contains(strings.ToLower(x), t.text) || strings.EqualFold(x, t.text)
	case bool:
		return x == (t.text == "yes" || t.text == "true")
	case count: // compare as text, because a float64 would lose precision
		if t.sign == '=' {
			return strconv.FormatUint(uint64(x), 10) == t.text
		}
	}
	n := numberOf(v)
	if at, is := v.Interface().(time.Time); is {
		n = time.Since(at).Seconds()
	}
	return t.sign == 0 || t.sign == '=' && n == t.number || t.sign == '<' && n < t.number || t.sign == '>' && n > t.number
}

// numberOf converts a field that is not a string to a number, for comparisons.
func numberOf(v reflect.Value) float64 {
	switch x := v.Interface().(type) {
	case time.Time:
		return float64(x.UnixMilli())
	case bool:
		if x {
			return 1
		}
		return 0
	}
	switch {
	case v.CanInt():
		return float64(v.Int())
	case v.CanUint():
		return float64(v.Uint())
	case v.CanFloat():
		return v.Float()
	}
	return math.NaN()
}
