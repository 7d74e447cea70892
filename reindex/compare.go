package reindex

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/state"
)

const (
	// mendBatch is how many entries of a queue are compared at once.
	mendBatch = 1024
	// mostMendBuffered bounds the entries of all queues that are gathered for that.
	mostMendBuffered = 64 << 10
)

// comparison is a scan of the log for some queues. Its index entries are stored again where they differ. One goroutine
// uses it.
type comparison struct {
	o        *Options
	queues   map[state.QueueName]*queueComparison
	damage   uint64 // the last place at which the log was damaged; 0: none
	buffered int
	have     [mendBatch]consumequeue.Entry
}

// queueComparison is how far it is in one queue.
type queueComparison struct {
	name    state.QueueName
	end     uint64 // offsets below it were committed when the scan began
	next    uint64 // offset of the message that should come next
	last    uint64 // position of the record that the offset before is from; 0: none yet
	place   uint64 // of the newest entry (delay.PlaceOf)
	from    uint64 // offset of the first of entries
	entries []consumequeue.Entry
	stored  int // entries that differed
	lost    []offsetRange
	err     error
	gone    bool // its topic was deleted
}

// compareWithLog stores the index entries of queues again that differ from what the log says. Queues that there are no more are
// not among what it gives. An error is one of the scan, and concerns all; each queue has its own.
func (m *Mender) compareWithLog(ctx context.Context, names []state.QueueName) (map[state.QueueName]*queueComparison, error) {
	c := &comparison{o: &m.o, queues: map[state.QueueName]*queueComparison{}}
	for _, name := range names {
		if begin, end, ok := m.o.Visible(name); ok {
			c.queues[name] = &queueComparison{name: name, next: begin, end: end}
		}
	}
	// What was visible is committed.
	scan := journal.Scan{Log: m.o.Journal.Log(), To: m.o.Journal.Stable(), Each: c.record}
	scan.Damaged = func(position uint64, why error) {
		c.damage = position
		if scan.Places <= journal.MostDamageLines {
			m.o.Logger.Error("found damage in the log while repairing the queue index: "+
				"the affected messages cannot be delivered", "position", position, "why", why)
		}
	}
	if err := scan.Run(ctx); err != nil {
		return c.queues, err
	}
	for _, q := range c.queues {
		c.note(q, c.finish(q))
	}
	return c.queues, nil
}

// beginOf is where a queue begins now. ok is false when its topic was deleted.
func (c *comparison) beginOf(name state.QueueName) (begin uint64, ok bool) {
	begin, _, ok = c.o.Visible(name)
	return begin, ok
}

// note ends the comparison of a queue for which something failed.
func (c *comparison) note(q *queueComparison, err error) {
	if err == nil {
		return
	}
	c.drop(q)
	q.err = err
	if _, ok := c.beginOf(q.name); !ok {
		q.gone = true
	}
}

// record takes a record of the log.
func (c *comparison) record(r mmaplog.Record) error {
	err := eachPlaced(&r, c.o.Journal.SegmentBytes(), func(name state.QueueName, offset uint64, entry consumequeue.Entry) error {
		if q := c.queues[name]; q != nil && q.err == nil && offset >= q.next {
			c.note(q, c.message(q, offset, entry, r.Header.Position))
		}
		return nil
	})
	if err != nil {
		return err
	}
	if c.buffered >= mostMendBuffered {
		for _, q := range c.queues {
			c.note(q, c.flush(q))
			q.entries = nil
		}
	}
	return nil
}

// message takes the message of an offset, which got it by the record at position at.
func (c *comparison) message(q *queueComparison, offset uint64, entry consumequeue.Entry, at uint64) error {
	if offset > q.next {
		if err := c.missing(q, offset); err != nil {
			return err
		}
	}
	if err := c.add(q, offset, entry); err != nil {
		return err
	}
	q.next, q.last, q.place = offset+1, at, delay.PlaceOf(entry, c.o.Journal.SegmentBytes())
	return nil
}

// missing takes the messages up to an offset that the log does not have. Retention has removed them, or they are
// damaged.
func (c *comparison) missing(q *queueComparison, to uint64) error {
	begin, ok := c.beginOf(q.name)
	if !ok {
		return errors.New("broker: the topic was deleted while its index was being repaired")
	}
	q.next = max(q.next, min(begin, to))
	for ; q.next < to; q.next++ {
		entry, copied := c.o.Copied(state.MessageName{Topic: q.name.Topic, Queue: q.name.Queue, Offset: q.next})
		if !copied {
			break
		}
		if err := c.add(q, q.next, movedEntry(entry, q.place)); err != nil {
			return err
		}
	}
	if q.next == to {
		return nil
	}
	if c.damage <= q.last {
		return fmt.Errorf("broker: topic %d queue %d: the log has no messages of the offsets %d to %d, and no damage where they should be",
			q.name.Topic, q.name.Queue, q.next, to-1)
	}
	q.lost = append(q.lost, offsetRange{q.next, to})
	for ; q.next < to; q.next++ {
		if err := c.add(q, q.next, lostEntry(c.damage)); err != nil {
			return err
		}
	}
	return nil
}

// finish takes the end of a queue.
func (c *comparison) finish(q *queueComparison) error {
	if q.err != nil {
		return nil
	}
	if q.next < q.end {
		if err := c.missing(q, q.end); err != nil {
			return err
		}
	}
	return c.flush(q)
}

// add gathers neighbouring entries.
func (c *comparison) add(q *queueComparison, offset uint64, entry consumequeue.Entry) error {
	if n := len(q.entries); n > 0 && (offset != q.from+uint64(n) || n == mendBatch) {
		if err := c.flush(q); err != nil {
			return err
		}
	}
	if len(q.entries) == 0 {
		q.from = offset
	}
	q.entries = append(q.entries, entry)
	c.buffered++
	return nil
}

// drop forgets what was gathered.
func (c *comparison) drop(q *queueComparison) {
	c.buffered -= len(q.entries)
	q.entries = q.entries[:0]
}

// flush stores what was gathered, as far as the index has it otherwise.
func (c *comparison) flush(q *queueComparison) error {
	defer c.drop(q)
	from, entries := q.from, q.entries
	if len(entries) == 0 {
		return nil
	}
	have := c.have[:len(entries)]
	n, err := c.o.Index.Read(q.name.Topic, q.name.Queue, from, have)
	if removed, ok := errors.AsType[*consumequeue.RemovedError](err); ok {
		if removed.Begin >= from+uint64(len(entries)) {
			return nil
		}
		entries = entries[removed.Begin-from:]
		from, have = removed.Begin, have[:len(entries)]
		n, _ = c.o.Index.Read(q.name.Topic, q.name.Queue, from, have)
	}
	clear(have[n:]) // what cannot be read is stored anew
	first, end, differ := 0, 0, 0
	for i := range entries {
		if entries[i].Flags&Lost != 0 && Sound(c.o.Journal.Log(), have[i]) {
			entries[i] = have[i] // it is as good, and perhaps the true one
		}
		if first := c.o.Journal.Log().First(); entries[i].Flags == 0 && entries[i].Position < first && have[i].Written() && have[i].Position < first {
			if moved := entries[i]; moved == (consumequeue.Entry{Position: moved.Position, Size: have[i].Size, Flags: have[i].Flags, TagHash: have[i].TagHash, OrderHash: have[i].OrderHash}) {
				entries[i] = have[i] // both name places where no record is any more: there is a copy
			}
		}
		if entries[i] == have[i] {
			continue
		}
		if differ == 0 {
			first = i
		}
		end = i + 1
		differ++
	}
	if differ == 0 {
		return nil
	}
	if err := c.o.Index.Repair(q.name.Topic, q.name.Queue, from+uint64(first), entries[first:end]); err != nil {
		return err
	}
	q.stored += differ
	c.o.Sync()
	return nil
}

// Sound tells whether an index entry can be true.
func Sound(log *mmaplog.Log, entry consumequeue.Entry) bool {
	size := uint64(entry.Size)
	return entry.Written() && size >= codec.HeaderBytes+codec.MessageAssignedBytes && size <= uint64(log.MaxRecord()) &&
		entry.Position < log.Appended() && size <= log.Appended()-entry.Position && log.SameSegment(entry.Position, entry.Position+size-1)
}
