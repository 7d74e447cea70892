// Package declared decides which value a group rule, a unique rule or a schedule gets from what operators have named and
// what workers declare. Its functions read no clock and no state, and know nothing about the order in which workers
// have started. docs/reference/group-rules.md states the rule.
package declared

import (
	"cmp"
	"math"
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// Claim is a value that a session declares.
type Claim[T any] struct {
	Value T
	// MayChange says that the session's user may change the setting. Any other claim can only keep the current value.
	MayChange bool
}

// Choose returns the value that applies: the safest of the claims, or the current one if none of them may change it. safer
// is positive if its first argument is safer than the second, and 0 if neither is. hasUnknown says that a further session
// may declare any value, so that only a safer value replaces the current one.
func Choose[T comparable](current T, claims []Claim[T], hasUnknown bool, safer func(a, b T) int) T {
	best, found := current, false
	for _, c := range claims {
		if c.MayChange && (!found || safer(c.Value, best) > 0) {
			best, found = c.Value, true
		}
	}
	keepsCurrent := func(c Claim[T]) bool {
		return c.Value == current || !c.MayChange && safer(c.Value, best) > 0
	}
	if safer(best, current) <= 0 && (hasUnknown || slices.ContainsFunc(claims, keepsCurrent)) {
		return current
	}
	return best
}

// NeitherSafer is the order of values among which none is safer, such as cron expressions.
func NeitherSafer[T any](_, _ T) int { return 0 }

// SaferUniqueRule returns the order of the unique rules of a topic whose own window is topicMs. A rule is safer if it drops
// more duplicates: first by the event that frees a key, and then by its time.
func SaferUniqueRule(topicMs uint32) func(a, b protocol.UniqueRule) int {
	rank := func(r protocol.UniqueRule) int {
		return slices.Index([]protocol.UniqueUntil{protocol.UniqueUntilStarted, protocol.UniqueUntilEnded, protocol.UniqueUntilWindow}, r.Until)
	}
	forMs := func(r protocol.UniqueRule) uint32 {
		if r.Until == protocol.UniqueUntilWindow {
			return cmp.Or(r.ForMs, topicMs)
		}
		return cmp.Or(r.ForMs, math.MaxUint32)
	}
	return func(a, b protocol.UniqueRule) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(forMs(a), forMs(b)))
	}
}

// ChooseOrCreate is Choose for a setting that may not exist yet. It reports whether the value must be stored.
func ChooseOrCreate[T comparable](current T, exists bool, claims []Claim[T], hasUnknown bool, safer func(a, b T) int) (next T, changed bool) {
	if exists {
		next = Choose(current, claims, hasUnknown, safer)
		return next, next != current
	}
	claims = slices.DeleteFunc(slices.Clone(claims), func(c Claim[T]) bool { return !c.MayChange })
	if len(claims) == 0 {
		return current, false
	}
	return Choose(claims[0].Value, claims, false, safer), true
}
