package top

import (
	"slices"

	tea "charm.land/bubbletea/v2"
)

// binding is an action and the keystrokes that trigger it.
type binding struct {
	name, does string // the keys and the action, as the help shows them
	strokes    []string
}

func (b *binding) is(k tea.KeyPressMsg) bool { return slices.Contains(b.strokes, k.String()) }

// keys are the key bindings, in the order of the help page.
var keys = struct {
	up, down, pageUp, pageDown, first, last, enter, back, tab, tabBack, sort, sortBack, filter, stop, help, suspend, quit binding
}{
	up:       bind("up, k", "move up one row", "up", "k"),
	down:     bind("down, j", "move down one row", "down", "j"),
	pageUp:   bind("PgUp", "move up one page", "pgup", "ctrl+b"),
	pageDown: bind("PgDn", "move down one page", "pgdown", "ctrl+f"),
	first:    bind("Home, g", "go to the first row", "home", "g"),
	last:     bind("End, G", "go to the last row", "end", "G"),
	enter:    bind("Enter", "open the selected group or row", "enter"),
	back:     bind("Esc", "go back, or clear the filter", "esc", "backspace"),
	tab:      bind("Tab, right", "switch between leases, consumers and dead letters (or 1, 2, 3)", "tab", "right", "l"),
	tabBack:  bind("left", "switch in the other direction", "shift+tab", "left", "h"),
	sort:     bind("s", "sort by the next column", "s"),
	sortBack: bind("S", "sort by the previous column", "S"),
	filter:   bind("/", "filter the rows by words", "/"),
	stop:     bind("Space", "stop or resume refreshing", "space", " "),
	help:     bind("?", "show this help", "?"),
	suspend:  bind("Ctrl-Z", "suspend to the shell; fg resumes", "ctrl+z"),
	quit:     bind("q, Ctrl-C", "quit", "q", "ctrl+c"),
}

func bind(name, does string, strokes ...string) binding {
	return binding{name, does, strokes}
}

// explained returns all bindings for the help page.
func explained() []binding {
	k := &keys
	return []binding{
		k.up, k.down, k.pageUp, k.pageDown, k.first, k.last, k.enter, k.back, k.tab, k.tabBack, k.sort, k.sortBack, k.filter, k.stop, k.help, k.suspend, k.quit,
	}
}
