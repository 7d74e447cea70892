package lease

import "cmp"

// The starts of a rate-limited key are spaced evenly, so a key needs only the time of its next start. Timers fire a few
// milliseconds late, so a key may catch up on the starts that it missed in the last slackUs. To compensate, the spacing
// spreads one period's starts over the period plus slackUs. No period therefore contains more starts than the limit.
const slackUs = 10_000

// spreadUs returns the time over which the starts of one period are spread.
func (l KeyLimit) spreadUs() int64 { return int64(cmp.Or(l.PeriodMs, 1000))*1000 + slackUs }

// spacingUs returns the time between two starts of a key with a rate.
func (l KeyLimit) spacingUs() int64 { return (l.spreadUs() + int64(l.Starts) - 1) / int64(l.Starts) }

// startsAt returns how many messages of a key may start at nowMs, given the time nextUs of its next permitted start.
func (l KeyLimit) startsAt(nextUs, nowMs int64) uint32 {
	if l.Starts == NoLimit {
		return NoLimit
	}
	nowUs := nowMs * 1000
	from := max(nextUs, nowUs-slackUs)
	if from > nowUs {
		return 0
	}
	return uint32((nowUs-from)/l.spacingUs()) + 1
}

// nextStart returns the new value of a key's nextUs after one message has started at atMs.
func (l KeyLimit) nextStart(nextUs, atMs int64) int64 {
	atUs := atMs * 1000
	// A reclaimed lease starts even if the rate forbids it. The cap keeps such starts from delaying other messages by
	// more than about one period.
	return min(max(nextUs, atUs-slackUs)+l.spacingUs(), atUs+l.spreadUs())
}

// shortenWait lets key k wait at most one spacing of its new rate after stampMs. A mistaken rate of one per hour would
// otherwise stop the key for an hour after its correction.
func (t *Table) shortenWait(k uint32, stampMs int64) {
	key := t.keys.rows.At(k)
	if latestUs := stampMs*1000 + t.LimitOf(key.group, key.hash).spacingUs(); key.nextUs > latestUs {
		key = t.keys.rows.Mut(k)
		key.nextUs, key.refundToken = latestUs, 0
	}
}

// shortenWaits calls shortenWait for the keys that have the rate of a group.
func (t *Table) shortenWaits(group uint32, stampMs int64) {
	own := t.keyedGroups[group].own
	for k := uint32(1); k < t.keys.rows.End(); k++ {
		if key := t.keys.rows.At(k); t.keys.rows.Used(k) && key.group == group && key.hash != wholeGroup {
			if _, isOwn := own[key.hash]; !isOwn {
				t.shortenWait(k, stampMs)
			}
		}
	}
	t.updateIdleKeys(group)
}
