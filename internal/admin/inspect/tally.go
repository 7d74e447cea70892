package inspect

import (
	"bytes"
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/mmaplog"
)

// tally tracks a small part of the state while Verify reads the log: the topics, the first and next offset of each
// queue, delayed messages and the numbers of grants. When the scan reaches the position of a valid snapshot, tally
// compares the two.
//
// If the beginning of the log was deleted, the earlier state is unknown until the first snapshot supplies it. Until
// then, tally learns of a queue from the first record that names it.
type tally struct {
	report  *Report
	read    func(position uint64) (mmaplog.Record, error) // reads a record, or a member of a block, from the log
	first   uint64                                        // first position of the log
	placeOf func(position uint64) (file string, offset int64)
	stored  uint64 // position of the newest snapshot; the index entries of earlier records must be stored

	complete bool // the log was read from its beginning, or a snapshot has supplied the earlier state
	topics   map[uint32]*topicTally
	deleted  map[uint32]struct{} // ids of the topics that the log has deleted
	logStart uint64
	newestID codec.MessageID // of the last new message

	epoch            uint32
	grantNumber      uint32 // number of the newest grant in the epoch
	grantNumberKnown bool

	state stateDecoder
	view  codec.View
	block expansion

	segmentBytes uint64
	delayed      *delay.Table
	current      codec.Header // header of the record being applied to delayed, for its findings
}

type topicTally struct {
	name           string // empty if unknown
	allQueuesKnown bool   // queues is known to list all queues of the topic
	queues         []*queueTally
}

// queueTally is the state of one queue. begin and next are 0 while they are unknown.
type queueTally struct {
	begin, next           uint64
	beginKnown, nextKnown bool
	copied                map[uint64]bool // offsets of messages with a copy, whose originals may be deleted
	places                places
	firedFrom, firedTo    uint64 // range of the offsets that FIRE records after the newest snapshot have assigned
}

func newTally(report *Report, first, segmentBytes uint64) *tally {
	t := &tally{
		report: report, first: first, complete: first <= firstPosition, topics: map[uint32]*topicTally{}, deleted: map[uint32]struct{}{},
		segmentBytes: segmentBytes,
	}
	t.delayed = t.newDelayed()
	return t
}

func (t *tally) find(h *codec.Header, format string, args ...any) {
	file, offset := t.placeOf(h.Position)
	t.report.find(Finding{What: fmt.Sprintf(format, args...), File: file, Offset: offset, Position: h.Position})
}

// record checks and applies the next record of the log.
func (t *tally) record(r *mmaplog.Record) {
	h := &r.Header
	t.report.RecordsByType[TypeName(h.Type)]++
	switch h.Type {
	case codec.TypeMessage:
		t.checkMessage(r)
		return
	case codec.TypeCopy:
		t.checkCopy(h, codec.ParseMessagePlace(r.Assigned), h.BornMs, func() []byte { return r.Payload })
		return
	case codec.TypeBlock, codec.TypeBlockCopy:
		t.checkBlock(r)
		return
	case codec.TypeDelayed:
		t.checkDelayed(r)
		return
	case codec.TypeEpoch:
		if h.Epoch <= t.epoch {
			t.find(h, "an EPOCH record begins epoch %d, which is not greater than the previous epoch %d", h.Epoch, t.epoch)
		}
		t.epoch, t.grantNumber, t.grantNumberKnown = h.Epoch, 0, true
		if t.complete {
			t.delayed.StartEpoch(h.Epoch)
		}
		return
	case codec.TypeSegmentEnd, codec.TypeCleanStop, codec.TypeClock, codec.TypeEntry, codec.TypeMembers:
		return
	}
	rec, err := t.state.decode(h.Type, r.Payload)
	if err != nil {
		t.find(h, "a %s record has a correct checksum but cannot be decoded: %v", TypeName(h.Type), err)
		return
	}
	switch rec := rec.(type) {
	case *codec.Topic:
		t.checkTopic(h, rec)
	case *codec.TopicRules:
		t.checkTopicRules(h, rec)
	case *codec.Retain:
		t.checkRetain(h, rec)
	case *codec.Grant:
		t.checkGrant(h, rec)
	case *codec.Fire:
		t.checkFire(h, rec)
	case *codec.Recall:
		t.checkRecall(h, rec)
	case nil:
		if typeNames[h.Type] == "" {
			t.find(h, "a record has the unknown type %d", h.Type)
		}
	}
}

// queue returns the queue that a record names, or nil if it does not exist. While the earlier state is unknown, queue
// creates it on first use.
func (t *tally) queue(topic uint32, queue uint16) *queueTally {
	x := t.topics[topic]
	if x == nil {
		if _, gone := t.deleted[topic]; gone || t.complete {
			return nil
		}
		x = &topicTally{}
		t.topics[topic] = x
	}
	for int(queue) >= len(x.queues) {
		if x.allQueuesKnown {
			return nil
		}
		x.queues = append(x.queues, &queueTally{})
	}
	return x.queues[queue]
}

// nameOf returns the name of a queue for use in findings.
func (t *tally) nameOf(topic uint32, queue uint16) string {
	return fmt.Sprintf("topic %s queue %d", t.topicName(topic), queue)
}

func (t *tally) topicName(topic uint32) string {
	if x := t.topics[topic]; x != nil && x.name != "" {
		return x.name
	}
	return fmt.Sprintf("#%d", topic)
}

// namesRecord reports whether a broker can have given id to the record with the header h.
func namesRecord(id codec.MessageID, h *codec.Header) bool {
	return namesPosition(id, h.Epoch, h.Position, h.Position)
}

// namesPosition reports whether a broker can have given id to the message at a position. last is the position of the
// last message in the same record, which decides how many digits of the id are random.
func namesPosition(id codec.MessageID, epoch uint32, position, last uint64) bool {
	_, serial := id.Parts()
	_, lastSerial := codec.NewSaltedMessageID(epoch, last, serial).Parts()
	return id == codec.NewMessageID(epoch, position) || id == codec.NewMessageID(epoch, lastSerial-(last-position))
}

func (t *tally) checkMessage(r *mmaplog.Record) {
	h, p := &r.Header, codec.ParseMessagePlace(r.Assigned)
	if err := t.view.Parse(r.Payload); err != nil {
		t.find(h, "a MESSAGE record has a correct checksum but cannot be decoded: %v", err)
		t.view = codec.View{}
	} else if codec.TagHash(t.view.Tag) != p.TagHash {
		t.find(h, "a MESSAGE record has the tag %q and the hash %016x, which belongs to another tag", t.view.Tag, p.TagHash)
	}
	t.addMessage(h, &p, consumequeue.Entry{Position: h.Position, Size: h.Length, TagHash: p.TagHash, OrderHash: codec.TagHash(t.view.OrderKey)}, h.Position)
}

// addMessage checks the id and the offset of a new message in the record with the header h, and notes the index entry
// that it must have. last is as for namesPosition.
func (t *tally) addMessage(h *codec.Header, p *codec.MessagePlace, entry consumequeue.Entry, last uint64) {
	kind := TypeName(h.Type)
	t.newestID = p.ID
	if !namesPosition(p.ID, h.Epoch, entry.Position, last) {
		t.find(h, "a %s record carries the id %s, which belongs to another record: two records for one message", kind, p.ID)
	}
	q := t.queue(p.Topic, p.Queue)
	if q == nil {
		t.find(h, "a %s record names %s, which does not exist", kind, t.nameOf(p.Topic, p.Queue))
		return
	}
	switch {
	case q.nextKnown && p.Offset < q.next:
		what := "two records for one offset"
		if position, _, ok := q.places.at(p.Offset); ok {
			what = fmt.Sprintf("the record at position %d has the same offset: two records for one offset", position)
		}
		t.find(h, "a %s record has offset %d of %s, whose next offset is %d; %s", kind, p.Offset, t.nameOf(p.Topic, p.Queue), q.next, what)
		return
	case q.nextKnown && p.Offset > q.next:
		t.find(h, "a %s record has offset %d of %s, whose next offset is %d: %d messages are missing", kind, p.Offset, t.nameOf(p.Topic, p.Queue), q.next, p.Offset-q.next)
	}
	q.next, q.nextKnown = p.Offset+1, true
	encoded := encodeEntry(entry)
	q.places.add(p.Offset, entry.Position, entrySum(encoded[:]))
}

// checkCopy checks a copy in the record with the header h, and compares it with the original if that is still in the
// log.
func (t *tally) checkCopy(h *codec.Header, p codec.MessagePlace, bornMs int64, payload func() []byte) {
	kind := TypeName(h.Type)
	q := t.queue(p.Topic, p.Queue)
	if q == nil {
		t.find(h, "a %s record names %s, which does not exist", kind, t.nameOf(p.Topic, p.Queue))
		return
	}
	if q.nextKnown && p.Offset >= q.next {
		t.find(h, "a %s record has offset %d of %s, whose next offset is %d", kind, p.Offset, t.nameOf(p.Topic, p.Queue), q.next)
	}
	if q.copied == nil {
		q.copied = map[uint64]bool{}
	}
	q.copied[p.Offset] = true
	epoch, birth := p.ID.Birth()
	if birth >= h.Position || epoch > h.Epoch {
		t.find(h, "a %s record carries the id %s, which belongs to a later message", kind, p.ID)
		return
	}
	if birth < t.first {
		return
	}
	original, err := t.read(birth)
	if err != nil {
		t.find(h, "a %s record carries the id %s, but there is no such message: %v", kind, p.ID, err)
		return
	}
	o := p
	switch original.Header.Type {
	case codec.TypeMessage:
		o = codec.ParseMessagePlace(original.Assigned)
	case codec.TypeDelayed: // a DELAYED record has no offset
		d := codec.ParseDelayedPlace(original.Assigned)
		o.Topic, o.Queue, o.TagHash, o.ID = d.Topic, d.Queue, d.TagHash, d.ID
	default:
		t.find(h, "a %s record carries the id %s, but the record at that position is a %s", kind, p.ID, TypeName(original.Header.Type))
		return
	}
	if o != p {
		t.find(h, "a %s record has offset %d of %s with the id %s, but its original has offset %d of %s with the id %s: they are not the same message",
			kind, p.Offset, t.nameOf(p.Topic, p.Queue), p.ID, o.Offset, t.nameOf(o.Topic, o.Queue), o.ID)
	} else if !samePayload(&original, payload()) {
		t.find(h, "a %s record of %s has a different payload than its original at position %d", kind, p.ID, birth)
	} else if bornMs != 0 && bornMs != original.Header.WallMs {
		t.find(h, "a %s record of %s says that it was first stored at %d ms, but its original at position %d says %d ms", kind, p.ID, bornMs, birth, original.Header.WallMs)
	}
}

// samePayload reports whether a copy has the payload of its original. The due time of a delayed message may differ,
// because the copy of a rescheduled message contains the new one. A copy that is or was a member of a block names no
// producer.
func samePayload(original *mmaplog.Record, copied []byte) bool {
	if original.Header.Type != codec.TypeDelayed {
		return bytes.Equal(original.Payload, copied) || bytes.Equal(withoutProducer(original.Payload), copied)
	}
	a, b := bytes.Clone(original.Payload), bytes.Clone(copied)
	sameDue := &codec.DelayedPlace{Kind: codec.DelayCalendar}
	codec.NoteDue(a, sameDue, 0)
	codec.NoteDue(b, sameDue, 0)
	return bytes.Equal(a, b)
}

// withoutProducer returns a payload without its producer id and sequence, or nil if the payload is invalid.
func withoutProducer(payload []byte) []byte {
	var v codec.View
	if v.Parse(payload) != nil {
		return nil
	}
	m := v.Message()
	m.ProducerID, m.Sequence = 0, 0
	payload, _ = m.Append(nil) // it is empty after an error
	return payload
}

func (t *tally) checkTopic(h *codec.Header, r *codec.Topic) {
	x := t.topics[r.ID]
	_, gone := t.deleted[r.ID]
	if r.Op == codec.OpCreate {
		if x != nil || gone {
			t.find(h, "a TOPIC record creates topic %d %q, whose id was already used", r.ID, r.Name)
			return
		}
		x = &topicTally{name: string(r.Name), allQueuesKnown: true}
		t.topics[r.ID] = x
		x.grow(r.Queues)
		return
	}
	if x == nil {
		if t.complete || gone {
			t.find(h, "a TOPIC record names topic %d, which does not exist", r.ID)
			return
		}
		x = &topicTally{}
		t.topics[r.ID] = x
	}
	switch r.Op {
	case codec.OpUpdate:
		switch {
		case x.allQueuesKnown && int(r.Queues) < len(x.queues):
			t.find(h, "a TOPIC record shrinks topic %d to %d queues from %d", r.ID, r.Queues, len(x.queues))
		case x.allQueuesKnown:
			x.grow(r.Queues)
		}
	case codec.OpPurge:
		for _, q := range x.queues {
			q.begin, q.beginKnown = q.next, q.nextKnown
			q.places.dropBefore(q.next)
		}
		t.delayed.EmptyTopic(r.ID, h.Position)
	case codec.OpDelete:
		t.delayed.DropTopic(r.ID)
		delete(t.topics, r.ID)
		t.deleted[r.ID] = struct{}{}
	default:
		t.find(h, "a TOPIC record has the unknown operation %d", r.Op)
	}
}

// grow adds empty queues to a topic until it has the given number.
func (x *topicTally) grow(queues uint16) {
	for len(x.queues) < int(queues) {
		x.queues = append(x.queues, &queueTally{beginKnown: true, nextKnown: true})
	}
}

func (t *tally) checkRetain(h *codec.Header, r *codec.Retain) {
	t.logStart = max(t.logStart, r.LogStart)
	if t.current = *h; r.LogStart > 0 && t.complete {
		t.delayed.StartAt(r.LogStart)
	}
	if r.LogStart > h.Position {
		t.find(h, "a RETAIN record releases the log below position %d, which is past the record itself", r.LogStart)
	}
	for i := range r.Queues {
		b := &r.Queues[i]
		q := t.queue(b.Topic, b.Queue)
		switch {
		case q == nil:
			t.find(h, "a RETAIN record names %s, which does not exist", t.nameOf(b.Topic, b.Queue))
		case q.beginKnown && b.Begin < q.begin, q.nextKnown && b.Begin > q.next:
			t.find(h, "a RETAIN record moves the beginning of %s to offset %d, outside its range of %d to %d", t.nameOf(b.Topic, b.Queue), b.Begin, q.begin, q.next)
		default:
			q.begin, q.beginKnown = b.Begin, true
			q.places.dropBefore(b.Begin)
		}
	}
}

func (t *tally) checkTopicRules(h *codec.Header, r *codec.TopicRules) {
	for _, x := range r.Trims {
		q := t.queue(r.ID, x.Queue)
		switch {
		case q == nil:
			t.find(h, "a TOPIC_RULES record names %s, which does not exist", t.nameOf(r.ID, x.Queue))
		case q.nextKnown && x.Begin > q.next:
			t.find(h, "a TOPIC_RULES record moves the beginning of %s to offset %d, outside its range of %d to %d", t.nameOf(r.ID, x.Queue), x.Begin, q.begin, q.next)
		case x.Begin > q.begin: // otherwise the trim affects only copies
			q.begin = x.Begin
			q.places.dropBefore(x.Begin)
		}
	}
}

func (t *tally) checkGrant(h *codec.Header, r *codec.Grant) {
	if t.epoch == 0 {
		t.epoch = h.Epoch // the EPOCH record was deleted with its segment
	}
	if h.Epoch != t.epoch {
		t.find(h, "a GRANT record has epoch %d, but the newest EPOCH record began epoch %d", h.Epoch, t.epoch)
		return
	}
	if t.grantNumberKnown && r.Number != t.grantNumber+1 {
		t.find(h, "a GRANT record has number %d of epoch %d, but the previous one has %d", r.Number, h.Epoch, t.grantNumber)
	}
	t.grantNumber, t.grantNumberKnown = r.Number, true
}

// compare checks a snapshot against the state built from the records below its position. It takes from the snapshot
// whatever is still unknown.
func (t *tally) compare(s *snapshotState) {
	find := func(format string, args ...any) {
		t.report.find(Finding{What: fmt.Sprintf("the snapshot of position %d says that ", s.position) + fmt.Sprintf(format, args...),
			File: s.path, Position: s.position})
	}
	if t.complete && t.logStart != s.logStart {
		find("nothing below position %d is needed; the records say %d", s.logStart, t.logStart)
	}
	t.logStart = max(t.logStart, s.logStart)
	in := make(map[uint32]struct{}, len(s.topics))
	for i := range s.topics {
		row := &s.topics[i]
		in[row.ID] = struct{}{}
		t.compareTopic(row, find)
	}
	for id, x := range t.topics {
		if _, ok := in[id]; !ok {
			find("there is no topic #%d %s; the records contain it", id, x.name)
			if !t.complete {
				delete(t.topics, id)
			}
		}
	}
	t.compareDelayed(s, find)
	if e := &s.newestEpoch; e.Epoch != 0 {
		switch {
		case t.epoch == 0:
			t.epoch, t.grantNumber, t.grantNumberKnown = e.Epoch, e.Number, true
		case e.Epoch != t.epoch:
			find("the epoch is %d; the records say %d", e.Epoch, t.epoch)
		case !t.grantNumberKnown:
			t.grantNumber, t.grantNumberKnown = e.Number, true
		case e.Number != t.grantNumber:
			find("the newest grant is number %d of epoch %d; the records say %d", e.Number, e.Epoch, t.grantNumber)
		}
	}
	t.complete = true
}

func (t *tally) compareTopic(row *codec.TopicRow, find func(string, ...any)) {
	x := t.topics[row.ID]
	if x == nil {
		if _, gone := t.deleted[row.ID]; gone || t.complete {
			find("there is a topic #%d %q; the records do not contain it", row.ID, row.Name)
			return
		}
		x = &topicTally{}
		t.topics[row.ID] = x
	}
	if x.name == "" {
		x.name = string(row.Name)
	}
	if x.name != string(row.Name) || x.allQueuesKnown && len(x.queues) != len(row.Queues) || len(x.queues) > len(row.Queues) {
		find("topic #%d is %q with %d queues; the records say %q with %d", row.ID, row.Name, len(row.Queues), x.name, len(x.queues))
	}
	for len(x.queues) < len(row.Queues) {
		x.queues = append(x.queues, &queueTally{})
	}
	x.allQueuesKnown = true
	for i, r := range row.Queues {
		q := x.queues[i]
		name := t.nameOf(row.ID, uint16(i))
		if q.nextKnown && q.next != r.Next {
			find("%s ends at offset %d; the records say %d", name, r.Next, q.next)
		}
		if q.beginKnown && q.begin != r.Begin {
			find("%s begins at offset %d; the records say %d", name, r.Begin, q.begin)
		}
		if !q.nextKnown {
			q.next, q.nextKnown = r.Next, true
		}
		if !q.beginKnown {
			q.begin, q.beginKnown = r.Begin, true
			q.places.dropBefore(r.Begin)
		}
	}
}

// adopt replaces the tracked state with that of a snapshot, so that the check can continue after an unreadable part of
// the log. It keeps the expected index entries of the messages read so far.
func (t *tally) adopt(s *snapshotState) {
	in := make(map[uint32]struct{}, len(s.topics))
	for _, row := range s.topics {
		in[row.ID] = struct{}{}
		x := t.topics[row.ID]
		if x == nil {
			x = &topicTally{}
			t.topics[row.ID] = x
		}
		x.name, x.allQueuesKnown = string(row.Name), true
		for len(x.queues) < len(row.Queues) {
			x.queues = append(x.queues, &queueTally{})
		}
		for i, r := range row.Queues {
			q := x.queues[i]
			q.begin, q.beginKnown, q.next, q.nextKnown = r.Begin, true, r.Next, true
			q.places.dropBefore(r.Begin)
		}
	}
	for id := range t.topics {
		if _, ok := in[id]; !ok {
			delete(t.topics, id)
			t.deleted[id] = struct{}{}
		}
	}
	t.epoch, t.grantNumber, t.grantNumberKnown = s.head.Epoch, s.newestEpoch.Number, s.newestEpoch.Epoch == s.head.Epoch
	t.logStart, t.complete = s.logStart, true
	t.delayed = s.delayed
	t.delayed.OnViolation = t.newDelayed().OnViolation
}

// finish checks that the log contains the first message of each queue. The scan has already checked the later ones.
func (t *tally) finish() {
	for _, id := range slices.Sorted(maps.Keys(t.topics)) {
		for i, q := range t.topics[id].queues {
			if q.begin >= q.next || !q.beginKnown {
				continue
			}
			if _, _, ok := q.places.at(q.begin); !ok && !q.copied[q.begin] {
				t.report.find(Finding{What: fmt.Sprintf("%s has offsets %d to %d, but the log has no message at offset %d",
					t.nameOf(id, uint16(i)), q.begin, q.next-1, q.begin)})
			}
		}
	}
}
