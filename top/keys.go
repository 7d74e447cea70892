package top

import (
	"slices"

	tea "charm.land/bubbletea/v2"
)

// binding is a thing that keys do.
type binding struct {
	name, does string // for people
	strokes    []string
}

func (b *binding) is(k tea.KeyPressMsg) bool { return slices.Contains(b.strokes, k.String()) }

// keys are what the screen listens to, in the order in which it explains them.
var keys = struct {
	up, down, pageUp, pageDown, first, last, enter, back, tab, tabBack, sort, sortBack, filter, stop, help, suspend, quit binding
}{
	up:       bind("up, k", "the row above", "up", "k"),
	down:     bind("down, j", "the row below", "down", "j"),
	pageUp:   bind("PgUp", "a page up", "pgup", "ctrl+b"),
	pageDown: bind("PgDn", "a page down", "pgdown", "ctrl+f"),
	first:    bind("Home, g", "the first row", "home", "g"),
	last:     bind("End, G", "the last row", "end", "G"),
	enter:    bind("Enter", "open the row: what a group does, then everything about a row", "enter"),
	back:     bind("Esc", "back; it also ends a filter", "esc", "backspace"),
	tab:      bind("Tab, right", "leases, consumers, failures of a group; also 1, 2 and 3", "tab", "right", "l"),
	tabBack:  bind("left", "the same, backwards", "shift+tab", "left", "h"),
	sort:     bind("s", "sort by the next column", "s"),
	sortBack: bind("S", "sort by the column before", "S"),
	filter:   bind("/", "only rows with these words", "/"),
	stop:     bind("Space", "stop refreshing, and go on", "space", " "),
	help:     bind("?", "these keys", "?"),
	suspend:  bind("Ctrl-Z", "leave it for the shell; fg comes back", "ctrl+z"),
	quit:     bind("q, Ctrl-C", "quit", "q", "ctrl+c"),
}

func bind(name, does string, strokes ...string) binding {
	return binding{name, does, strokes}
}

// explained are all keys, for the page that lists them.
func explained() []binding {
	k := &keys
	return []binding{
		k.up, k.down, k.pageUp, k.pageDown, k.first, k.last, k.enter, k.back, k.tab, k.tabBack, k.sort, k.sortBack, k.filter, k.stop, k.help, k.suspend, k.quit,
	}
}
