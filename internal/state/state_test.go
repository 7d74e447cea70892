package state

import (
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/protocol"
)

// log applies records as a replay does.
type log struct {
	t        *testing.T
	st       *State
	position uint64
}

func newLog(t *testing.T) *log {
	l := &log{t: t, position: 64}
	l.st = New(1<<20, func(what string) { t.Fatal(what) })
	l.apply(codec.Header{Type: codec.TypeEpoch}, nil, nil)
	return l
}

func (l *log) apply(h codec.Header, assigned, payload []byte) codec.Header {
	l.t.Helper()
	h.Epoch, h.Position, h.LeaseMs, h.WallMs = 7, l.position, int64(l.position), int64(l.position)
	h.Length = uint32(codec.HeaderBytes + len(assigned) + len(payload))
	if err := l.st.Apply(&h, assigned, payload); err != nil {
		l.t.Fatal(err)
	}
	l.position += uint64(codec.Padded(int(h.Length)))
	return h
}

func (l *log) append(r codec.StateRecord) {
	l.t.Helper()
	l.apply(codec.Header{Type: r.Type()}, nil, r.Append(nil))
}

// message appends a message, or a copy of one.
func (l *log) message(kind codec.Type, queue uint16, offset uint64) {
	l.t.Helper()
	payload, err := (&codec.Message{Body: []byte("x")}).Append(nil)
	if err != nil {
		l.t.Fatal(err)
	}
	place := codec.MessagePlace{Topic: 1, Queue: queue, Offset: offset, ID: codec.NewMessageID(7, l.position)}
	assigned := make([]byte, codec.MessageAssignedBytes)
	place.Put(assigned)
	l.apply(codec.Header{Type: kind}, assigned, payload)
}

// TestASnapshotIsTheState checks that a state loaded from its rows equals the original and reacts to further records in
// the same way. The frozen view must not change meanwhile.
func TestASnapshotIsTheState(t *testing.T) {
	l := newLog(t)
	l.append(&codec.Topic{Op: codec.OpCreate, ID: 1, Queues: 2, UniqueKeyMs: 1000, Name: []byte("jobs")})
	rules := protocol.GroupRules{}.WithDefaults()
	l.append(heartbeat.GroupRecord(codec.OpCreate, 1, "g", &rules, 0))
	for offset := range uint64(5) {
		l.message(codec.TypeMessage, 0, offset)
	}
	l.message(codec.TypeCopy, 0, 1)
	l.append(&codec.Retain{Queues: []codec.QueueBegin{{Topic: 1, Queue: 0, Begin: 3}}})
	before, view := l.st.Hash(), l.st.Freeze()
	epoch, leaseMs, wallMs := l.st.Epoch, l.st.LeaseMs, l.st.WallMs
	l.message(codec.TypeMessage, 1, 0)

	loaded := New(1<<20, func(what string) { t.Fatal(what) })
	loader := loaded.Load(epoch, leaseMs, wallMs)
	if err := view.Rows(loader.Row); err != nil {
		t.Fatal(err)
	}
	if err := loader.Finish(); err != nil {
		t.Fatal(err)
	}
	l.st.Thaw()
	if got := loaded.Hash(); got != before {
		t.Errorf("the state was %x, loaded it is %x", before, got)
	}
	if l.st.Hash() == before {
		t.Error("a message changes nothing")
	}
	again := &log{t: t, st: loaded, position: l.position}
	for _, x := range []*log{l, again} {
		x.message(codec.TypeMessage, 0, 5)
		if err := x.st.Audit(); err != nil {
			t.Error(err)
		}
	}
	if slot, _ := loaded.Topics.QueueSlot(1, 0); loaded.Topics.Queue(slot).Next != 6 || loaded.Topics.Queue(slot).Begin != 3 {
		t.Errorf("the queue is %+v", loaded.Topics.Queue(slot))
	}
	if copies := loaded.Topics.CopiesFrom(0, 10); len(copies) != 1 || copies[0].Offset != 1 {
		t.Errorf("copies are %+v", copies)
	}
}

// TestWhatDoesNotFitDoesNothing checks that a record that contradicts the state has no effect and is reported.
func TestWhatDoesNotFitDoesNothing(t *testing.T) {
	l := newLog(t)
	l.append(&codec.Topic{Op: codec.OpCreate, ID: 1, Queues: 1, Name: []byte("jobs")})
	misfits := 0
	l.st.OnViolation = func(string) { misfits++ }
	before := l.st.Hash()
	l.message(codec.TypeMessage, 0, 3) // a gap
	l.message(codec.TypeMessage, 4, 0) // no such queue
	l.append(&codec.Topic{Op: codec.OpCreate, ID: 9, Queues: 1, Name: []byte("other")})
	l.append(&codec.Retain{Queues: []codec.QueueBegin{{Topic: 1, Queue: 0, Begin: 1}}})
	if after := l.st.Hash(); after != before || misfits != 4 || l.st.TotalViolations() != 4 {
		t.Errorf("%d violations were reported, %d counted; changed: %t", misfits, l.st.TotalViolations(), after != before)
	}
}
