package dedup

import (
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// Jobs with an odd offset hold their keys. No other expired key fits, because the limit on kept keys is 1.
func newTakingTable() *Table {
	table := New()
	table.KeepExpired(1, func(_ uint32, m Holder, _ bool) bool { return m.Offset%2 == 1 })
	table.KeepTaken(func(uint32, Holder, uint64) bool { return true })
	return table
}

func TestClassesAndTakenKeysSurviveASnapshot(t *testing.T) {
	r, table := testsize.Rand(t), newTakingTable()
	const keys, topics = 3000, 3
	jobOf := func(n uint64) Job { return Job{TagHash: n + 1, Number: n % 3 / 2 * n} }
	for n := range uint64(keys) {
		topic, w := uint32(1+n%topics), Window{Ms: 1 + r.Int64N(1<<r.IntN(14)), Classed: n > 100 || n%2 == 0}
		table.TakeKey(topic, KeyHash{n}, Place{Offset: n}, w, int64(n))
		table.ApplyJob(topic, KeyHash{n}, jobOf(n))
		if n%250 != 0 {
			continue
		}
		loaded := newTakingTable()
		err := table.Freeze().Rows(func(kind codec.RowKind, row []byte) error { return loaded.Load(kind, row) })
		table.Thaw()
		for _, err := range []error{err, loaded.Loaded(), table.Audit(), loaded.Audit()} {
			if err != nil {
				t.Fatal(err)
			}
		}
		if loaded.Hash() != table.Hash() || loaded.Keys() != table.Keys() {
			t.Fatalf("after key %d, the loaded table differs: it has %d keys of %d", n, loaded.Keys(), table.Keys())
		}
		table = loaded
	}
	for n := uint64(1); n < keys; n += 2 {
		var e Entry
		if !table.Find(uint32(1+n%topics), KeyHash{n}, &e) || e.Job != jobOf(n) || !e.Counts {
			t.Fatalf("key %d is %+v", n, e)
		}
	}
	for topic := range uint32(topics) {
		table.DropTopic(1 + topic)
	}
	if err := table.Audit(); err != nil || table.Keys() != 0 {
		t.Errorf("without topics, %d keys count: %v", table.Keys(), err)
	}
}
