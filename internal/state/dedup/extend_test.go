package dedup

import "testing"

func TestAnExtendedKeySurvivesASnapshotOnANodeThatKeepsNoExpiredKey(t *testing.T) {
	const topic, extendedTag, otherTag, ownMs, ruleMs = 1, 7, 8, 1000, 60_000
	newTable := func() *Table {
		table := New()
		table.ExtendKeys(func(_ uint32, tagHash uint64) int64 { return map[uint64]int64{extendedTag: ruleMs}[tagHash] })
		table.KeepExpired(0, func(uint32, Holder, bool) bool { return false })
		return table
	}
	table := newTable()
	for _, tag := range []uint64{extendedTag, otherTag} {
		table.TakeKey(topic, KeyHash{tag}, Place{Offset: tag}, Window{Ms: ownMs, TagHash: tag}, 0)
	}
	table.Age(ownMs)
	if table.Hash() != New().Hash() {
		t.Error("an extended key is part of the hash")
	}

	loaded := newTable()
	if err := table.Freeze().Rows(loaded.Load); err != nil {
		t.Fatal(err)
	}
	if err := loaded.Loaded(); err != nil {
		t.Fatal(err)
	}
	loaded.Age(ruleMs - sweepEveryMs)
	if _, m, _ := loaded.HolderOf(topic, KeyHash{extendedTag}); m.ExpiresMs != ruleMs || loaded.Keys() != 1 {
		t.Errorf("the table has %d keys, and the extended one expires at %d", loaded.Keys(), m.ExpiresMs)
	}
	loaded.Age(ruleMs)
	if err := loaded.Audit(); err != nil || loaded.Keys() != 0 {
		t.Errorf("after the rule's time, the table has %d keys, and its audit returns %v", loaded.Keys(), err)
	}
}
