package retention

import (
	"maps"
	"strings"
	"time"
	"unicode"
)

// warnEvery is the minimum time between two warnings about the same cause of a kept segment.
const warnEvery = 6 * time.Hour

// warnHeld warns that held keeps the segment at position, unless the same cause was reported within warnEvery.
func (r *Retention) warnHeld(position uint64, held string) {
	nowMs := r.Journal.Lease.Now()
	maps.DeleteFunc(r.warnedHeld, func(_ string, atMs int64) bool { return nowMs-atMs >= warnEvery.Milliseconds() })
	cause := causeOf(held)
	if _, warned := r.warnedHeld[cause]; warned {
		return
	}
	if r.warnedHeld == nil {
		r.warnedHeld = map[string]int64{}
	}
	r.warnedHeld[cause] = nowMs
	r.Logger.Warn("old log is kept because it is needed", "position", position, "by", held)
}

// causeOf returns the constant part of a reason for keeping a segment: the name of the group or topic, or the
// text without its digits.
func causeOf(held string) string {
	if group, _, ok := strings.Cut(held, ", which "); ok && (strings.HasPrefix(held, "group ") || strings.HasPrefix(held, "topic ")) {
		return group
	}
	return strings.Map(func(c rune) rune {
		if unicode.IsDigit(c) {
			return -1
		}
		return c
	}, held)
}
