package keytable

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/codec"
)

// The tests have one group, with one subscription and one queue.
const (
	testGroup = 1
	testSlot  = 1
)

// testMessage is what the owner knows of a message. Its id is its offset plus 1.
type testMessage struct {
	state      State
	isReady    bool
	prev, next uint32
}

// testOwner is an Owner without leases. It blocks every message that is sent, and starts the messages of open keys.
type testOwner struct {
	t        *testing.T
	table    *Table
	cursor   uint32
	nowMs    int64
	token    uint64 // of the latest start
	messages []testMessage

	numKeysOpened, numRatesOpened int
}

func newOwner(t *testing.T, rules Rules) *testOwner {
	o := &testOwner{t: t, nowMs: 1000}
	o.table = New(o, o)
	o.cursor = o.table.AddCursor(Place{Slot: testSlot, Sub: 1, Group: testGroup, Topic: 1})
	o.table.SetRules(testGroup, rules, o.nowMs)
	o.advance(0)
	t.Cleanup(o.audit)
	return o
}

func (o *testOwner) NowMs() int64              { return o.nowMs }
func (o *testOwner) Subs(uint32) []uint32      { return []uint32{testSlot} }
func (o *testOwner) Leased(uint32) int         { return 0 }
func (o *testOwner) LevelQueues(uint32) uint16 { return 0 }
func (o *testOwner) KeyOpened(uint32, uint16)  { o.numKeysOpened++ }
func (o *testOwner) RateOpened(uint32)         { o.numRatesOpened++ }
func (o *testOwner) Violation(what string)     { o.t.Fatal(what) }

func (o *testOwner) At(id uint32) (offset uint64, prev, next uint32) {
	return uint64(id - 1), o.messages[id-1].prev, o.messages[id-1].next
}

func (o *testOwner) Link(prev, next uint32) {
	if prev != 0 {
		o.messages[prev-1].next = next
	}
	if next != 0 {
		o.messages[next-1].prev = prev
	}
}

func (o *testOwner) audit() {
	o.t.Helper()
	if err := o.table.Audit(func(_ uint32, _ uint16, offset uint64) (State, bool) {
		return o.messages[offset].state, o.messages[offset].isReady
	}); err != nil {
		o.t.Fatal(err)
	}
}

func (o *testOwner) advance(ms int64) {
	for o.nowMs += ms; o.table.Advance(o.nowMs, 1000); {
	}
}

func (o *testOwner) setLimit(key string, running, starts, periodMs uint32) {
	r := codec.KeyLimit{Op: codec.OpUpdate, Group: testGroup, Running: running, PerSecond: starts, Key: []byte(key)}
	o.table.ApplyLimit(&r, periodMs, o.nowMs)
}

// send adds one message for each key, at the next offsets.
func (o *testOwner) send(keys ...string) {
	for _, key := range keys {
		o.table.Block(o.cursor, uint64(len(o.messages)), codec.TagHash(key))
		o.messages = append(o.messages, testMessage{})
	}
}

// startAll starts messages until the rules allow no more, and returns their offsets.
func (o *testOwner) startAll() (offsets []uint64) {
	for {
		offset, ok := o.table.FirstOfOpen(testSlot, 0)
		if room, _ := o.table.StartRoom(testGroup, o.nowMs); !ok || room == 0 {
			return offsets
		}
		offsets = append(offsets, offset)
		o.token++
		o.table.Grant(o.nowMs, 1, func() {
			o.table.TakeBlocked(o.cursor, offset)
			m, l := o.leaveState(offset)
			o.table.Start(l, m.state == Requeued, o.nowMs, o.token)
			o.table.ChargeGroup(testGroup, testSlot, 1, o.nowMs, o.token)
			m.state = Leased
		})
	}
}

func (o *testOwner) wantStarts(want ...uint64) {
	o.t.Helper()
	if got := o.startAll(); !slices.Equal(got, want) {
		o.t.Fatalf("at %d ms the offsets %v start, want %v", o.nowMs, got, want)
	}
	o.audit()
}

func (o *testOwner) leaveState(offset uint64) (m *testMessage, l uint32) {
	m, l = &o.messages[offset], o.table.QueueOf(o.cursor, offset)
	if m.isReady {
		o.table.RemoveReady(l, uint32(offset)+1)
		m.isReady = false
	}
	o.table.Count(l, m.state, -1)
	return m, l
}

// move changes the state of a message that was delivered.
func (o *testOwner) move(offset uint64, to State) {
	m, l := o.leaveState(offset)
	m.state = to
	o.table.Count(l, to, 1)
	o.table.Refresh(l)
}

// makeReady requeues a message without a delay.
func (o *testOwner) makeReady(offset uint64) {
	o.move(offset, Requeued)
	o.messages[offset].isReady = true
	o.table.AddReady(o.table.QueueOf(o.cursor, offset), uint32(offset)+1)
}

func (o *testOwner) finish(offset uint64) {
	m, _ := o.leaveState(offset)
	m.state = 0
	o.table.Leave(o.cursor, offset)
}
