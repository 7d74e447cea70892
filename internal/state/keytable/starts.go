package keytable

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
)

// This file charges and refunds the starts of keys and groups. The next start of a whole group is stored in an
// activeKey with the hash wholeGroup, which no real key has. Group rates thereby share the timers, the KEY_START record
// and the snapshot row of keys. That activeKey has no keyQueues, and exists from the group's first start until its rate
// is removed.

// wholeGroup is the key hash that stands for all messages of a group.
const wholeGroup = 0

// countKeyStart charges one start at atMs to the rate of key k. ChargeStart explains refundable.
func (t *Table) countKeyStart(k uint32, atMs int64, refundable uint64) {
	delete(t.loadedLeasesMs, k)
	key := t.keys.Rows.At(k)
	g := t.keyedGroups[key.group]
	if g == nil {
		return
	}
	if limit := g.limitOf(key.hash); limit.Rate.IsSet() {
		x := t.keys.Rows.Mut(k)
		x.nextUs, x.refundToken = limit.Rate.nextStart(key.nextUs, atMs), refundable
		t.countInWindow(x, limit.Rate, 1, atMs)
	}
}

// shortenWait lets key k wait at most one spacing of its new rate after stampMs. A mistaken rate of one per hour would
// otherwise stop the key for an hour after its correction. Its recent starts count for at most the new period.
func (t *Table) shortenWait(k uint32, stampMs int64) {
	key := t.keys.Rows.At(k)
	rate := t.LimitOf(key.group, key.hash).Rate
	t.setWindow(key, t.windowOf(key).EndBy(stampMs+rate.periodMs()+slackUs/1000))
	if latestUs := stampMs*1000 + rate.aheadUs() + rate.spacingUs(); key.nextUs > latestUs {
		key = t.keys.Rows.Mut(k)
		key.nextUs, key.refundToken = latestUs, 0
	}
}

// shortenWaits calls shortenWait for the keys that have the rate of a group.
func (t *Table) shortenWaits(group uint32, stampMs int64) {
	own := t.keyedGroups[group].own
	for k := uint32(1); k < t.keys.Rows.End(); k++ {
		if key := t.keys.Rows.At(k); t.keys.Rows.Used(k) && key.group == group && key.hash != wholeGroup {
			if own[key.hash].Starts == 0 {
				t.shortenWait(k, stampMs)
			}
		}
	}
	t.updateIdleKeys(group)
}

// StartRoom returns how many messages a group may start at nowMs on the lease clock, and whether the group has a rate.
func (t *Table) StartRoom(group uint32, nowMs int64) (room int, limited bool) {
	g := t.keyedGroups[group]
	if g == nil || !g.Rate.IsSet() {
		return 1 << 30, false
	}
	return int(t.paceOfGroup(group).room(nowMs)), true
}

// StartSpacingUs returns the time between two starts of a group, or 0 if the group has no rate.
func (t *Table) StartSpacingUs(group uint32) int64 {
	if g := t.keyedGroups[group]; g != nil && g.Rate.IsSet() {
		return g.Rate.spacingUs()
	}
	return 0
}

// NextStartUs returns the earliest time of a group's next start on the lease clock, or 0.
func (t *Table) NextStartUs(group uint32) int64 {
	if k := t.keys.Find(group, wholeGroup); k != 0 {
		return t.keys.Rows.At(k).nextUs
	}
	return 0
}

// GroupStartRow returns the KEY_START record that sets the time of a group's next start.
func GroupStartRow(group uint32, nextUs int64) codec.KeyStartRow {
	return codec.KeyStartRow{Group: group, Key: wholeGroup, NextUs: nextUs}
}

// AtRate reports whether a group has used up its rate at nowMs on the lease clock. Unlike StartRoom, it stays true
// between the starts of a high rate.
func (t *Table) AtRate(group uint32, nowMs int64) bool {
	return t.keys.Find(group, wholeGroup) != 0 && t.paceOfGroup(group).allowedUs() > nowMs*1000-slackUs/2
}

// RateTurns returns the slots of a group's subscriptions in the order in which they get its next starts. It returns nil
// unless the group has a rate, a budget or Rules.MaxRunning, may start a message at nowMs and reads several topics.
func (t *Table) RateTurns(group uint32, nowMs int64) []uint32 {
	starts, rated := t.StartRoom(group, nowMs)
	places, limited := t.RunningRoom(group)
	covered, budgeted := t.BudgetRoom(group, nowMs)
	if !rated && !limited && !budgeted || min(starts, places, covered) == 0 || len(t.owner.Subs(group)) < 2 {
		return nil
	}
	subs := t.owner.Subs(group)
	next := slices.Index(subs, t.keyedGroups[group].startedSub) + 1
	return slices.Concat(subs[next:], subs[:next])
}

// ChargeGroup charges n starts at atMs to the rate of a group. They belong to the subscription in a slot, and to the
// grant with a token.
func (t *Table) ChargeGroup(group, slot uint32, n int, atMs int64, token uint64) {
	g := t.keyedGroups[group]
	if g == nil || n == 0 {
		return
	}
	g.startedSub = slot
	if !g.Rate.IsSet() {
		return
	}
	k := t.keys.Find(group, wholeGroup)
	if k == 0 {
		k = t.keys.Add(activeKey{hash: wholeGroup, group: group})
	}
	key := t.keys.Rows.Mut(k)
	key.nextUs = AfterStarts(key.nextUs, atMs, n, g.Rate.spacingUs())
	key.refundToken = token
	t.countInWindow(key, g.Rate, n, atMs)
	t.awaitStart(k)
}

// awaitStart sets the timer for the next start of a group, or tells the owner if that time has come.
func (t *Table) awaitStart(k uint32) {
	key := t.keys.Rows.At(k)
	if allowedUs := t.paceOfGroup(key.group).allowedUs(); allowedUs > t.owner.NowMs()*1000 {
		t.keyWheel.Schedule(k, allowedAtMs(allowedUs))
		return
	}
	t.keyWheel.Cancel(k)
	for _, slot := range t.owner.Subs(key.group) {
		t.owner.RateOpened(slot)
	}
}

// changeRate gives a group a new rate at stampMs, and lets its next start follow the latest one by the new spacing. If the
// rate is removed, so is the next start.
func (t *Table) changeRate(group uint32, to Rate, stampMs int64) {
	g, k := t.keyedGroups[group], t.keys.Find(group, wholeGroup)
	from := g.Rate
	g.Rate = to
	switch {
	case k == 0 || from == to:
	case !to.IsSet():
		t.keyWheel.Cancel(k)
		t.removeKey(k)
	default:
		key := t.keys.Rows.Mut(k)
		key.nextUs += to.spacingUs() - from.spacingUs()
		if from.hasBurst() && !from.spacesLike(to) { // a burst at a mistaken rate would otherwise stop the group for long
			key.nextUs = min(key.nextUs, stampMs*1000+to.aheadUs()+to.spacingUs())
			t.setWindow(key, t.windowOf(key).EndBy(stampMs+to.periodMs()+slackUs/1000))
		}
		if !to.hasBurst() {
			t.setWindow(key, nil)
		}
		key.refundToken = 0 // a refund would return the new spacing for a start that has used the old one
		t.awaitStart(k)
	}
}

// RefundKey returns the KEY_START record that refunds one start of the grant with a token to the key of key queue l.
// nowMs is the fine reading of the lease clock.
//
// ok is false if the key has no rate, or if a later grant has used a start too: the refund would then let two messages
// start too close together.
func (t *Table) RefundKey(l uint32, token uint64, nowMs int64) (r codec.KeyStartRow, ok bool) {
	key := t.keys.Rows.At(t.keyQueues.At(l).key)
	r, ok = key.refund(t.LimitOf(key.group, key.hash).Rate, token)
	if r.NextUs <= nowMs*1000-slackUs { // that time delays nothing, and 0 opens the key without waiting for a tick
		r.NextUs = 0
	}
	return r, ok
}

// RefundGroup is RefundKey for the rate of a whole group.
func (t *Table) RefundGroup(group uint32, token uint64) (r codec.KeyStartRow, ok bool) {
	k := t.keys.Find(group, wholeGroup)
	if k == 0 {
		return r, false
	}
	return t.keys.Rows.At(k).refund(t.keyedGroups[group].Rate, token)
}

func (k *activeKey) refund(rate Rate, token uint64) (r codec.KeyStartRow, ok bool) {
	if !rate.IsSet() || k.refundToken != token {
		return r, false
	}
	return codec.KeyStartRow{Group: k.group, Key: k.hash, NextUs: k.nextUs - rate.spacingUs()}, true
}

// ApplyKeyStart applies a KEY_START record or snapshot row, which sets the earliest next start of a key or of a whole
// group. If that is not later than before, it refunds one start.
func (t *Table) ApplyKeyStart(r *codec.KeyStartRow) {
	if _, limited := t.StartRoom(r.Group, 0); r.Key == wholeGroup && !limited {
		t.violate("next start of group %d, which has no rate", r.Group)
		return
	}
	k := t.keys.Find(r.Group, r.Key)
	if k == 0 {
		k = t.keys.Add(activeKey{hash: r.Key, group: r.Group})
		if r.Key != wholeGroup {
			t.addIdleKey(idleKey{r.NextUs, r.Key, r.Group})
		}
	}
	key := t.keys.Rows.Mut(k)
	if r.NextUs <= key.nextUs {
		t.setWindow(key, t.windowOf(key).Refund(1))
	}
	key.nextUs = r.NextUs
	t.refreshKey(k)
}
