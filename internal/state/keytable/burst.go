package keytable

import (
	"cmp"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/window"
)

// A burst of n lets the starts run up to n-1 spacings ahead of nextUs. That alone would allow n-1 starts too many in the
// period after a burst, so such a rate also counts its recent starts in a window. A rate without a burst has no window.

// pace is a rate together with what a key or a whole group has used of it.
type pace struct {
	Rate
	nextUs int64
	recent window.Window
	// burstFromMs is when the burst begins to apply. The starts from before a burst was added to a rate are in no window,
	// so the spacing stays even until they no longer count.
	burstFromMs int64
}

// paceOf returns the pace of a key, or of wholeGroup, that has a rate and a next start.
func (t *Table) paceOf(group uint32, hash uint64, rate Rate, nextUs int64) pace {
	p := pace{Rate: rate, nextUs: nextUs}
	if rate.hasBurst() {
		p.recent = t.windows[groupKey{group, hash}].Window
		if sinceMs := t.keyedGroups[group].countedSinceMs[min(hash, anyKey)]; sinceMs != 0 {
			p.burstFromMs = sinceMs + rate.periodMs()
		}
	}
	return p
}

// paceOfGroup returns the pace of a whole group, which must have key rules.
func (t *Table) paceOfGroup(group uint32) pace {
	return t.paceOf(group, wholeGroup, t.keyedGroups[group].Rate, t.NextStartUs(group))
}

// room returns how many messages may start at nowMs, or NoLimit.
func (p pace) room(nowMs int64) uint32 {
	if !p.hasBurst() {
		return p.startsAt(p.nextUs, nowMs, 0)
	}
	aheadUs := p.aheadUs()
	if nowMs < p.burstFromMs {
		aheadUs = 0
	}
	return min(p.startsAt(p.nextUs, nowMs, aheadUs), uint32(p.recent.Room(uint64(p.Starts), nowMs)))
}

// allowedUs returns the time from which room is not 0.
func (p pace) allowedUs() int64 {
	if !p.hasBurst() {
		return p.nextUs
	}
	spacedUs := min(p.nextUs, max(p.nextUs-p.aheadUs(), p.burstFromMs*1000))
	return max(spacedUs, p.recent.FitsAtMs(1, uint64(p.Starts))*1000)
}

// due is Rate.dueStarts, but includes what is left of a burst, and excludes what the window forbids.
func (p pace) due(nowMs int64, busy bool) uint64 {
	due := p.dueStarts(p.nextUs, nowMs, busy)
	if !p.hasBurst() {
		return due
	}
	return min(max(due, uint64(p.room(nowMs))), p.recent.Room(uint64(p.Starts), nowMs))
}

// anyKey is the index of keyedGroup.countedSinceMs for the rates of keys. That for the rate of the group is wholeGroup.
const anyKey = 1

// HasBurst reports whether the rate of a whole group allows a burst.
func (t *Table) HasBurst(group uint32) bool {
	g := t.keyedGroups[group]
	return g != nil && g.Rate.hasBurst()
}

// noteNewBursts must be called before the rules of a group change at stampMs.
func (t *Table) noteNewBursts(group uint32, to Rules, stampMs int64) {
	g := t.keyedGroups[group]
	switch {
	case !to.Rate.hasBurst():
		t.setCountedSince(g, wholeGroup, 0)
	case !g.Rate.hasBurst() && t.keys.Find(group, wholeGroup) != 0:
		t.setCountedSince(g, wholeGroup, stampMs)
	}
	switch {
	case to.PerKey.Rate.Burst <= 1:
		t.setCountedSince(g, anyKey, 0)
	case g.PerKey.Rate.Burst <= 1 && t.HasKeyRates(group):
		t.setCountedSince(g, anyKey, stampMs)
	}
}

func (t *Table) setCountedSince(g *keyedGroup, index uint64, sinceMs int64) {
	if g.countedSinceMs[index] != 0 {
		t.numCountedSince--
	}
	if sinceMs != 0 {
		t.numCountedSince++
	}
	g.countedSinceMs[index] = sinceMs
}

// keyWindow holds the recent starts of a key that is in Table.keys.
type keyWindow struct {
	window.Window
	// isAwaited says that the key is among the idle or lapsed keys, which then need no further entry for it; derived.
	isAwaited bool
}

// setWindow replaces the window of a key, or removes it if w is empty.
func (t *Table) setWindow(key *activeKey, w window.Window) {
	id := groupKey{key.group, key.hash}
	old := t.windows[id]
	t.numWindowEntries += len(w) - len(old.Window)
	switch {
	case len(w) > 0 && t.windows == nil:
		t.windows = map[groupKey]keyWindow{id: {Window: w}}
	case len(w) > 0:
		t.windows[id] = keyWindow{w, old.isAwaited}
	case len(old.Window) > 0:
		if delete(t.windows, id); len(t.windows) == 0 {
			t.windows = nil // an empty map keeps its memory
		}
	}
}

func (t *Table) windowOf(key *activeKey) window.Window {
	return t.windows[groupKey{key.group, key.hash}].Window
}

// countInWindow adds n starts at atMs to the window of a key. It removes the window if the rate needs none.
func (t *Table) countInWindow(key *activeKey, rate Rate, n int, atMs int64) {
	if rate.hasBurst() {
		t.setWindow(key, t.windowOf(key).Add(uint64(n), atMs, rate.periodMs()))
	} else if t.windows != nil {
		t.setWindow(key, nil)
	}
}

// recoveredUs returns the time from which a key may start as much as a new one.
func (t *Table) recoveredUs(key *activeKey) int64 {
	return max(key.nextUs, t.windowOf(key).EndMs()*1000)
}

// setAwaited sets the flag isAwaited of a key's window, if it has one, and returns the old value.
func (t *Table) setAwaited(key *activeKey, isAwaited bool) (was bool) {
	id := groupKey{key.group, key.hash}
	w, ok := t.windows[id]
	if ok {
		t.windows[id] = keyWindow{w.Window, isAwaited}
	}
	return w.isAwaited
}

// removeKey removes key k with its window.
func (t *Table) removeKey(k uint32) {
	t.setWindow(t.keys.Rows.At(k), nil)
	t.keys.Remove(k)
}

// LoadWindow applies a KEY_WINDOW row, and reports whether it is valid.
func (t *Table) LoadWindow(r *codec.KeyWindowRow) (ok bool) {
	g, k := t.keyedGroups[r.Group], t.keys.Find(r.Group, r.Key)
	switch {
	case len(r.Starts) == 0 && g != nil && r.Key <= anyKey:
		t.setCountedSince(g, r.Key, r.SinceMs)
		t.recheckAllKeys()
		return true
	case len(r.Starts) == 0, k == 0 && r.Key == wholeGroup:
		return false
	case k == 0:
		k = t.keys.Add(activeKey{hash: r.Key, group: r.Group})
	}
	w := make(window.Window, len(r.Starts))
	for i, s := range r.Starts {
		w[i] = window.Entry(s)
	}
	key := t.keys.Rows.At(k)
	t.setWindow(key, w)
	if key.hash != wholeGroup && key.firstQueue == 0 {
		t.awaitRecovery(key)
	}
	t.refreshKey(k)
	return true
}

// frozenWindows is what the KEY_WINDOW rows are made from.
type frozenWindows struct {
	windows map[groupKey]keyWindow
	since   []codec.KeyWindowRow
}

func (t *Table) freezeWindows() frozenWindows {
	f := frozenWindows{windows: maps.Clone(t.windows)}
	for group, g := range t.keyedGroups {
		for key, sinceMs := range g.countedSinceMs {
			if sinceMs != 0 {
				f.since = append(f.since, codec.KeyWindowRow{Group: group, Key: uint64(key), SinceMs: sinceMs})
			}
		}
	}
	return f
}

// rows returns the rows in a fixed order. Like pendingStarts, it omits the keys that can no longer delay a message.
func (f frozenWindows) rows(grantedMs int64) []codec.KeyWindowRow {
	rows := slices.Clone(f.since)
	for id, w := range f.windows {
		if id.hash != wholeGroup && !delaysStartsAfter(grantedMs, w.EndMs()*1000) {
			continue
		}
		row := codec.KeyWindowRow{Group: id.group, Key: id.hash, Starts: make([]codec.CountedStarts, len(w.Window))}
		for i, e := range w.Window {
			row.Starts[i] = codec.CountedStarts(e)
		}
		rows = append(rows, row)
	}
	slices.SortFunc(rows, func(a, b codec.KeyWindowRow) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Key, b.Key), cmp.Compare(a.SinceMs, b.SinceMs))
	})
	return rows
}

// These are the approximate bytes of memory that a window takes, apart from its entries, and that each entry takes.
const windowBytes, windowEntryBytes = 96, 16

// WindowBytes returns the approximate memory of the recent starts of all rates with a burst.
func (t *Table) WindowBytes() int {
	return len(t.windows)*windowBytes + t.numWindowEntries*windowEntryBytes
}
