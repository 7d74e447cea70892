package top

import (
	"cmp"
	"slices"
	"strings"

	"charm.land/lipgloss/v2"
	"github.com/charmbracelet/x/ansi"
)

// column is one of a table whose rows are T.
type column[T any] struct {
	title string
	text  func(T) string
	style func(T) lipgloss.Style // nil: plain

	words  bool         // to the left, as texts are
	most   int          // cells at most; 0: as many as it needs
	grows  bool         // it gets what the others leave
	silent func(T) bool // it is left out where each row is; nil: never
	late   int          // the higher, the sooner it is left out where there is no room; 0: never

	by func(a, b T) int // the order of the rows when they are sorted by it; nil: they cannot be
}

// list is a table, whatever its rows are.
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

// table is a list of rows of which one is chosen. Rows are sorted and cut before they become text.
type table[T any] struct {
	columns []column[T]
	empty   string              // says that there are no rows
	name    func(T) string      // by which a row is known again at the next look
	texts   func(T) []string    // in which find looks
	more    func(T) [][2]string // everything about a row

	told      bool // whether there are any
	all, rows []T  // rows are those that are found, in order
	words     []string
	sortBy    int // column
	top       int // first row on the screen
	cursor    int
	opened    T      // of which details tells
	chosen    string // name of the row at the cursor; empty: whichever is the first one
}

func (t *table[T]) set(rows []T) {
	t.all, t.told = rows, true
	t.arrange()
}

// arrange finds and sorts the rows anew. The cursor stays at its row, or at the head of the list where it began.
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

// sort goes on to the next column that rows can be sorted by, or back.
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

// at is the row at the cursor.
func (t *table[T]) at() (x T, ok bool) {
	if len(t.rows) == 0 {
		return x, false
	}
	return t.rows[t.cursor], true
}

// open has details tell of the row at the cursor; false: there is none.
func (t *table[T]) open() bool {
	x, ok := t.at()
	t.opened = x
	return ok
}

// details is everything about the row that was opened, or what was last known of it if it is not listed any more.
func (t *table[T]) details() (facts [][2]string, listed bool) {
	name := t.name(t.opened)
	i := slices.IndexFunc(t.all, func(x T) bool { return t.name(x) == name })
	if i >= 0 {
		t.opened = t.all[i]
	}
	return t.more(t.opened), i >= 0
}

const gap = 2 // between columns, and before the first one

// lines are the head of the table and as many rows as there is room for.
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
			if space := strings.Repeat(" ", cells[i]-ansi.StringWidth(text)); t.columns[c].words {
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
	if t.told && len(t.all) == 0 {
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

// layout chooses the columns for which there is room, and says how many cells each has.
func (t *table[T]) layout(rows []T, width int) (shown, cells []int) {
	needs, order := make([]int, len(t.columns)), make([]int, 0, len(t.columns))
	for i, c := range t.columns {
		needs[i] = ansi.StringWidth(c.title)
		for _, x := range rows {
			needs[i] = max(needs[i], ansi.StringWidth(c.text(x)))
		}
		if c.most > 0 {
			needs[i] = min(needs[i], max(c.most, len(c.title)))
		}
		if c.silent == nil || slices.ContainsFunc(rows, func(x T) bool { return !c.silent(x) }) {
			order = append(order, i)
		}
	}
	least := func(i int) int {
		if t.columns[i].grows {
			return min(needs[i], leastGrowing)
		}
		return needs[i]
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(t.columns[a].late, t.columns[b].late) })
	left := width
	for _, i := range order {
		if n := least(i) + gap; t.columns[i].late == 0 || n <= left {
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

// leastGrowing is the width below which other columns are left out for one that grows.
const leastGrowing = 16
