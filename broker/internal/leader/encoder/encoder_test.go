package encoder

import (
	"bytes"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/leasemq/leasemq/broker/internal/receipt"
	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

const (
	topicID, groupID, subID = 1, 2, 3
	sentMs                  = 1_700_000_000_000 // on the delay clock
	leaseMs                 = 30_000
	assignedEnd             = codec.HeaderBytes + codec.MessageAssignedBytes
)

// world is a log with one queue, and its clocks. It implements Env, Log and Messages.
type world struct {
	*Encoder
	t    *testing.T
	key  receipt.Key
	log  []byte
	rows []Row // by offset

	isCold        bool
	nowMs         int64
	readMs        int64 // the duration of a read from the disk
	sinceSentMs   int64
	aheadMs       int64
	runsAnyway    bool
	checkpointErr error
}

func newWorld(t *testing.T) *world {
	w := &world{t: t, key: receipt.NewKey([lease.KeyBytes]byte{1}), log: make([]byte, 4096)}
	w.Encoder = New(Options{
		Env: w, Log: w, Messages: w, Key: &w.key, Tasks: tasks.NewTable(), Logger: slog.New(slog.DiscardHandler),
	})
	return w
}

func (w *world) NowMs() int64                        { return w.nowMs }
func (w *world) DelayNowMs() int64                   { return sentMs + w.sinceSentMs }
func (w *world) AheadMs() int64                      { return w.aheadMs }
func (w *world) RunsAnyway(uint32, *Row, error) bool { return w.runsAnyway }
func (w *world) NoteDeadline(uint32, *Row, int64)    {}
func (w *world) Appended() uint64                    { return uint64(len(w.log)) }
func (w *world) Buffered(uint64) bool                { return true }
func (w *world) SegmentEnd(uint64) uint64            { return 1 << 30 }
func (w *world) Later(cause error, _ ...any) error   { return errors.Join(stored.ErrLater, cause) }

func (w *world) ReadCheckpoint(uint32, *Row) ([]byte, error) {
	if w.checkpointErr != nil {
		return nil, w.checkpointErr
	}
	return []byte("halfway"), nil
}

func (w *world) TryRead(dst []byte, position uint64) (bool, error) {
	copy(dst, w.log[position:])
	return !w.isCold, nil
}

func (w *world) ReadLog(dst []byte, position uint64) error {
	w.nowMs += w.readMs
	copy(dst, w.log[position:])
	return nil
}

func (w *world) Record(_ state.MessageName, entry consumequeue.Entry) (stored.Message, error) {
	raw := w.log[entry.Position:][:entry.Size]
	if _, _, err := codec.CheckRecord(raw); err != nil {
		return stored.Message{}, stored.ErrLost
	}
	return stored.Message{Entry: entry, Raw: raw}, nil
}

func (w *world) AppendMember(dst []byte, entry consumequeue.Entry, _ func([]byte, uint64) error) ([]byte, error) {
	var r codec.BlockRecord
	var bodies codec.Bodies
	position, size := state.RecordOf(entry)
	if err := r.Read(w.log[position:][:size]); err != nil {
		return dst, err
	}
	if err := r.Decompress(&bodies); err != nil {
		return dst, err
	}
	return r.AppendRecord(dst, state.MemberIndex(entry.Flags), &bodies), nil
}

// store appends a record to the log, and its messages to the queue. idAt is the place in the record that the id names.
func (w *world) store(kind codec.Type, payload []byte, idAt int) {
	h := codec.Header{Type: kind, Epoch: 1, Position: w.Appended(), WallMs: sentMs}
	place := codec.MessagePlace{
		Topic: topicID, Offset: uint64(len(w.rows)), ID: codec.NewMessageID(1, h.Position+uint64(idAt)),
	}
	record := append(make([]byte, assignedEnd), payload...)
	place.Put(record[codec.HeaderBytes:])
	codec.Seal(record, &h, codec.MessageAssignedBytes, codec.Checksum(0, payload))
	w.log = appendPadding(append(w.log, record...), len(record))
	index := func(p codec.MessagePlace, e consumequeue.Entry) error {
		w.rows = append(w.rows, Row{Offset: p.Offset, Position: e.Position, Size: e.Size, Flags: e.Flags, Attempts: 1})
		return nil
	}
	if err := state.EachMessage(&h, record[codec.HeaderBytes:assignedEnd], payload, index); err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) send(body string, properties ...codec.Property) {
	payload, err := (&codec.Message{Tag: "task", Body: []byte(body), Properties: properties}).Append(nil)
	if err != nil {
		w.t.Fatal(err)
	}
	w.store(codec.TypeMessage, payload, 0)
}

func (w *world) sendBlock(bodies ...string) {
	var packer codec.Packer
	for _, body := range bodies {
		packer.Add(&codec.View{Body: []byte(body)})
	}
	w.store(codec.TypeBlock, packer.Append(nil, new(packer.Bodies())), codec.MemberRowAt(0))
}

// grant returns an answer with all messages.
func (w *world) grant() *Answer {
	return &Answer{
		Pop: Pop{
			Code: protocol.OpPop, Session: 9, Topic: topicID, Group: groupID, Sub: subID,
			LengthOpen: true, SawOwnLengths: new(atomic.Bool),
		},
		Token: 7, StartMs: w.nowMs, LeaseMs: leaseMs, Rows: slices.Clone(w.rows),
	}
}

func (w *world) decode(frame []byte) (m protocol.PopAnswer) {
	w.t.Helper()
	if err := m.Decode(frame[protocol.HeaderBytes:]); err != nil {
		w.t.Fatal(err)
	}
	return m
}

func (w *world) encodeQuickly(a *Answer) protocol.PopAnswer {
	w.t.Helper()
	frame, ok := w.Append(nil, a)
	if !ok {
		w.t.Fatal("the answer cannot be encoded from memory")
	}
	return w.decode(frame)
}

// encodeSlowly checks that only the slow path can encode a. It returns no answer if some rows are undeliverable.
func (w *world) encodeSlowly(a *Answer) (m protocol.PopAnswer, bad []Undeliverable) {
	w.t.Helper()
	if _, ok := w.Append(nil, a); ok {
		w.t.Fatal("the answer was encoded from memory")
	}
	frame, bad := w.EncodeFromDisk(a)
	if bad == nil {
		m = w.decode(frame)
	}
	return m, bad
}

func TestAnAnswerHasEachRecordWithItsReceiptAndTerms(t *testing.T) {
	w := newWorld(t)
	w.send("first")
	w.send("second")
	a := w.grant()
	w.nowMs, w.aheadMs = 100, 5000
	m := w.encodeQuickly(a)
	for i, body := range []string{"first", "second"} {
		var r lease.Receipt
		if !w.key.Parse(m.Rows[i].Receipt, &r) || r.Offset != uint64(i) || r.Sub != subID || r.Token != a.Token {
			t.Errorf("row %d has the receipt %+v", i, r)
		}
		h, _, payload, err := codec.ReadRecord(m.Record(i))
		if err != nil || !bytes.HasSuffix(payload, []byte(body)) || h.WallMs != sentMs+w.aheadMs {
			t.Errorf("row %d has the payload %q and the time %d: %v", i, payload, h.WallMs, err)
		}
		if got := m.Rows[i].RemainingMs; got != leaseMs-100 {
			t.Errorf("row %d has %d ms left, want %d", i, got, leaseMs-100)
		}
	}
}

func TestEncodingFromMemoryAllocatesNothing(t *testing.T) {
	w := newWorld(t)
	for range 10 {
		w.send("body")
	}
	a := w.grant()
	a.Pop.TakesRuns = true
	buffer := make([]byte, 0, a.Bytes())
	if n := testing.AllocsPerRun(10, func() { w.Append(buffer, a) }); n != 0 {
		t.Errorf("an answer takes %v allocations", n)
	}
}

func TestAReadFromTheDiskShortensTheLeases(t *testing.T) {
	w := newWorld(t)
	w.send("body")
	w.isCold, w.readMs = true, 2000
	if m, _ := w.encodeSlowly(w.grant()); m.Rows[0].RemainingMs != leaseMs-2000 {
		t.Errorf("the lease has %d ms left, want %d", m.Rows[0].RemainingMs, leaseMs-2000)
	}
}

func TestOnlyTheDamagedMessageIsUndeliverable(t *testing.T) {
	w := newWorld(t)
	w.send("damaged")
	w.send("good")
	w.log[w.rows[0].Position+assignedEnd]++
	a := w.grant()
	if _, bad := w.encodeSlowly(a); len(bad) != 1 || bad[0].Offset != 0 || bad[0].Why != stored.ErrLost {
		t.Fatalf("undeliverable: %+v", bad)
	}
	a.Drop(func(row *Row) bool { return row.Offset == 0 })
	if m := w.encodeQuickly(a); len(m.Rows) != 1 || !bytes.HasSuffix(m.Record(0), []byte("good")) {
		t.Errorf("the remaining records are %q", m.Records)
	}
}

func TestALateMessageIsDeliveredOnlyToAPullOrIfItRunsAnyway(t *testing.T) {
	w := newWorld(t)
	w.send("body", codec.Property{Name: codec.PropertyStartWithin, Value: "1000"})
	w.encodeQuickly(w.grant())
	w.sinceSentMs = 2000
	if _, bad := w.encodeSlowly(w.grant()); len(bad) != 1 || bad[0].Why != ErrLate {
		t.Errorf("undeliverable: %+v", bad)
	}

	a, pulled := w.grant(), new(protocol.PullAnswer)
	a.Pop.IsPull, a.Pop.Pull = true, Pull{Next: 1, End: 5}
	frame, ok := w.Append(nil, a)
	if !ok || pulled.Decode(frame[protocol.HeaderBytes:]) != nil || len(pulled.Rows) != 1 || pulled.End != 5 {
		t.Errorf("the pull has got %+v", pulled)
	}

	w.runsAnyway = true
	if m, bad := w.encodeSlowly(w.grant()); len(m.Rows) != 1 {
		t.Errorf("a message that runs anyway is undeliverable: %+v", bad)
	}
}

func TestAMessageWithItsOwnLengthPreventsRuns(t *testing.T) {
	w := newWorld(t)
	w.send("first")
	w.send("second")
	a := w.grant()
	a.Pop.TakesRuns = true
	if m := w.encodeQuickly(a); len(m.Rows) != 1 || len(m.Members) != 1 {
		t.Errorf("equal leases take %d rows and %d members, want one run", len(m.Rows), len(m.Members))
	}
	w.send("third", codec.Property{Name: codec.PropertyInvisible, Value: "90000"})
	a.Rows = slices.Clone(w.rows)
	if m := w.encodeQuickly(a); len(m.Rows) != 3 || !slices.Equal(a.Lengths, []OwnLength{{Row: 2, Ms: 90_000}}) {
		t.Errorf("the answer has %d rows and the lengths %v", len(m.Rows), a.Lengths)
	}
}

func TestABlockTravelsWholeOnlyIfAllItsMembersAreLeased(t *testing.T) {
	w := newWorld(t)
	w.sendBlock("foreign", "second", "third")
	a := w.grant()
	a.Pop.TakesBlocks = true
	if w.encodeQuickly(a); a.NumInWholeBlocks() != 3 {
		t.Errorf("%d of 3 messages travel in a whole block", a.NumInWholeBlocks())
	}
	a.Rows = a.Rows[1:]
	m := w.encodeQuickly(a)
	if a.NumInWholeBlocks() != 0 || bytes.Contains(m.Records, []byte("foreign")) ||
		!bytes.HasSuffix(m.Record(1), []byte("third")) {
		t.Errorf("the records of two members are %q", m.Records)
	}
}

func TestAJobWaitsOnlyForACheckpointThatMayBecomeReadable(t *testing.T) {
	w := newWorld(t)
	w.send("body")
	a := w.grant()
	a.HasCheckpoints, a.Rows[0].Checkpoint = true, 1
	if m, _ := w.encodeSlowly(a); string(m.Rows[0].Checkpoint) != "halfway" {
		t.Errorf("the checkpoint is %q", m.Rows[0].Checkpoint)
	}
	w.checkpointErr = mmaplog.ErrRestorePending
	if _, bad := w.encodeSlowly(a); len(bad) != 1 || !errors.Is(bad[0].Why, stored.ErrLater) {
		t.Errorf("during a repair, undeliverable: %+v", bad)
	}
	w.checkpointErr = mmaplog.ErrNoGoodCopy
	if m, bad := w.encodeSlowly(a); bad != nil || len(m.Rows[0].Checkpoint) != 0 {
		t.Errorf("with a lost checkpoint, undeliverable: %+v", bad)
	}
}
