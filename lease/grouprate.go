package lease

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
)

// The rate of a whole group works like the rate of a key. The group's next start is stored in an activeKey with the
// hash wholeGroup, which no real key has. Group rates thereby share the timers, the KEY_START record and the snapshot
// row of keys. That activeKey has no keyQueues, and exists from the group's first start until its rate is removed.

// wholeGroup is the key hash that stands for all messages of a group.
const wholeGroup = 0

// GroupRate limits a group to Starts messages in PerMs milliseconds. The zero value is no limit.
type GroupRate struct{ Starts, PerMs uint32 }

// spacingUs returns the time between two starts. As for a key, it includes a share of slackUs, so that no period has
// more starts than the limit.
func (r GroupRate) spacingUs() int64 {
	return (int64(r.PerMs)*1000 + slackUs + int64(r.Starts) - 1) / int64(r.Starts)
}

// StartRoom returns how many messages a group may start at nowMs on the lease clock, and whether the group has a rate.
func (t *Table) StartRoom(group uint32, nowMs int64) (room int, limited bool) {
	g := t.keyedGroups[group]
	if g == nil || g.Rate.Starts == 0 {
		return 1 << 30, false
	}
	if lateUs := min(nowMs*1000-t.NextStartUs(group), slackUs); lateUs >= 0 {
		room = int(lateUs/g.Rate.spacingUs()) + 1
	}
	return room, true
}

// StartSpacingUs returns the time between two starts of a group, or 0 if the group has no rate.
func (t *Table) StartSpacingUs(group uint32) int64 {
	if g := t.keyedGroups[group]; g != nil && g.Rate.Starts != 0 {
		return g.Rate.spacingUs()
	}
	return 0
}

// NextStartUs returns the earliest time of a group's next start on the lease clock, or 0.
func (t *Table) NextStartUs(group uint32) int64 {
	if k := t.keys.find(group, wholeGroup); k != 0 {
		return t.keys.rows.At(k).nextUs
	}
	return 0
}

// AfterStarts returns the time of the next start after n starts at atMs, if it was nextUs before them.
func AfterStarts(nextUs, atMs int64, n int, spacingUs int64) int64 {
	return max(nextUs, atMs*1000-slackUs) + int64(n)*spacingUs
}

// GroupStartRow returns the KEY_START record that sets the time of a group's next start.
func GroupStartRow(group uint32, nextUs int64) codec.KeyStartRow {
	return codec.KeyStartRow{Group: group, Key: wholeGroup, NextUs: nextUs}
}

// AtRate reports whether a group has used up its rate at nowMs on the lease clock. Unlike StartRoom, it stays true
// between the starts of a high rate.
func (t *Table) AtRate(group uint32, nowMs int64) bool {
	k := t.keys.find(group, wholeGroup)
	return k != 0 && t.keys.rows.At(k).nextUs > nowMs*1000-slackUs/2
}

// RateTurns returns the slots of a group's subscriptions in the order in which they get its next starts. It returns nil
// unless the group has a rate, may start a message at nowMs and reads several topics.
func (t *Table) RateTurns(group uint32, nowMs int64) []uint32 {
	if room, limited := t.StartRoom(group, nowMs); !limited || room == 0 || len(t.ofGroup[group]) < 2 {
		return nil
	}
	subs := t.ofGroup[group]
	next := slices.Index(subs, t.keyedGroups[group].startedSub) + 1
	return slices.Concat(subs[next:], subs[:next])
}

// countStarts charges the leases of a GRANT_BY_KEY record to the rate of the subscription's group.
func (t *Table) countStarts(slot uint32, grant *grantBatch) {
	group := t.subs.At(slot).group
	g := t.keyedGroups[group]
	if g == nil || g.Rate.Starts == 0 || grant.leases == 0 {
		return
	}
	k := t.keys.find(group, wholeGroup)
	if k == 0 {
		k = t.keys.add(activeKey{hash: wholeGroup, group: group})
	}
	key := t.keys.rows.Mut(k)
	key.nextUs = AfterStarts(key.nextUs, grant.startMs, int(grant.leases), g.Rate.spacingUs())
	key.refundToken, g.startedSub = grant.token, slot
	t.awaitStart(k)
}

// awaitStart sets the timer for the next start of a group, or calls OnStartRoom if that time has come.
func (t *Table) awaitStart(k uint32) {
	key := t.keys.rows.At(k)
	if key.nextUs > t.wheel.Now()*1000 {
		t.keyWheel.Schedule(k, (key.nextUs+999)/1000)
		return
	}
	t.keyWheel.Cancel(k)
	if t.OnStartRoom != nil {
		for _, slot := range t.ofGroup[key.group] {
			t.OnStartRoom(slot)
		}
	}
}

// changeRate adjusts a group's next start to a new rate, so that it follows the latest start by the new spacing. If the
// rate is removed, so is the next start.
func (t *Table) changeRate(group uint32, from, to GroupRate) {
	k := t.keys.find(group, wholeGroup)
	switch {
	case k == 0 || from == to:
	case to.Starts == 0:
		t.keyWheel.Cancel(k)
		t.keys.remove(k)
	default:
		key := t.keys.rows.Mut(k)
		key.nextUs += to.spacingUs() - from.spacingUs()
		key.refundToken = 0 // a refund would return the new spacing for a start that has used the old one
		t.awaitStart(k)
	}
}

// RefundedGroupStart is RefundedStart for the rate of the whole group.
func (t *Table) RefundedGroupStart(slot uint32, queue uint16, offset uint64) (r codec.KeyStartRow, ok bool) {
	group := t.subs.At(slot).group
	k := t.keys.find(group, wholeGroup)
	_, e := t.lookup(slot, queue, offset)
	if epoch, _ := t.Number(); k == 0 || e == nil || t.keys.rows.At(k).refundToken != e.token ||
		uint32(e.token>>32) != epoch {
		return r, false
	}
	nextUs := t.keys.rows.At(k).nextUs - t.keyedGroups[group].Rate.spacingUs()
	return GroupStartRow(group, nextUs), true
}
