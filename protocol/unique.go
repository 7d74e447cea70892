package protocol

import "strconv"

// UniqueUntil says what frees a unique key before the topic's unique key time has passed.
type UniqueUntil uint64

const (
	// UniqueUntilWindow keeps a key taken for the whole time, unless its message is recalled.
	UniqueUntilWindow UniqueUntil = 0
	// UniqueUntilStarted frees a key when its job is first delivered, or ends without a delivery.
	UniqueUntilStarted UniqueUntil = 1
	// UniqueUntilEnded frees a key when its job is done, cancelled, dead or deleted.
	UniqueUntilEnded UniqueUntil = 2
)

// TopicRuleUniqueUntil is the number of the topic rule that holds a UniqueUntil.
const TopicRuleUniqueUntil = 3

var uniqueUntilWords = []string{"window", "started", "ended"}

// String returns "window", "started" or "ended".
func (u UniqueUntil) String() string {
	if u < UniqueUntil(len(uniqueUntilWords)) {
		return uniqueUntilWords[u]
	}
	return strconv.FormatUint(uint64(u), 10)
}

// UniqueKeyMsAfter returns the unique key time of a topic whose rule changes from u to next, in a request that names no
// time. A topic that leaves UniqueUntilWindow with the default time gets DefaultUniqueJobMs, because a job can stay
// open for much longer than a producer repeats a send.
func (u UniqueUntil) UniqueKeyMsAfter(next UniqueUntil, currentMs uint32) uint32 {
	if u == UniqueUntilWindow && next != UniqueUntilWindow && currentMs == DefaultUniqueKeyMs {
		return DefaultUniqueJobMs
	}
	return currentMs
}
