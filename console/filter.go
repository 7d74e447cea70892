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

	"github.com/leasemq/leasemq/internal/timetext"
)

// column is a field of a row, as filters and orders name it: its JSON name without the unit.
type column struct {
	name  string
	index int
	part  bool // a filter names a part of the text, and not all of it
}

// stateNames maps JSON fields to the names that the page shows for them. A filter accepts both.
var stateNames = map[string]string{"held": "leased", "later": "retrying", "for_keys": "blocked", "failed": "dead"}

// columnsOf are the fields of a row by which people can choose.
func columnsOf(row reflect.Type) (columns []column) {
	for i := range row.NumField() {
		f := row.Field(i)
		if kind := f.Tag.Get("filter"); kind != "no" {
			columns = append(columns, column{strings.TrimSuffix(f.Tag.Get("json"), "_s"), i, kind == "part"})
		}
	}
	return columns
}

// filter is what people write above a list. A row fits if each term does.
type filter struct {
	columns []column
	terms   []term
}

// term is a word that stands in some text of the row or, with a column, what is in that. Numbers, lengths of time and
// ages can be compared, as in held:>5m.
type term struct {
	column int // -1: any text
	sign   byte
	text   string // in small letters
	number float64
}

var termPattern = regexp.MustCompile(`(?:([a-z]+):)?(?:"((?:[^"\\]|\\.)*)"?|(\S+))`)

// splitFilter calls each with the terms of a filter. Without a column that is known the term is a word.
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
			continue // somebody is writing it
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

// readNumber reads the text for a field of a type that is no text.
func (t *term) readNumber(kind reflect.Type) (err error) {
	t.sign = '='
	if t.text[0] == '<' || t.text[0] == '>' {
		t.sign, t.text = t.text[0], t.text[1:]
	}
	if kind.Kind() == reflect.Bool {
		return nil
	}
	if t.text == "" { // somebody is writing it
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

// fits tells whether a row fits. It is the struct that the filter was read for.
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
	case count: // of any size, so that equal means equal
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

// numberOf is a field that is no text as a number, for comparisons.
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

// list is the part of a list that is shown.
type list[T any] struct {
	Rows   []T      `json:"rows"`
	Found  int      `json:"found"`  // rows that fit the filter
	Fields []string `json:"fields"` // by which one can choose
}

// pageRows is how many rows of a list are shown. More take a browser long, and nobody reads them.
const pageRows = 200

// choose gives the rows that the page asks for: q says what they must be, sort by which field they are sorted, and down
// that the highest come first.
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

// sortRows sorts rows by a field. Texts are in the order that people expect: job-9 before job-10.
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
