package dedup

import (
	"testing"

	"github.com/leasemq/leasemq/codec"
)

func TestPinnedKeyIsKeptBeyondTheLimit(t *testing.T) {
	const topic, pinned, moved = 1, 9, 10
	newTable := func(limit int) *Table {
		table := New()
		table.KeepExpired(limit, func(uint32, Holder, bool) bool { return true })
		return table
	}
	table := newTable(2)
	for number := uint64(1); number <= pinned; number++ {
		table.ApplyKey(topic, KeyHash{number}, Place{}, 1, int64(number))
		table.FollowDelayed(topic, KeyHash{number}, number)
		table.NoteRecord(codec.KeyRecordRow{Number: number, Position: 64, Size: 200, Pinned: number == pinned})
	}
	table.MoveDelayed(pinned, moved, 0, 0)
	table.NoteRecord(codec.KeyRecordRow{Number: moved, Position: 512, Size: 200})
	table.Age(100)
	if _, lost := table.KeptKeys(); lost == 0 {
		t.Fatal("the limit was not reached")
	}

	smaller := newTable(1)
	if err := table.Freeze().Rows(smaller.Load); err != nil {
		t.Fatal(err)
	}
	if err := smaller.Loaded(); err != nil {
		t.Fatal(err)
	}
	if got, want := smaller.RecordOf(moved), (codec.KeyRecordRow{Number: moved, Position: 512, Size: 200, Pinned: true}); got != want {
		t.Errorf("the record is %+v, want %+v", got, want)
	}
	if held, ok := smaller.PinRoom(topic); held != 1 || ok {
		t.Errorf("%d keys are pinned, and room for another is %v", held, ok)
	}
	smaller.MoveDelayed(moved, 0, 0, 5)
	if held, ok := smaller.PinRoom(topic); held != 0 || !ok {
		t.Errorf("after the delivery, %d keys are pinned, and room for another is %v", held, ok)
	}
}
