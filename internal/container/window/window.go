// Package window answers whether an amount fits into a limit that holds for any window of one period, and if not, when.
//
// A Window remembers until when each recent amount counts. It merges the amounts that end close together, and gives them
// the latest of their ends. It therefore stays small and never admits too much, but an amount can count for up to
// period/Slots longer than necessary.
package window

import "slices"

// Slots is the number of parts into which a period is divided. While its period stays the same, a Window has at most one
// entry more than that.
const Slots = 64

// Entry is an amount that counts before UntilMs.
type Entry struct {
	UntilMs int64
	Units   uint64
}

// Window holds recent amounts in the order of their ends. The zero value is empty. No method changes the entries in place,
// so a copy of a Window is a snapshot of it.
type Window []Entry

// Add returns w with units that count for periodMs from nowMs, and without the entries that have ended. It checks no limit.
func (w Window) Add(units uint64, nowMs, periodMs int64) Window {
	for len(w) > 0 && w[0].UntilMs <= nowMs {
		w = w[1:]
	}
	added, slotMs := Entry{nowMs + periodMs, units}, slotMs(periodMs)
	if last := len(w) - 1; last >= 0 && w[last].UntilMs/slotMs >= added.UntilMs/slotMs {
		added = Entry{max(added.UntilMs, w[last].UntilMs), units + w[last].Units}
		w = w[:last]
	}
	return slices.Concat(w, Window{added})
}

func slotMs(periodMs int64) int64 { return (periodMs + Slots - 1) / Slots }

// RefundAt returns w without units that Add has given the end untilMs. It changes nothing if their entry is gone.
func (w Window) RefundAt(units uint64, untilMs, periodMs int64) Window {
	i := slices.IndexFunc(w, func(e Entry) bool { return e.UntilMs >= untilMs })
	if i < 0 || w[i].UntilMs/slotMs(periodMs) != untilMs/slotMs(periodMs) {
		return w
	}
	w = slices.Clone(w)
	w[i].Units -= min(units, w[i].Units)
	return w
}

// Refund returns w without the newest units.
func (w Window) Refund(units uint64) Window {
	for ; len(w) > 0; w = w[:len(w)-1] {
		last := w[len(w)-1]
		if last.Units > units {
			return slices.Concat(w[:len(w)-1], Window{{last.UntilMs, last.Units - units}})
		}
		units -= last.Units
	}
	return nil
}

// EndBy returns w with no entry that counts beyond untilMs. It adapts a Window to a shorter period.
func (w Window) EndBy(untilMs int64) Window {
	if w.EndMs() <= untilMs {
		return w
	}
	merged := Entry{UntilMs: untilMs}
	for ; len(w) > 0 && w.EndMs() >= untilMs; w = w[:len(w)-1] {
		merged.Units += w[len(w)-1].Units
	}
	return slices.Concat(w, Window{merged})
}

// Room returns how many units fit under a limit at nowMs.
func (w Window) Room(limit uint64, nowMs int64) uint64 {
	for i := len(w) - 1; i >= 0 && w[i].UntilMs > nowMs; i-- {
		limit -= min(limit, w[i].Units)
	}
	return limit
}

// FitsAtMs returns the time from which units fit under a limit, or 0 if no entry is in their way. units must not exceed the
// limit.
func (w Window) FitsAtMs(units, limit uint64) int64 {
	for _, e := range slices.Backward(w) {
		if units += e.Units; units > limit {
			return e.UntilMs
		}
	}
	return 0
}

// EndMs returns the time from which nothing counts any more, or 0 if w is empty.
func (w Window) EndMs() int64 {
	if len(w) == 0 {
		return 0
	}
	return w[len(w)-1].UntilMs
}
