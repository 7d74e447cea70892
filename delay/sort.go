package delay

import (
	"math/bits"
	"slices"
)

// sortByDue sorts entries in the order of byDue. It sorts integer keys that combine the due time with the index, and
// then moves each entry once. That is faster than comparing and swapping whole entries, which matters because startup
// waits for the sort.
func sortByDue(entries []Entry) {
	if len(entries) == 0 {
		return
	}
	first, last := entries[0].Due, entries[0].Due
	for i := range entries {
		first, last = min(first, entries[i].Due), max(last, entries[i].Due)
	}
	placeBits := bits.Len(uint(len(entries)))
	if bits.Len64(uint64(last-first))+placeBits > 64 {
		slices.SortFunc(entries, byDue)
		return
	}
	keys := make([]uint64, len(entries))
	for i := range entries {
		keys[i] = uint64(entries[i].Due-first)<<placeBits | uint64(i)
	}
	slices.Sort(keys)
	permute(entries, keys, 1<<placeBits-1)
	for from, to := 0, 1; to <= len(entries); to++ {
		if to < len(entries) && entries[to].Due == entries[from].Due {
			continue
		}
		if to-from > 1 {
			slices.SortFunc(entries[from:to], byDue)
		}
		from = to
	}
}

// permute moves the entry at index keys[i]&mask to index i, for every i. It overwrites keys.
func permute(entries []Entry, keys []uint64, mask uint64) {
	for start := range uint64(len(entries)) {
		moved, to := entries[start], start
		for from := keys[to] & mask; from != start; to, from = from, keys[from]&mask {
			entries[to], keys[to] = entries[from], to
		}
		entries[to], keys[to] = moved, to
	}
}
