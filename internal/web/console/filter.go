package console

import (
	"cmp"
	"fmt"
	"math"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/text/collate"
	"golang.org/x/text/language"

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

// list is the page of a list that is shown.
type list[T any] struct {
	Rows   []T      `json:"rows"`
	Found  int      `json:"found"`  // the total number of matching rows
	Fields []string `json:"fields"` // the fields that a filter can use
	// By is bySearch if the filter was read as a search. Partial says that this search ran out of time.
	By      string `json:"by,omitempty"`
	Partial bool   `json:"partial,omitempty"`
}

// pageRows is the maximum number of rows that a list shows. More would be slow to render and too many to read.
const pageRows = 200

// choose filters and sorts rows, and returns the first pageRows. The parameter "q" is the filter, "sort" names the
// field to sort by, and "down" reverses the order.
func choose[T any](rows []T, q url.Values) (chosen list[T], err error) {
	f, err := readFilter(q.Get("q"), reflect.TypeFor[T]())
	if err != nil {
		return chosen, err
	}
	kept := make([]T, 0, min(len(rows), pageRows))
	for i := range rows {
		if f.fits(reflect.ValueOf(&rows[i]).Elem()) {
			kept = append(kept, rows[i])
		}
	}
	for _, c := range f.columns {
		chosen.Fields = append(chosen.Fields, c.name)
		if c.name == q.Get("sort") {
			sortRows(kept, c.index, q.Get("down") != "")
		}
	}
	chosen.Found, chosen.Rows = len(kept), slices.Clip(kept[:min(len(kept), pageRows)])
	return chosen, nil
}

// sortRows sorts rows by a field. Strings are in natural order, with job-9 before job-10.
func sortRows[T any](rows []T, field int, down bool) {
	type keyed struct {
		text   []byte
		number float64
		row    T
	}
	order := collate.New(language.Und, collate.Numeric)
	var buffer collate.Buffer
	keys := make([]keyed, len(rows))
	for i := range rows {
		keys[i].row = rows[i]
		if v := reflect.ValueOf(&rows[i]).Elem().Field(field); v.Kind() == reflect.String {
			keys[i].text = order.KeyFromString(&buffer, v.String())
		} else {
			keys[i].number = numberOf(v)
		}
	}
	slices.SortStableFunc(keys, func(a, b keyed) int {
		c := cmp.Or(slices.Compare(a.text, b.text), cmp.Compare(a.number, b.number))
		if down {
			return -c
		}
		return c
	})
	for i := range keys {
		rows[i] = keys[i].row
	}
}
