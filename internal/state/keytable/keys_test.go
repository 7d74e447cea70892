package keytable

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func TestAKeyAtItsLimitHoldsUpNoOtherKey(t *testing.T) {
	o := newOwner(t, Rules{PerKey: Limit{Running: 2}})
	o.send("a", "a", "a", "b")
	o.wantStarts(0, 3, 1)
	before := o.numKeysOpened
	o.finish(1)
	if opened := o.numKeysOpened - before; opened != 1 {
		t.Errorf("the owner was told %d times that the key has opened, want once", opened)
	}
	o.wantStarts(2)
}

func TestAnOrderedKeyWaitsForItsRetryingAndDeadMessages(t *testing.T) {
	o := newOwner(t, Rules{Ordered: true, HoldDead: true, PerKey: Unlimited})
	o.send("a", "a")
	o.wantStarts(0)
	o.move(0, Requeued)
	o.wantStarts()
	o.makeReady(0)
	o.wantStarts(0)
	o.move(0, Dead)
	o.wantStarts()
	o.finish(0)
	o.wantStarts(1)
}

func TestReadyMessagesStartByOffsetOnceTheirGroupIsOrdered(t *testing.T) {
	o := newOwner(t, Rules{PerKey: Limit{Running: 4}})
	o.send("a", "a", "a", "a")
	o.wantStarts(0, 1, 2, 3)
	o.makeReady(3)
	o.makeReady(1)
	o.table.SetRules(testGroup, Rules{Ordered: true, PerKey: Unlimited}, o.nowMs)
	o.advance(0)
	o.makeReady(0)
	o.makeReady(2)
	for offset := range uint64(4) {
		o.wantStarts(offset)
		o.finish(offset)
	}
}

func TestAFairGroupServesTheKeyWithTheFewestLeasesFirst(t *testing.T) {
	o := newOwner(t, Rules{Fair: true, PerKey: Unlimited})
	o.send("busy", "busy")
	o.wantStarts(0, 1)
	o.send("busy", "new", "new")
	o.wantStarts(3, 4, 2)
}

func TestAPausedKeyStartsWhenItsLimitIsDeleted(t *testing.T) {
	o := newOwner(t, Rules{PerKey: Unlimited})
	o.setLimit("a", 0, NoLimit, 0)
	o.send("a", "b")
	o.wantStarts(1)
	if key, _ := o.table.BlockedKeyOf(testGroup, codec.TagHash("a")); key.Cause != protocol.BlockedByPause {
		t.Errorf("the key is %+v, want it to be blocked by its pause", key)
	}
	o.table.ApplyLimit(&codec.KeyLimit{Op: codec.OpDelete, Group: testGroup, Key: []byte("a")}, 0, o.nowMs)
	o.wantStarts(0)
}

func TestAHoldCountsAsALease(t *testing.T) {
	o := newOwner(t, Rules{PerKey: Limit{Running: 1}})
	holds := codec.KeyHolds{Holds: []codec.KeyHold{{Session: 1, Group: testGroup, Key: codec.TagHash("a"), UntilMs: 5000}}}
	o.table.ApplyKeyHolds(&holds)
	o.send("a")
	o.wantStarts()
	holds.Holds[0].UntilMs = 0
	o.table.ApplyKeyHolds(&holds)
	o.wantStarts(0)
}

func TestBlockedMessagesThatAreFarApartKeepTheirOrder(t *testing.T) {
	o := newOwner(t, Rules{Ordered: true, PerKey: Unlimited})
	want := []uint64{1, 2, 1 << 40, 1<<40 + 1}
	for _, offset := range want {
		o.table.Block(o.cursor, offset, 7)
	}
	var got []uint64
	for offset, ok := o.table.FirstOfOpen(testSlot, 0); ok; offset, ok = o.table.FirstOfOpen(testSlot, 0) {
		got = append(got, offset)
		o.table.DropBlocked(o.cursor, offset)
	}
	if !slices.Equal(got, want) || len(o.table.farLinks) != 0 {
		t.Errorf("got the offsets %v and %d links that remain, want %v and none", got, len(o.table.farLinks), want)
	}
}

func TestADroppedCursorLeavesNothingBehindAndAViewKeepsIt(t *testing.T) {
	o := newOwner(t, Rules{Ordered: true, PerKey: Unlimited})
	o.send("a", "a", "a")
	o.wantStarts(0)
	view := o.table.Freeze()
	o.table.DropCursor(o.cursor)
	o.table.Forget(o.cursor, 0)
	for !o.table.FreeCursor(o.cursor) {
		o.audit()
	}
	if bytes, nodes := o.table.RowBytes(), o.table.index.Nodes(); bytes != 0 || nodes != 0 {
		t.Errorf("%d bytes of rows and %d nodes remain", bytes, nodes)
	}
	var got []uint64
	view.EachMember(o.cursor, func(offset, _ uint64) { got = append(got, offset) })
	view.EachBlocked(o.cursor, func(offset, _ uint64) bool {
		got = append(got, offset)
		return true
	})
	o.table.Thaw()
	if want := []uint64{0, 1, 2}; !slices.Equal(got, want) {
		t.Errorf("the view has the offsets %v, want %v", got, want)
	}
}
