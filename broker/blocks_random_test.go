package broker

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

// TestBlocksChangeNoOutcome gives the same random work to two brokers, of which only one stores blocks. Their answers
// must be equal, except for ids and sizes. With an even seed, the other broker gets the same blocks and stores their
// members singly. With an odd seed, it gets single messages.
func TestBlocksChangeNoOutcome(t *testing.T) {
	t.Parallel()
	first, seeds := cmp.Or(*seedFlag, testsize.Seed()), testsize.Choose(2, 4, 400)
	var met metTrials
	run := func(i int) {
		runTrial(t, first+uint64(i), func(t *testing.T, seed uint64) {
			with, without := playBlockWork(t, seed, true), playBlockWork(t, seed, false)
			for k, want := range without.transcript {
				if got := with.transcript[k]; got != want {
					before := strings.Join(with.transcript[max(k-*traceFlag, 0):k], "\n")
					t.Fatalf("event %d:\nwith blocks: %.3000s\n    without: %.3000s\nafter:\n%s", k, got, want, before)
				}
			}
			if n := without.met["members stored"] + without.met["members received whole"]; n > 0 {
				t.Errorf("the broker without blocks had %d members", n)
			}
			met.add(with.met)
		})
	}
	if *seedFlag != 0 {
		run(0)
		return
	}
	for i := range seeds {
		run(i)
	}
	defer met.log(t)
	met.need(t, 100, func(i int) { run(seeds + i) },
		"members stored", "members delivered whole", "members received whole", "blocks expanded", "members pulled", "duplicates",
		"dead letters", "rebuilt indexes", "copies", "messages removed by age")
}

// blockWork plays the clients of one broker. Its choices depend only on the seed and on the answers.
type blockWork struct {
	*rig
	rnd        *rand.Rand
	withBlocks bool
	sendsPlain bool // the broker without blocks gets no blocks

	c, old    *conn // old has a version without blocks
	queues    uint16
	hasLevels bool
	consumers []*blockConsumer
	nonce     byte

	sequences [3]uint64 // by producer
	serial    int       // makes bodies unique
	sends     []blockSend
	ids       []codec.MessageID // in the order in which they were first seen
	numbers   map[codec.MessageID]int

	transcript []string
	met        map[string]int
}

// blockConsumer is the only consumer of its group.
type blockConsumer struct {
	group    string
	assigned bool
	filter   []string
	session  uint64
	leases   []*runLease
}

type blockSend struct {
	request protocol.SendRequest
	packing packing
}

// blockSegmentBytes is so large that only retire fills a segment. Both brokers then have the same messages in each
// segment.
const blockSegmentBytes = 2 << 20

func playBlockWork(t *testing.T, seed uint64, withBlocks bool) *blockWork {
	w := &blockWork{
		rnd: rand.New(rand.NewPCG(seed, 6)), withBlocks: withBlocks, sendsPlain: seed%2 == 1,
		numbers: map[codec.MessageID]int{}, met: map[string]int{},
	}
	w.rig = newRig(t, func(o *Options) {
		o.SegmentBytes, o.Retention.Age = blockSegmentBytes, time.Second
		o.Limits.Producers, o.Limits.MaxBodyBytes = one(w.rnd, 0, 0, 0, 1), 100<<10
	})
	w.connect()
	w.setUp()
	common := []func(){w.send, w.send, w.consume, w.consume, w.consume, w.consume, w.ack, w.ack, w.change, w.look, w.passTime}
	rare := []func(){w.resend, w.resend, w.resend, w.cancel, w.cancel, w.retryDead, w.reset, w.crash, w.crash, w.expire, w.retire, w.purge}
	for range 120 {
		if w.rnd.IntN(6) == 0 {
			one(w.rnd, rare...)()
			w.commit()
		}
		one(w.rnd, common...)()
		w.commit()
		w.ask(w.c, protocol.OpListBacklog, &protocol.ListBacklogRequest{Topic: "jobs"}, new(protocol.ListBacklogAnswer))
	}
	w.count()
	w.met["members received whole"] = w.receivedInBlocks
	return w
}

// connect prepares a broker that has just started.
func (w *blockWork) connect() {
	w.e.node.Blocks.Off = !w.withBlocks
	w.e.leader().KeepIndexInMemory() // a pop skips a queue whose index is being loaded
	(&lockstep{rig: w.rig}).loadIndex()
	w.c, w.old = one(w.rnd, w.greeted, w.dialWithFeatures)(), w.dialWithoutBlocks()
}

func (w *blockWork) setUp() {
	w.queues, w.hasLevels = one[uint16](w.rnd, 1, 2, 3), w.rnd.IntN(3) == 0
	if w.hasLevels {
		w.c.ok(protocol.OpPutTopic, 0, withPriorities("jobs", true, w.queues), nil)
	} else {
		w.c.createTopic("jobs", w.queues)
	}
	for i, rules := range []protocol.GroupRules{{}, one(w.rnd, protocol.GroupRules{Ordered: true}, protocol.GroupRules{Fair: true}), {Assigned: true}} {
		if rules.Assigned && w.hasLevels {
			continue
		}
		x := &blockConsumer{group: fmt.Sprint("g", i), assigned: rules.Assigned, filter: one(w.rnd, nil, nil, nil, []string{"a"})}
		rules.InvisibleMs, rules.MaxFailures, rules.BackOff = 3000, 2, protocol.BackOffNone
		w.c.createGroup(x.group, rules)
		w.consumers = append(w.consumers, x)
		w.register(x)
	}
}

// count notes the counters of a broker whose life ends.
func (w *blockWork) count() {
	s := &w.e.node.Stats
	w.note("counters", s.DuplicateSends.Load(), s.Popped.Load(), s.Acked.Load(), s.StaleAcks.Load(), s.Unreadable.Load(), s.IndexHoles.Load())
	w.met["members stored"] += int(s.StoredInBlocks.Load())
	w.met["members delivered whole"] += int(s.DeliveredInBlocks.Load())
	w.met["blocks expanded"] += int(w.e.node.Messages.ExpandedBlocks())
	w.met["duplicates"] += int(s.DuplicateSends.Load())
	w.met["copies"] += int(w.copied())
}

// The transcript

func (w *blockWork) note(what string, values ...any) {
	line := []byte(what)
	for _, v := range values {
		line = w.appendValue(append(line, ' '), reflect.ValueOf(v))
	}
	w.transcript = append(w.transcript, string(line))
}

// ignoredFields are the fields of answers that depend on ids, positions, sizes or the packing. Records are noted
// separately.
var ignoredFields = []string{"Receipt", "Records", "Record", "RecordOffset", "RecordLength", "Bytes", "KeptLog", "Handle", "Position", "KeyQueues"}

// appendValue prints v with numbers instead of ids, and without the fields that may differ.
func (w *blockWork) appendValue(dst []byte, v reflect.Value) []byte {
	switch v = reflect.Indirect(v); {
	case v.Kind() == reflect.Array && v.CanConvert(reflect.TypeFor[codec.MessageID]()):
		return fmt.Append(dst, "#", w.numberOf(v.Convert(reflect.TypeFor[codec.MessageID]()).Interface().(codec.MessageID)))
	case v.Type() == reflect.TypeFor[protocol.RecordRange]():
		return append(dst, "record"...)
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Uint8:
		return fmt.Appendf(dst, "%q", v.Bytes())
	case v.Kind() == reflect.Slice:
		for _, element := range v.Seq2() {
			dst = append(w.appendValue(dst, element), ',')
		}
		return dst
	case v.Kind() == reflect.Struct:
		dst = append(dst, '{')
		for field, value := range v.Fields() {
			if !value.IsZero() && !slices.Contains(ignoredFields, field.Name) {
				dst = w.appendValue(append(dst, " "+field.Name+":"...), value)
			}
		}
		return append(dst, '}')
	}
	return fmt.Append(dst, v)
}

func (w *blockWork) numberOf(id codec.MessageID) int {
	if _, ok := w.numbers[id]; !ok {
		w.numbers[id], w.ids = len(w.ids), append(w.ids, id)
	}
	return w.numbers[id]
}

// noteRecord notes a delivered record, and returns its id.
func (w *blockWork) noteRecord(record []byte) codec.MessageID {
	h, assigned, payload, err := codec.ReadRecord(record)
	if err != nil {
		w.t.Fatal(err)
	}
	var v codec.View
	if err := v.Parse(payload); err != nil {
		w.t.Fatal(err)
	}
	if h.Type == codec.TypeCopy { // the copy of a member has lost them, and only a send needs them
		v.ProducerID, v.Sequence = 0, 0
	}
	place := codec.ParseMessagePlace(assigned)
	w.note("record", h.Type, h.Born(), place, v.Message())
	return place.ID
}

// ask sends a request and notes its answer. It reports whether the status is OK.
func (w *blockWork) ask(c *conn, code protocol.Opcode, request protocol.Body, into decoder) bool {
	a := c.call(code, 0, request)
	if a.Status != protocol.OK && a.Status != protocol.Empty {
		w.note(code.String(), a.Status)
		return false
	}
	if err := into.Decode(a.body); err != nil {
		w.t.Fatal(err)
	}
	w.note(code.String(), a.Status, into)
	return a.Status == protocol.OK
}

// Producers

// send sends one or two batches of a producer. The second one may overtake the first.
func (w *blockWork) send() {
	producer := w.rnd.Uint64N(3)
	if w.rnd.IntN(8) == 0 { // the batch begins with duplicates
		w.sequences[producer] -= min(w.sequences[producer], 5)
	}
	batches := []blockSend{w.newBatch(producer)}
	if w.rnd.IntN(6) == 0 {
		batches = slices.Insert(batches, 0, w.newBatch(producer))
	}
	for _, s := range batches {
		w.sends = append(w.sends, s)
		w.sendBatch(s)
	}
}

// resend repeats a batch or a part of it, perhaps in other blocks.
func (w *blockWork) resend() {
	if len(w.sends) == 0 {
		return
	}
	s := one(w.rnd, w.sends[max(len(w.sends)-4, 0):]...)
	if w.rnd.IntN(2) == 0 {
		s.request.Messages, s.packing.members = s.request.Messages[w.rnd.IntN(len(s.request.Messages)):], one(w.rnd, 0, 7)
	}
	w.sendBatch(s)
}

func (w *blockWork) sendBatch(s blockSend) {
	request := &s.request
	if w.withBlocks || !w.sendsPlain {
		request = s.packing.pack(request)
	}
	w.ask(w.c, protocol.OpSend, request, new(protocol.SendAnswer))
}

func (w *blockWork) newBatch(producer uint64) blockSend {
	tags, keys := one(w.rnd, []string{""}, []string{"a"}, []string{"a", "a", "b"}), one(w.rnd, 0, 0, 3, 30)
	batch := make([]codec.Message, 1+w.rnd.IntN(one(w.rnd, 4, 30, 30, 140)))
	for i := range batch {
		w.serial++
		m := &batch[i]
		m.Tag, m.Body = one(w.rnd, tags...), fmt.Append(nil, w.serial, strings.Repeat(".", w.rnd.IntN(60)))
		if keys > 0 {
			*one(w.rnd, &m.OrderKey, &m.OrderKey, &m.Key) = fmt.Sprint(w.rnd.IntN(keys))
		}
	}
	for range one(w.rnd, 0, 0, 1, 2, len(batch)/4) {
		w.makeOdd(&batch[w.rnd.IntN(len(batch))])
	}
	s := blockSend{
		request: protocol.SendRequest{Topic: "jobs", Queue: one(w.rnd, protocol.AnyQueue, protocol.AnyQueue, protocol.AnyQueueInKeyOrder, 0)},
		packing: packing{
			members: one(w.rnd, 0, 0, 1, 5, 16), queues: one(w.rnd, 0, int(w.queues), int(w.queues), 5),
			uncompressed: w.rnd.IntN(4) == 0, undecodable: w.rnd.IntN(20) == 0 && !w.sendsPlain,
		},
	}
	s.request.Messages = s.packing.number(w.t, batch, producer, w.sequences[producer]+1)
	w.sequences[producer] += uint64(len(batch))
	return s
}

func (w *blockWork) makeOdd(m *codec.Message) {
	switch w.rnd.IntN(9) {
	case 0:
		m.UniqueKey = fmt.Sprint("unique", w.rnd.IntN(10))
	case 1:
		m.Delayed, m.DeliverAt = true, 500
	case 2:
		m.Properties = asking("", one(w.rnd, 1000, 9000)).Properties
	case 3, 4:
		m.Properties = prioritized(one(w.rnd, "high", "low", "unknown"), "").Properties
	case 5:
		*m = withDeadline(*m, one(w.rnd, 300*time.Millisecond, 5*time.Second))
	case 6:
		m.Body = one(w.rnd, nil, make([]byte, codec.MaxMemberBodyBytes), make([]byte, codec.MaxMemberBodyBytes+1))
	case 7:
		m.Key, m.OrderKey = "", ""
	case 8:
		m.Properties = []codec.Property{{Name: "tenant", Value: fmt.Sprint(w.serial)}}
	}
}

// Consumers

func (w *blockWork) register(x *blockConsumer) {
	w.nonce++
	request := &protocol.RegisterRequest{Group: x.group, ConsumerID: "worker", Nonce: [16]byte{w.nonce}}
	var a protocol.RegisterAnswer
	w.ask(w.c, protocol.OpRegister, request, &a)
	x.session = a.Session
}

// anyConsumer returns a consumer whose session is live.
func (w *blockWork) anyConsumer() *blockConsumer {
	x := one(w.rnd, w.consumers...)
	if !w.lives(x.session) {
		w.register(x)
	}
	return x
}

func (w *blockWork) consume() {
	x, c := w.anyConsumer(), one(w.rnd, w.c, w.c, w.c, w.old)
	most, mostBytes := one[uint16](w.rnd, 1, 2, 17, 64, 256, 256), one[uint32](w.rnd, 0, 0, 0, 100, 3000)
	if w.met["copies"] > 0 || w.copied() > 0 { // the copy of a member is smaller than that of a single message
		mostBytes = min(mostBytes, 100)
	}
	if x.assigned {
		w.pull(x, c, most, mostBytes)
	} else {
		w.pop(x, c, most, mostBytes)
	}
}

// pop returns the new leases.
func (w *blockWork) pop(x *blockConsumer, c *conn, most uint16, mostBytes uint32) []*runLease {
	var a protocol.PopAnswer
	w.ask(c, protocol.OpPop, &protocol.PopRequest{
		Session: x.session, Topic: "jobs", FilterTags: x.filter, Max: most, MaxBytes: mostBytes, InvisibleMs: one[uint32](w.rnd, 0, 2000, 20_000),
	}, &a)
	for i, row := range a.Rows {
		x.leases = append(x.leases, &runLease{id: w.noteRecord(a.Record(i)), receipt: row.Receipt})
	}
	return x.leases[len(x.leases)-len(a.Rows):]
}

// pull reads from each queue once, commits what it has read, and returns the number of messages.
func (w *blockWork) pull(x *blockConsumer, c *conn, most uint16, mostBytes uint32) (messages int) {
	var share protocol.JoinTopicAnswer
	w.ask(c, protocol.OpJoinTopic, &protocol.JoinTopicRequest{Session: x.session, Topic: "jobs", FilterTags: x.filter}, &share)
	before := w.receivedInBlocks
	for _, q := range share.Own {
		var a protocol.PullAnswer
		request := pullOf(x.session, q)
		request.Max, request.MaxBytes = most, mostBytes
		w.ask(c, protocol.OpPull, request, &a)
		for i := range a.Rows {
			w.noteRecord(a.Record(i))
		}
		w.note("commit", c.commitTo(x.session, protocol.QueueOffset{Queue: q.Queue, Claim: q.Claim, Offset: a.Next}))
		messages += len(a.Rows)
	}
	w.met["members pulled"] += w.receivedInBlocks - before
	return messages
}

// someLeases returns up to most recent leases, which may have ended.
func (w *blockWork) someLeases(x *blockConsumer, most int) []*runLease {
	if len(x.leases) == 0 {
		return nil
	}
	from := len(x.leases) - 1 - w.rnd.IntN(min(len(x.leases), 100))
	return x.leases[from:min(from+1+w.rnd.IntN(most), len(x.leases))]
}

func (w *blockWork) ack() {
	x := w.anyConsumer()
	w.ackLeases(x, w.someLeases(x, 200))
}

func (w *blockWork) ackLeases(x *blockConsumer, leases []*runLease) {
	request := &protocol.AckRequest{Session: x.session}
	for _, l := range leases {
		request.Entries = append(request.Entries, protocol.AckEntry{Receipt: l.receipt})
	}
	w.ask(w.c, protocol.OpAck, request, new(protocol.AckAnswer))
}

func (w *blockWork) change() {
	x := w.anyConsumer()
	request := &protocol.ChangeInvisibleRequest{Session: x.session}
	for _, l := range w.someLeases(x, 20) {
		entry := one(w.rnd,
			protocol.ChangeEntry{InvisibleMs: 2000}, protocol.ChangeEntry{InvisibleMs: 2000, Checkpoint: []byte("page 7")},
			protocol.ChangeEntry{Cause: protocol.CauseFailed}, protocol.ChangeEntry{Cause: protocol.CauseUnseen},
			protocol.ChangeEntry{Cause: protocol.CauseReject}, protocol.ChangeEntry{Cause: protocol.CausePostponed, InvisibleMs: 700})
		l.ordinal++
		entry.Receipt, entry.Ordinal = l.receipt, l.ordinal
		request.Entries = append(request.Entries, entry)
	}
	w.ask(w.c, protocol.OpChangeInvisible, request, new(protocol.ChangeInvisibleAnswer))
}

func (w *blockWork) passTime() {
	for range w.rnd.IntN(8) {
		w.advance(250 * time.Millisecond)
		w.commit()
	}
}

// Operators

// anyID returns the id of a message, usually of a recent one.
func (w *blockWork) anyID() codec.MessageID {
	if len(w.ids) == 0 {
		return codec.MessageID{1}
	}
	return w.ids[len(w.ids)-1-w.rnd.IntN(min(len(w.ids), one(w.rnd, 50, len(w.ids))))]
}

func (w *blockWork) look() {
	for range 4 {
		w.ask(w.c, protocol.OpFindMessage, &protocol.FindMessageRequest{MessageID: w.anyID()}, new(protocol.FindMessageAnswer))
	}
	var peeked protocol.PeekAnswer
	w.ask(w.c, protocol.OpPeek, &protocol.PeekRequest{
		Topic: "jobs", Queue: uint16(w.rnd.IntN(int(w.queues))), Offset: w.rnd.Uint64N(uint64(w.serial)/uint64(w.queues) + 1), Max: 20,
	}, &peeked)
	for i := range peeked.Rows {
		w.noteRecord(peeked.Record(i))
	}
	group := w.anyConsumer().group
	w.ask(w.c, protocol.OpListLeases, &protocol.ListLeasesRequest{Group: group, Max: 20}, new(protocol.ListLeasesAnswer))
	w.ask(w.c, protocol.OpListOpen, &protocol.ListOpenRequest{Page: protocol.ListDeadRequest{Group: group, Max: 20}}, new(protocol.ListOpenAnswer))
	w.listDead(group)
}

func (w *blockWork) listDead(group string) []protocol.DeadLetter {
	var a protocol.ListDeadAnswer
	w.ask(w.c, protocol.OpListDead, &protocol.ListDeadRequest{Group: group, Max: 20, Bodies: true}, &a)
	for _, row := range a.Rows {
		w.noteRecord(row.Record)
	}
	w.met["dead letters"] += len(a.Rows)
	return a.Rows
}

func (w *blockWork) retryDead() {
	request := &protocol.DeadRequest{Group: w.anyConsumer().group, Topic: "jobs"}
	for _, row := range w.listDead(request.Group) {
		request.Entries = append(request.Entries, protocol.DeadRef{Queue: row.Queue, Offset: row.Offset, Token: row.Token})
	}
	w.ask(w.c, one(w.rnd, protocol.OpRetryDead, protocol.OpRetryDead, protocol.OpDropDead), request, new(protocol.DeadAnswer))
}

func (w *blockWork) cancel() {
	for range 3 {
		w.ask(w.c, protocol.OpCancel, &protocol.CancelRequest{MessageID: w.anyID()}, new(protocol.CancelAnswer))
	}
}

func (w *blockWork) reset() {
	request := one(w.rnd,
		protocol.ResetGroupRequest{To: protocol.ResetToEarliest}, protocol.ResetGroupRequest{To: protocol.ResetToLatest},
		protocol.ResetGroupRequest{To: protocol.ResetToTime, At: wallMs(w.clock.wall) - w.rnd.Uint64N(3000)},
		protocol.ResetGroupRequest{To: protocol.ResetToOffset, Queues: []uint16{0}, At: w.rnd.Uint64N(100)})
	request.Group, request.Topic = w.anyConsumer().group, "jobs"
	w.ask(w.c, protocol.OpResetGroup, &request, new(protocol.ResetGroupAnswer))
}

func (w *blockWork) purge() {
	w.note("purge", w.c.call(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}).Status)
}

// expire removes the messages that are older than an age.
func (w *blockWork) expire() {
	before := w.c.removals()
	w.c.limit("jobs", one[uint64](w.rnd, 1000, 2000, 5000), 0)
	w.commit()
	w.clean()
	w.note("removals", w.c.removals())
	if !reflect.DeepEqual(w.c.removals(), before) {
		w.met["messages removed by age"]++
	}
	w.c.limit("jobs", 0, 0)
}

// retire lets all groups catch up, and has retention delete the segment of all messages so far. It copies the dead
// letters.
func (w *blockWork) retire() {
	for range 16 { // delayed messages become ready
		w.advance(250 * time.Millisecond)
		w.commit()
	}
	for _, x := range w.consumers {
		w.register(x) // that releases the leases
		for x.assigned && w.pull(x, w.c, 256, 0) > 0 {
		}
		for !x.assigned {
			leases := w.pop(x, w.c, 256, 0)
			if len(leases) == 0 {
				break
			}
			w.ackLeases(x, leases)
		}
	}
	log, filler := w.e.Log(), strings.Repeat("x", 100<<10)
	for end := log.SegmentEnd(log.Appended()); log.Appended() < end; {
		w.c.sendBodies("filler", filler)
	}
	w.c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "filler"}, nil)
	w.reviews(3)
	w.note("retire", log.First()/blockSegmentBytes)
}

// crash kills the broker after a pop, whose grant it may lose. The next broker starts from the log or from a snapshot,
// and may have to rebuild the index.
func (w *blockWork) crash() {
	if w.rnd.IntN(2) == 0 {
		w.take()
	}
	x := w.anyConsumer()
	w.commit()
	beforeGrant := w.e.Log().Appended()
	w.pop(x, w.c, 20, 0)
	w.commit()
	w.count()
	if err := w.e.Check(); err != nil {
		w.t.Fatal(err)
	}
	w.e.Abort()
	if w.rnd.IntN(2) == 0 {
		w.cut(beforeGrant)
	}
	if w.rnd.IntN(2) == 0 {
		if err := os.RemoveAll(filepath.Join(w.o.Dir, "queues")); err != nil {
			w.t.Fatal(err)
		}
	}
	w.open()
	if w.e.node.Reindexed {
		w.met["rebuilt indexes"]++
	}
	w.connect()
	w.ackLeases(x, x.leases[max(len(x.leases)-10, 0):])
}
