package top

import (
	"cmp"
	"slices"
	"strings"

	"charm.land/lipgloss/v2"
	"github.com/charmbracelet/x/ansi"
)

// column is one column of a table whose rows are of type T.
type column[T any] struct {
	title string
	text  func(T) string
	style func(T) lipgloss.Style // nil for plain

	alignLeft bool         // align left instead of right
	maxWidth  int          // in terminal cells; 0 for no limit
	grows     bool         // the column gets the remaining width
	blank     func(T) bool // omit the column if this holds for all visible rows; may be nil
	dropOrder int          // higher values are omitted first on a narrow screen; 0 never

	by func(a, b T) int // the sort order; nil if the column is not sortable
}

// list is a table with any type of row.
type list interface {
	move(by int)
	sort(by int)
	find(text string)
	size() (shown, all int)
	order() string
	lines(width, height int) []string
	open() bool
	details() (facts [][2]string, listed bool)
}

// table is a sortable, filterable list of rows with a cursor. Only the visible rows are formatted.
type table[T any] struct {
	columns []column[T]
	empty   string              // shown if there are no rows
	name    func(T) string      // identifies a row across polls
	texts   func(T) []string    // the texts that the filter searches
	more    func(T) [][2]string // the details of a row, as names and values

	loaded    bool // set was called, so no rows means none exist
	all, rows []T  // rows is all, filtered and sorted
	words     []string
	sortBy    int // the index of the sort column
	top       int // the first visible row
	cursor    int
	opened    T      // the row that details describes
	chosen    string // the name of the row at the cursor; empty keeps the cursor at the top
}

func (t *table[T]) set(rows []T) {
	t.all, t.loaded = rows, true
	t.arrange()
}

// arrange filters and sorts the rows again. The cursor follows its row, unless it is at the top of the list.
func (t *table[T]) arrange() {
	t.rows = t.rows[:0]
	for _, x := range t.all {
		if t.fits(x) {
			t.rows = append(t.rows, x)
		}
	}
	if by := t.columns[t.sortBy].by; by != nil {
		slices.SortStableFunc(t.rows, func(a, b T) int { return cmp.Or(by(a, b), cmp.Compare(t.name(a), t.name(b))) })
	}
	if t.chosen == "" {
		t.cursor = 0
	} else if i := slices.IndexFunc(t.rows, func(x T) bool { return t.name(x) == t.chosen }); i >= 0 {
		t.cursor = i
	}
	t.cursor = max(min(t.cursor, len(t.rows)-1), 0)
}

func (t *table[T]) fits(x T) bool {
	for _, word := range t.words {
		if !slices.ContainsFunc(t.texts(x), func(text string) bool { return strings.Contains(strings.ToLower(text), word) }) {
			return false
		}
	}
	return true
}

func (t *table[T]) find(text string) {
	t.words = strings.Fields(strings.ToLower(text))
	t.arrange()
}

func (t *table[T]) move(by int) {
	t.cursor = max(min(t.cursor+by, len(t.rows)-1), 0)
	if t.chosen = ""; t.cursor > 0 {
		t.chosen = t.name(t.rows[t.cursor])
	}
}

// sort switches to the next sortable column if by is 1, and to the previous one if it is -1.
func (t *table[T]) sort(by int) {
	for n := len(t.columns); ; {
		if t.sortBy = (t.sortBy + by + n) % n; t.columns[t.sortBy].by != nil {
			break
		}
	}
	t.chosen, t.top = "", 0
	t.arrange()
}

func (t *table[T]) size() (shown, all int) { return len(t.rows), len(t.all) }

func (t *table[T]) order() string { return t.columns[t.sortBy].title }

// at returns the row at the cursor. ok is false if there are no rows.
func (t *table[T]) at() (x T, ok bool) {
	if len(t.rows) == 0 {
		return x, false
	}
	return t.rows[t.cursor], true
}

// open selects the row at the cursor for details. It returns false if there are no rows.
func (t *table[T]) open() bool {
	x, ok := t.at()
	t.opened = x
	return ok
}

// details returns the details of the opened row, and whether the row is still listed. If it is not, they are its last
// known values.
func (t *table[T]) details() (facts [][2]string, listed bool) {
	name := t.name(t.opened)
	i := slices.IndexFunc(t.all, func(x T) bool { return t.name(x) == name })
	if i >= 0 {
		t.opened = t.all[i]
	}
	return t.more(t.opened), i >= 0
}

const gap = 2 // spaces between columns, and before the first one

// lines renders the header and as many rows as fit.
func (t *table[T]) lines(width, height int) []string {
	room := max(height-1, 1)
	t.top = max(min(t.top, t.cursor, len(t.rows)-room), t.cursor-room+1, 0)
	rows := t.rows[t.top:min(t.top+room, len(t.rows))]
	shown, cells := t.layout(rows, width)

	line := func(cell func(column int) (string, lipgloss.Style), marked bool) string {
		var b strings.Builder
		b.WriteString(map[bool]string{true: "> ", false: "  "}[marked])
		for i, c := range shown {
			text, style := cell(c)
			text = ansi.Truncate(text, cells[i], "…")
			if space := strings.Repeat(" ", cells[i]-ansi.StringWidth(text)); t.columns[c].alignLeft {
				text += space
			} else {
				text = space + text
			}
			if i > 0 {
				b.WriteString(strings.Repeat(" ", gap))
			}
			b.WriteString(style.Render(text))
		}
		return b.String()
	}
	lines := []string{line(func(c int) (string, lipgloss.Style) {
		if c == t.sortBy {
			return t.columns[c].title, heading.Underline(true)
		}
		return t.columns[c].title, heading
	}, false)}
	if t.loaded && len(t.all) == 0 {
		lines = append(lines, "  "+t.empty)
	}
	for i, x := range rows {
		marked := t.top+i == t.cursor
		text := line(func(c int) (string, lipgloss.Style) {
			if style := t.columns[c].style; style != nil && !marked {
				return t.columns[c].text(x), style(x)
			}
			return t.columns[c].text(x), plain
		}, marked)
		if marked {
			text = selected.Render(text)
		}
		lines = append(lines, text)
	}
	return lines
}

// layout returns the indexes of the columns that fit into width, and the width of each.
func (t *table[T]) layout(rows []T, width int) (shown, cells []int) {
	needs, order := make([]int, len(t.columns)), make([]int, 0, len(t.columns))
	for i, c := range t.columns {
		needs[i] = ansi.StringWidth(c.title)
		for _, x := range rows {
			needs[i] = max(needs[i], ansi.StringWidth(c.text(x)))
		}
		if c.maxWidth > 0 {
			needs[i] = min(needs[i], max(c.maxWidth, len(c.title)))
		}
		if c.blank == nil || slices.ContainsFunc(rows, func(x T) bool { return !c.blank(x) }) {
			order = append(order, i)
		}
	}
	least := func(i int) int {
		if t.columns[i].grows {
			return min(needs[i], leastGrowing)
		}
		return needs[i]
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(t.columns[a].dropOrder, t.columns[b].dropOrder) })
	left := width
	for _, i := range order {
		if n := least(i) + gap; t.columns[i].dropOrder == 0 || n <= left {
			left -= n
			shown = append(shown, i)
		}
	}
	slices.Sort(shown)
	for _, i := range shown {
		n := least(i)
		if t.columns[i].grows {
			n = min(needs[i], n+max(left, 0))
		}
		cells = append(cells, n)
	}
	return shown, cells
}

// leastGrowing is the minimum width of a growing column. Other columns are omitted to keep it.
const leastGrowing = 16
