package reindex

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/readfault"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/state"
)

const (
	// compareBatch is the most entries of one queue that are compared at a time.
	compareBatch = 1024
	// maxBuffered limits the entries of all queues together that wait to be compared.
	maxBuffered = 64 << 10
)

// comparison is one scan of the log that rewrites the wrong index entries of some queues. Only one goroutine uses it.
type comparison struct {
	o        *Options
	queues   map[state.QueueName]*queueComparison
	damage   []uint64 // positions of the damage that the scan has found, in ascending order
	buffered int
	writeAll bool // store the entries that do not differ too
	have     [compareBatch]consumequeue.Entry
}

// queueComparison is the progress of a comparison in one queue.
type queueComparison struct {
	name      state.QueueName
	end       uint64 // offsets below end were stable when the scan began
	next      uint64 // next offset that the scan expects
	last      uint64 // position of the record that assigned the last scanned offset, or 0
	place     uint64 // a position in the segment into which the last entry sorts
	from      uint64 // offset of entries[0]
	entries   []consumequeue.Entry
	rewritten int // number of entries that were rewritten
	lost      []offsetRange
	err       error
	deleted   bool // the topic was deleted
}

// compareWithLog scans the log, and rewrites the index entries of the named queues that differ from it. The result
// omits queues that did not exist when the scan began. A returned error is a failure of the scan and affects all
// queues. The error of a single queue is in its queueComparison.
func (m *Mender) compareWithLog(ctx context.Context, names []state.QueueName) (map[state.QueueName]*queueComparison, error) {
	c := &comparison{o: &m.o, queues: map[state.QueueName]*queueComparison{}}
	for _, name := range names {
		if begin, end, ok := m.o.Visible(name); ok {
			c.queues[name] = &queueComparison{name: name, next: begin, end: end}
		}
	}
	// The scan must reach every visible message. Replayed messages are visible before a cluster has confirmed them, and
	// all later ones only when they are stable.
	if err := m.o.Journal.Await(ctx, m.o.Journal.Log().Recovery().End); err != nil {
		return c.queues, err
	}
	scan := journal.Scan{Log: m.o.Journal.Log(), To: m.o.Journal.Stable(), Each: c.addRecord}
	scan.Damaged = func(position uint64, why error) {
		c.damage = append(c.damage, position)
		if scan.Places <= journal.MostDamageLines {
			m.o.Logger.Error("found damage in the log while repairing the queue index: "+
				"the affected messages cannot be delivered", "position", position, "why", why)
		}
	}
	if err := scan.Run(ctx); err != nil {
		return c.queues, err
	}
	for _, q := range c.queues {
		c.failIfError(q, c.finish(q))
	}
	return c.queues, nil
}

// beginOf returns the current first offset of a queue. ok is false if its topic was deleted.
func (c *comparison) beginOf(name state.QueueName) (begin uint64, ok bool) {
	begin, _, ok = c.o.Visible(name)
	return begin, ok
}

// failIfError ends the comparison of q if err is not nil.
func (c *comparison) failIfError(q *queueComparison, err error) {
	if err == nil {
		return
	}
	c.drop(q)
	q.err = err
	if _, ok := c.beginOf(q.name); !ok {
		q.deleted = true
	}
}

// addRecord processes the next record of the scan.
func (c *comparison) addRecord(r mmaplog.Record) error {
	err := forEachEntry(&r, c.o.Journal.SegmentBytes(), func(name state.QueueName, offset uint64, entry consumequeue.Entry) error {
		if q := c.queues[name]; q != nil && q.err == nil && offset >= q.next {
			c.failIfError(q, c.addMessage(q, offset, entry, r.Header.Position))
		}
		return nil
	})
	c.limitBuffers()
	return err
}

// limitBuffers compares the buffered entries of all queues if there are too many.
func (c *comparison) limitBuffers() {
	if c.buffered >= maxBuffered {
		for _, q := range c.queues {
			c.failIfError(q, c.flush(q))
			q.entries = nil
		}
	}
}

// addMessage adds the correct entry for an offset, after filling any gap before it. at is the position of the record
// that assigned the offset.
func (c *comparison) addMessage(q *queueComparison, offset uint64, entry consumequeue.Entry, at uint64) error {
	if offset > q.next {
		if err := c.fillGap(q, offset); err != nil {
			return err
		}
	}
	if err := c.add(q, offset, entry); err != nil {
		return err
	}
	q.next, q.last, q.place = offset+1, at, delay.PlaceOf(entry, c.o.Journal.SegmentBytes())
	return nil
}

// fillGap handles the offsets from q.next up to to, which the scan did not find. It skips those that retention has
// deleted, and adds entries for those that were copied forward or removed. The rest must be explained by damage, and
// are marked as lost. Otherwise fillGap returns an error.
func (c *comparison) fillGap(q *queueComparison, to uint64) error {
	begin, ok := c.beginOf(q.name)
	if !ok {
		return errors.New("broker: the topic was deleted while its index was being repaired")
	}
	q.next = max(q.next, min(begin, to))
	inGap, lostFrom := positionsAfter(c.damage, q.last), to
	for ; q.next < to; q.next++ {
		name := state.MessageName{Topic: q.name.Topic, Queue: q.name.Queue, Offset: q.next}
		entry, copied := c.o.Copied(name)
		switch {
		case copied:
			entry = movedEntry(entry, q.place, c.o.Journal.SegmentBytes())
		case len(c.damage) == 0 && q.last == 0 && c.o.Journal.Log().First() > mmaplog.FirstPosition:
			entry = removedEntry(q.name, q.next)
		case len(inGap) == 0:
			return fmt.Errorf("broker: topic %d queue %d: the log has no messages at offsets %d to %d, and no damage where they should be",
				q.name.Topic, q.name.Queue, q.next, to-1)
		default:
			entry, lostFrom = lostEntry(inGap[0]), min(lostFrom, q.next)
		}
		var old [1]consumequeue.Entry
		if len(inGap) > 0 {
			if _, err := c.o.Index.Read(name.Topic, name.Queue, name.Offset, old[:]); readfault.IsFailure(err) {
				return err
			}
		}
		if Sound(c.o.Journal.Log(), old[0]) && old[0].Flags&Lost == 0 && (!copied || state.WasDelayed(old[0], name)) {
			entry = old[0] // keep a plausible entry, which may be the original
		}
		if rest := damageFrom(c.o.Journal, inGap, entry); len(rest) > 0 {
			inGap, q.place = rest, rest[0]
		}
		if err := c.add(q, q.next, entry); err != nil {
			return err
		}
	}
	if lostFrom < to {
		q.lost = append(q.lost, offsetRange{lostFrom, to})
	}
	return nil
}

// finish handles the offsets of q after the last one that the scan found, and compares the remaining entries.
func (c *comparison) finish(q *queueComparison) error {
	if q.err != nil {
		return nil
	}
	if q.next < q.end {
		if err := c.fillGap(q, q.end); err != nil {
			return err
		}
	}
	return c.flush(q)
}

// add buffers an entry for comparison. It first flushes the buffer if that is full or the offset is not the next one.
func (c *comparison) add(q *queueComparison, offset uint64, entry consumequeue.Entry) error {
	if n := len(q.entries); n > 0 && (offset != q.from+uint64(n) || n == compareBatch) {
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

// drop discards the buffered entries of q.
func (c *comparison) drop(q *queueComparison) {
	c.buffered -= len(q.entries)
	q.entries = q.entries[:0]
}

// flush compares the buffered entries of q with the index, and repairs those that differ.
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
	clear(have[n:]) // unreadable entries will differ, and be rewritten
	first, end, differ := 0, 0, 0
	for i := range entries {
		if first := c.o.Journal.Log().First(); entries[i].Flags == 0 && entries[i].Position < first && have[i].Written() && have[i].Position < first {
			if moved := entries[i]; moved == (consumequeue.Entry{Position: moved.Position, Size: have[i].Size, Flags: have[i].Flags, TagHash: have[i].TagHash, OrderHash: have[i].OrderHash}) {
				entries[i] = have[i] // the message was copied forward, and both point into deleted segments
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
	if c.writeAll {
		first, end = 0, len(entries)
	} else if differ == 0 {
		return nil
	}
	if err := c.o.Index.Repair(q.name.Topic, q.name.Queue, from+uint64(first), entries[first:end]); err != nil {
		return err
	}
	q.rewritten += differ
	c.o.Sync()
	return nil
}

// Sound reports whether an index entry is plausible: it has a valid size and lies within one segment, below the end of
// the log.
func Sound(log *mmaplog.Log, entry consumequeue.Entry) bool {
	size := uint64(entry.Size)
	return entry.Written() && size >= codec.HeaderBytes+codec.MessageAssignedBytes && size <= uint64(log.MaxRecord()) &&
		entry.Position < log.Appended() && size <= log.Appended()-entry.Position && log.SameSegment(entry.Position, entry.Position+size-1)
}
