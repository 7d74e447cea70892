package main

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"iter"
	"slices"
	"strings"
	"text/tabwriter"
)

// table collects the rows of a table whose optional columns appear only if some row needs them.
type table struct {
	titles []string
	rows   [][]any
}

// optional is a cell of an optional column.
type optional struct {
	value  any
	needed bool
}

// newTable returns an empty table. A title that ends with "?" names an optional column, whose cells are optional values.
func newTable(titles ...string) *table { return &table{titles: titles} }

func (t *table) add(cells ...any) { t.rows = append(t.rows, cells) }

// write writes the table with tabs between its cells.
func (t *table) write(w io.Writer) {
	lines := make([][]string, 1+len(t.rows))
	for column, title := range t.titles {
		title, isOptional := strings.CutSuffix(title, "?")
		if isOptional && !slices.ContainsFunc(t.rows, func(row []any) bool { return row[column].(optional).needed }) {
			continue
		}
		lines[0] = append(lines[0], title)
		for i, row := range t.rows {
			cell := row[column]
			if isOptional {
				cell = cell.(optional).value
			}
			lines[1+i] = append(lines[1+i], fmt.Sprint(cell))
		}
	}
	for _, line := range lines {
		fmt.Fprintln(w, strings.Join(line, "\t"))
	}
}

// maxAlignedRows is how many rows of a table are buffered and aligned together before they are written.
const maxAlignedRows = 1000

// printWhileListing prints the items of a long list while they arrive from the broker, and returns their number. It
// stops after most items, unless that is 0. toJSON and toRow format an item; the cells of a row are separated by tabs.
func printWhileListing[T any](
	a *app, items iter.Seq2[T, error], most int, header string, toJSON func(T) any, toRow func(T) string,
) (n int, err error) {
	out := bufio.NewWriter(a.stdout)
	aligned := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	defer func() { err = cmp.Or(err, aligned.Flush(), out.Flush()) }()
	for item, err := range items {
		if err != nil {
			return n, err
		}
		if a.json() {
			io.WriteString(out, []string{"[", ","}[min(n, 1)])
			err = jsonTo(out, toJSON(item))
		} else {
			if n == 0 {
				fmt.Fprintln(aligned, header)
			}
			_, err = fmt.Fprintln(aligned, toRow(item))
		}
		if n++; err == nil && n%maxAlignedRows == 0 {
			err = aligned.Flush()
		}
		if err != nil {
			return n, err
		}
		if n == most {
			break
		}
	}
	if a.json() {
		io.WriteString(out, []string{"[]\n", "]\n"}[min(n, 1)])
	}
	return n, nil
}

type integer interface {
	~int | ~int64 | ~uint16 | ~uint32 | ~uint64
}

// counted formats a number with a noun whose plural ends in s: "1 message", "2 messages".
func counted[N integer](n N, noun string) string { return countedAs(n, noun, noun+"s") }

// countedAs formats n followed by one if n is 1, and otherwise by several.
func countedAs[N integer](n N, one, several string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, several)
}
