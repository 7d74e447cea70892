package reindex

import (
	"context"
	"errors"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/readfault"
	"github.com/leasemq/leasemq/mmaplog"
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
	gaps     gapFiller
	buffered int
	writeAll bool // store the entries that do not differ too
	have     [compareBatch]consumequeue.Entry
}

// queueComparison is the progress of a comparison in one queue.
type queueComparison struct {
	queueProgress
	end       uint64 // offsets below end were stable when the scan began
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
	c.gaps = gapFiller{journal: m.o.Journal, copyOf: m.o.Copied, oldEntry: c.readEntry}
	for _, name := range names {
		if begin, end, ok := m.o.Visible(name); ok {
			c.queues[name] = &queueComparison{queueProgress: queueProgress{name: name, next: begin}, end: end}
		}
	}
	// The scan must reach every visible message. Replayed messages are visible before a cluster has confirmed them, and
	// all later ones only when they are stable.
	if err := m.o.Journal.Await(ctx, m.o.Journal.Log().Recovery().End); err != nil {
		return c.queues, err
	}
	scan := journal.Scan{Log: m.o.Journal.Log(), To: m.o.Journal.Stable(), Each: c.addRecord}
	scan.Damaged = func(position uint64, why error) {
		c.gaps.damage = append(c.gaps.damage, position)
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
	q.noteFound(offset, entry, at, c.o.Journal.SegmentBytes())
	return nil
}

// fillGap adds entries for the offsets from q.next up to to, which the scan did not find. It skips those that are no
// longer in the queue.
func (c *comparison) fillGap(q *queueComparison, to uint64) error {
	begin, ok := c.beginOf(q.name)
	if !ok {
		return errors.New("broker: the topic was deleted while its index was being repaired")
	}
	q.next = max(q.next, min(begin, to))
	lostFrom := to
	err := c.gaps.fill(&q.queueProgress, to, func(offset uint64, entry consumequeue.Entry, damaged bool) error {
		if damaged {
			lostFrom = min(lostFrom, offset)
		}
		return c.add(q, offset, entry)
	})
	if lostFrom < to {
		q.lost = append(q.lost, offsetRange{lostFrom, to})
	}
	return err
}

// readEntry returns the entry that the index has for m, or the zero entry if it is missing or damaged.
func (c *comparison) readEntry(m state.MessageName) (consumequeue.Entry, error) {
	var one [1]consumequeue.Entry
	if _, err := c.o.Index.Read(m.Topic, m.Queue, m.Offset, one[:]); readfault.IsFailure(err) {
		return consumequeue.Entry{}, err
	}
	return one[0], nil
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
		if standsForCopy(c.o.Journal.Log(), have[i], entries[i]) {
			entries[i] = have[i]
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

// standsForCopy reports whether old is as good as moved, the entry that a scan has made for a message that was copied
// forward. Both then point into deleted segments. The size and the flags of a member differ from one block to the next.
func standsForCopy(log *mmaplog.Log, old, moved consumequeue.Entry) bool {
	if !old.Written() || max(old.Position, moved.Position) >= log.First() || old.TagHash != moved.TagHash || old.OrderHash != moved.OrderHash {
		return false
	}
	if state.IsMember(moved.Flags) {
		return state.IsMember(old.Flags) && Sound(log, old)
	}
	return moved.Flags == 0 && old.Flags == 0 && old.Size == moved.Size
}

// Sound reports whether an index entry is plausible: it has a valid size and lies within one segment, below the end of
// the log.
func Sound(log *mmaplog.Log, entry consumequeue.Entry) bool {
	position, bytes := state.RecordOf(entry)
	size := uint64(bytes)
	return entry.Written() && min(size, uint64(entry.Size)) >= journal.LeastMessageBytes && size <= uint64(log.MaxRecord()) &&
		entry.Size <= mmaplog.MaxRecordBytes && position < log.Appended() && size <= log.Appended()-position &&
		log.SameSegment(position, position+size-1)
}
