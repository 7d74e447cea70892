package console

import (
	"cmp"
	"errors"
	"iter"
	"maps"
	"net/url"
	"reflect"
	"slices"
	"time"

	"golang.org/x/text/collate"
	"golang.org/x/text/language"

	"github.com/leasemq/leasemq/client"
)

// list is the part of a list that a page shows. A list is filtered and sorted as a whole before it is cut. The table of
// page/show.js tells the user what Found, More and Partial say.
type list[T any] struct {
	Rows    []T      `json:"rows"`
	Found   int      `json:"found"`             // the total number of matching rows
	More    bool     `json:"more,omitempty"`    // there are further rows, which Found does not count
	Partial bool     `json:"partial,omitempty"` // there was no time to read the whole list
	Fields  []string `json:"fields"`            // the fields that a filter can use
	By      string   `json:"by,omitempty"`      // bySearch if the filter was read as a search
}

const (
	// pageRows is the maximum number of rows that a list shows. More would be slow to render and too many to read.
	pageRows = 200
	// lookTime is the time limit for scanning a long list.
	lookTime = 5 * time.Second
)

// firstOf returns the first n rows as a list without a filter.
func firstOf[T any](rows []T, n int) list[T] {
	return list[T]{Rows: append([]T{}, rows[:min(len(rows), n)]...), Found: len(rows)}
}

// listBuilder filters and sorts any number of rows, and keeps only those that can still be among the first pageRows.
type listBuilder[T any] struct {
	filter filter
	sortBy int // the index of a field, or -1 to keep the order in which the rows arrive
	down   bool
	chosen list[T]
}

// newListBuilder reads the parameters "q", which is the filter, "sort", which names the field to sort by, and "down",
// which reverses the order.
func newListBuilder[T any](q url.Values) (*listBuilder[T], error) {
	f, err := readFilter(q.Get("q"), reflect.TypeFor[T]())
	b := &listBuilder[T]{filter: f, sortBy: -1, down: q.Get("down") != "", chosen: list[T]{Rows: []T{}}}
	for _, c := range f.columns {
		b.chosen.Fields = append(b.chosen.Fields, c.name)
		if c.name == q.Get("sort") {
			b.sortBy = c.index
		}
	}
	return b, err
}

func (b *listBuilder[T]) fits(row *T) bool { return b.filter.fits(reflect.ValueOf(row).Elem()) }

// add adds a row that has passed the filter.
func (b *listBuilder[T]) add(row T) {
	const rowsPerSort = 10 * pageRows
	b.chosen.Found++
	if b.chosen.Rows = append(b.chosen.Rows, row); len(b.chosen.Rows) == rowsPerSort {
		b.cut()
	}
}

func (b *listBuilder[T]) cut() {
	if b.sortBy >= 0 {
		sortRows(b.chosen.Rows, b.sortBy, b.down)
	}
	b.chosen.Rows = b.chosen.Rows[:min(len(b.chosen.Rows), pageRows)]
}

func (b *listBuilder[T]) list() list[T] {
	b.cut()
	return b.chosen
}

// read adds the rows for which keep returns true, for at most lookTime.
func (b *listBuilder[T]) read(all iter.Seq2[T, error], keep func(*T) bool) (list[T], error) {
	began := time.Now()
	for row, err := range all {
		if errors.Is(err, client.ErrTopicNotFound) { // the user is still typing its name, or it has just been deleted
			break
		}
		if err != nil {
			return list[T]{}, err
		}
		if b.chosen.Partial = time.Since(began) > lookTime; b.chosen.Partial {
			break
		}
		if keep(&row) {
			b.add(row)
		}
	}
	return b.list(), nil
}

// chooseFrom filters and sorts a list that the broker sends in pages. See newListBuilder for the parameters.
func chooseFrom[T any](all iter.Seq2[T, error], q url.Values) (list[T], error) {
	b, err := newListBuilder[T](q)
	if err != nil {
		return list[T]{}, err
	}
	return b.read(all, b.fits)
}

// choose is chooseFrom for rows in memory.
func choose[T any](rows []T, q url.Values) (list[T], error) { return chooseFrom(eachOf(rows), q) }

func eachOf[T any](rows []T) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for _, row := range rows {
			if !yield(row, nil) {
				return
			}
		}
	}
}

// rowsOf converts the elements of a list to rows.
func rowsOf[E, T any](all iter.Seq2[E, error], rowOf func(E) T) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for x, err := range all {
			var row T
			if err == nil {
				row = rowOf(x)
			}
			if !yield(row, err) {
				return
			}
		}
	}
}

// withOrder returns q with an order, unless the user has chosen one.
func withOrder(q url.Values, field string, down bool) url.Values {
	if q.Get("sort") != "" {
		return q
	}
	ordered := url.Values{}
	maps.Copy(ordered, q)
	ordered.Set("sort", field)
	if ordered.Del("down"); down {
		ordered.Set("down", "1")
	}
	return ordered
}

// orderOf returns the parameters of q that sort a list.
func orderOf(q url.Values) url.Values { return url.Values{"sort": q["sort"], "down": q["down"]} }

// isPlain reports whether q has neither a filter nor an order, so that the beginning of a list is enough to answer it.
func isPlain(q url.Values) bool { return q.Get("q") == "" && q.Get("sort") == "" }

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
