package broker

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader/pick"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// TestRunsChangeNoOutcome gives the same random work to two brokers. One stores, chooses, delivers and acks runs, and the
// other decides each message singly. Their answers, counters, states and logs must be equal.
func TestRunsChangeNoOutcome(t *testing.T) {
	t.Parallel()
	first := cmp.Or(*seedFlag, testsize.Seed())
	var stored, chosen, members, omitted int
	for i := range uint64(testsize.Choose(4, 16, 400)) {
		t.Run(fmt.Sprint("seed ", first+i), func(t *testing.T) {
			with, without := playRunWork(t, first+i, true), playRunWork(t, first+i, false)
			for k, want := range without.transcript {
				if got := with.transcript[k]; got != want {
					t.Fatalf("event %d:\nwith runs: %.2000s\n  without: %.2000s", k, got, want)
				}
			}
			if without.runMembers+without.omittedResults > 0 {
				t.Error("a client that has not asked for runs got some")
			}
			stored, chosen = stored+with.stored, chosen+with.chosen
			members, omitted = members+with.runMembers, omitted+with.omittedResults
		})
	}
	if min(stored, chosen, members, omitted) == 0 {
		t.Errorf("runs were not tested: %d stored, %d chosen, %d members, %d omitted results", stored, chosen, members, omitted)
	}
}

type runWork struct {
	*rig
	withRuns   bool
	rnd        *rand.Rand
	c          *conn
	session    uint64
	nonce      byte
	filter     []string
	sequences  [3]uint64 // by producer
	leases     []*runLease
	transcript []string

	stored, chosen int // in runs: the most of any life of the broker
}

// runLease is a lease that the consumer has received, and that may have ended.
type runLease struct {
	id      codec.MessageID
	receipt []byte
	ordinal uint32
}

func playRunWork(t *testing.T, seed uint64, withRuns bool) *runWork {
	w := &runWork{withRuns: withRuns, rnd: rand.New(rand.NewPCG(seed, 5))}
	w.rig = newRig(t, func(o *Options) {
		o.SegmentBytes = 256 << 10
		o.Limits.LeasesPerSession, o.Limits.Producers = one(w.rnd, 0, 0, 300), one(w.rnd, 0, 0, 1)
		o.Limits.Unsettled, o.Limits.UnsettledQueue = one(w.rnd, 0, 0, 301), one(w.rnd, 0, 0, 90)
	})
	w.connect()
	if w.rnd.IntN(4) == 0 {
		w.c.ok(protocol.OpPutTopic, 0, withPriorities("jobs", true, 2), nil)
	} else {
		w.c.createTopic("jobs", one[uint16](w.rnd, 1, 3))
	}
	w.filter = one(w.rnd, nil, nil, nil, []string{"a"})
	w.c.createGroup("g", protocol.GroupRules{
		InvisibleMs: 3000, MaxFailures: 2, BackOff: protocol.BackOffNone,
		MaxInFlight: one[uint32](w.rnd, 0, 0, 70), Ordered: w.rnd.IntN(6) == 0,
	})
	w.reclaim()
	common := []func(){w.send, w.send, w.pop, w.pop, w.ack, w.ack, w.change, w.finishOrCancel, w.passTime}
	for range 150 {
		if w.rnd.IntN(25) == 0 {
			one(w.rnd, w.reclaim, w.crash)()
		}
		one(w.rnd, common...)()
		w.commit()
		w.noteState()
	}
	err := w.e.Log().Scan(t.Context(), w.e.Log().First(), w.e.Log().Appended(), func(r mmaplog.Record) error {
		w.noteRecord(r.Header, r.Assigned, r.Payload)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return w
}

// connect prepares a broker that has just started.
func (w *runWork) connect() {
	salt := reflect.ValueOf(w.e.node.Journal).Elem().FieldByName("idSalt")
	*(*uint64)(salt.Addr().UnsafePointer()) = 0x123456789abcdef // both brokers must assign the same ids
	w.e.node.Runs.Off = !w.withRuns
	w.e.leader().KeepIndexInMemory()
	w.e.leader().LimitGrantRecords(one(w.rnd, pick.RecordSize{}, pick.RecordSize{Runs: 3, Skipped: 20, Keys: 50}))
	(&lockstep{rig: w.rig}).loadIndex()
	if w.withRuns {
		w.c = w.greeted()
	} else {
		w.c = w.dialWithFeatures()
	}
}

func (w *runWork) note(what string, values ...any) {
	w.transcript = append(w.transcript, fmt.Sprintf("%s %+v", what, values))
}

func (w *runWork) noteRecord(h codec.Header, assigned, payload []byte) {
	h.Synced, h.CRC = 0, 0 // they depend on the moment of a flush
	w.note("record", h, string(assigned), string(payload))
}

func (w *runWork) noteState() {
	w.note("measures", w.c.call(protocol.OpMeasureGroup, 0, &protocol.NameRequest{Name: "g"}).body)
	nd := w.e.enter()
	defer nd.Unlock()
	w.stored, w.chosen = max(w.stored, nd.Runs.Stored), max(w.chosen, nd.Runs.Chosen)
	s := &nd.Stats
	w.note("state", nd.Log.Appended(), nd.State.Hash(), s.Sent.Load(), s.DuplicateSends.Load(), s.Popped.Load(),
		s.Acked.Load(), s.AckedLate.Load(), s.LateAcks.Load(), s.StaleAcks.Load(), s.Duplicates.Load())
}

func (w *runWork) send() {
	producer, tag, keys := w.rnd.Uint64N(3), one(w.rnd, "", "a", "a"), one(w.rnd, 0, 0, 30)
	if w.rnd.IntN(8) == 0 { // the batch begins with duplicates
		w.sequences[producer] -= min(w.sequences[producer], 5)
	}
	batch := make([]codec.Message, 1+w.rnd.IntN(one(w.rnd, 4, 120)))
	for i := range batch {
		w.sequences[producer]++
		batch[i] = codec.Message{ProducerID: producer, Sequence: w.sequences[producer], Tag: tag, Body: make([]byte, w.rnd.IntN(50))}
		if keys > 0 {
			batch[i].OrderKey = fmt.Sprint(w.rnd.IntN(keys))
		}
	}
	switch odd := &batch[w.rnd.IntN(len(batch))]; w.rnd.IntN(20) {
	case 0:
		odd.UniqueKey = "unique"
	case 1:
		odd.Delayed, odd.DeliverAt = true, 500
	case 2:
		odd.Properties = asking("", 1000).Properties
	case 3:
		odd.Properties = prioritized("high", "").Properties
	case 4:
		odd.Sequence = batch[0].Sequence
	case 5:
		odd.ProducerID = 1
	case 6:
		odd.Tag = "b"
	}
	request := protocol.SendRequest{Topic: "jobs", Queue: one[int32](w.rnd, protocol.AnyQueue, protocol.AnyQueue, protocol.AnyQueue, 0, 2)}
	for _, m := range batch {
		payload, err := m.Append(nil)
		if err != nil {
			w.t.Fatal(err)
		}
		request.Messages = append(request.Messages, payload)
	}
	w.note("send", w.c.call(protocol.OpSend, 0, &request).body)
}

func (w *runWork) pop() {
	a := w.c.call(protocol.OpPop, 0, &protocol.PopRequest{
		Session: w.session, Topic: "jobs", FilterTags: w.filter, Max: one[uint16](w.rnd, 2, 17, 64, 256),
		MaxBytes: one[uint32](w.rnd, 0, 0, 0, 100, 3000), InvisibleMs: one[uint32](w.rnd, 0, 2000, 20_000),
	})
	w.note("pop", a.Status)
	if a.Status != protocol.OK {
		return
	}
	p := w.c.popped(a)
	for i, row := range p.Rows {
		h, assigned, payload, err := codec.ReadRecord(p.Record(i))
		if err != nil {
			w.t.Fatal(err)
		}
		w.noteRecord(h, assigned, payload)
		w.leases = append(w.leases, &runLease{id: codec.ParseMessagePlace(assigned).ID, receipt: row.Receipt})
		row.Receipt = nil
		w.note("lease", p.Leased, p.Waiting, row)
	}
}

// some returns up to most recent leases: mostly in order, and sometimes shuffled or with repetitions.
func (w *runWork) some(most int) []*runLease {
	if len(w.leases) == 0 {
		return nil
	}
	from := len(w.leases) - 1 - w.rnd.IntN(min(len(w.leases), 150))
	list := slices.Clone(w.leases[from:min(from+1+w.rnd.IntN(most), len(w.leases))])
	switch w.rnd.IntN(6) {
	case 0:
		w.rnd.Shuffle(len(list), reflect.Swapper(list))
	case 1:
		list = slices.Insert(list, w.rnd.IntN(len(list)), one(w.rnd, list...))
	}
	return list
}

func (w *runWork) ack() {
	request := protocol.AckRequest{Session: w.session}
	for _, l := range w.some(200) {
		entry := protocol.AckEntry{Receipt: slices.Clone(l.receipt), Duplicate: w.rnd.IntN(20) == 0}
		if w.rnd.IntN(100) == 0 {
			entry.Receipt[w.rnd.IntN(protocol.ReceiptBytes)] ^= 4
		}
		request.Entries = append(request.Entries, entry)
	}
	w.note("ack", w.c.call(protocol.OpAck, 0, &request).body)
}

func (w *runWork) change() {
	request := protocol.ChangeInvisibleRequest{Session: w.session}
	for _, l := range w.some(10) {
		entry := one(w.rnd,
			protocol.ChangeEntry{InvisibleMs: 2000}, protocol.ChangeEntry{InvisibleMs: 300}, protocol.ChangeEntry{},
			protocol.ChangeEntry{Cause: protocol.CauseFailed}, protocol.ChangeEntry{Cause: protocol.CauseUnseen},
			protocol.ChangeEntry{Cause: protocol.CauseReject}, protocol.ChangeEntry{Cause: protocol.CausePostponed, InvisibleMs: 700})
		if w.rnd.IntN(20) == 0 {
			entry.Checkpoint = []byte("page 7")
		}
		l.ordinal++
		entry.Receipt, entry.Ordinal = l.receipt, l.ordinal
		request.Entries = append(request.Entries, entry)
	}
	w.note("change", w.c.call(protocol.OpChangeInvisible, 0, &request).body)
}

func (w *runWork) finishOrCancel() {
	for _, l := range w.some(3) {
		if w.rnd.IntN(2) == 0 {
			w.note("finish", w.c.finishWith(w.session, l.receipt, l.id.String()))
		} else {
			w.note("cancel", w.c.call(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: l.id}).body)
		}
	}
}

func (w *runWork) passTime() {
	w.c.beat(w.session, 0)
	for range w.rnd.IntN(8) {
		w.advance(250 * time.Millisecond)
		w.commit()
	}
}

// reclaim replaces the session, and takes some of its leases over.
func (w *runWork) reclaim() {
	w.nonce++
	request, list := registration("worker", w.nonce), w.some(30)
	for _, l := range list {
		request.Receipts = append(request.Receipts, l.receipt)
	}
	a := w.c.registered(request)
	w.session = a.Session
	for i, x := range a.Reclaimed {
		if x.Status == protocol.OK {
			w.leases = append(w.leases, &runLease{id: list[i].id, receipt: x.Receipt})
		}
		x.Receipt = nil
		w.note("reclaim", x)
	}
}

// crash kills the broker after a pop. Half of the crashes lose that pop's grant.
func (w *runWork) crash() {
	beforeGrant := w.e.Log().Appended()
	w.pop()
	w.commit()
	w.e.Abort()
	if w.rnd.IntN(2) == 0 {
		w.cut(beforeGrant)
	}
	w.open()
	w.connect()
}
