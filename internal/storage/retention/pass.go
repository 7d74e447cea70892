package retention

import (
	"cmp"
	"errors"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/internal/system/background"
)

// obstacle is an error that only means that the oldest segment stays for now.
type obstacle struct {
	held      string   // what keeps the segment, for the log; may be empty
	kept      *KeptLog // set if users' data keeps it
	temporary bool     // the next review comes soon
	declined  bool     // too much of the segment is needed, so consumers may use the floor
	uncovered bool     // it can be deleted only after newer snapshots
}

func (o *obstacle) Error() string {
	return "broker: retention will try again, because of " + cmp.Or(o.held, "an interruption")
}

var (
	// errInterrupted says that the run is stale, a write was refused, or the state has changed under the pass.
	errInterrupted = &obstacle{temporary: true}
	errUncovered   = &obstacle{uncovered: true}
	errIndexRepair = &obstacle{held: "a queue index that is being repaired", temporary: true}
	errNoRoom      = &obstacle{
		held: "a disk that has no room for copies of the messages and results that are still needed", temporary: true,
		declined: true,
	}
)

// readLater returns the obstacle for a read that has ended with stored.ErrLater.
func readLater(why error) error {
	if stored.AwaitsRepair(why) {
		return errIndexRepair
	}
	return &obstacle{held: "a message that cannot be read now", temporary: true}
}

// segment is the range [first, end) of log positions.
type segment struct{ first, end uint64 }

func (s segment) contains(position uint64) bool { return position >= s.first && position < s.end }

// pass is one attempt to delete a segment or to trim a topic.
type pass struct {
	r   *Retention
	run background.Run
}

// ifCurrent calls do under the journal lock, and returns its result. If the broker has failed or the run is stale, it
// returns errInterrupted without calling do.
func (p pass) ifCurrent(do func(tx *journal.Tx) error) (err error) {
	p.r.Hold(func(tx *journal.Tx) {
		if err = errInterrupted; !p.r.Failed() && p.run.Current() {
			err = do(tx)
		}
	})
	return err
}

// inBatches calls do under the journal lock for each of queues, and releases the lock after each batch.
func (p pass) inBatches(queues []codec.QueueBegin, do func(tx *journal.Tx, q codec.QueueBegin) error) error {
	for batch := range slices.Chunk(queues, retainBatch) {
		err := p.ifCurrent(func(tx *journal.Tx) error {
			for _, q := range batch {
				if err := do(tx, q); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// write appends up to bytes to the log.
func (p pass) write(tx *journal.Tx, bytes int, do func(*journal.Tx)) error {
	before := p.r.log.Appended()
	_, err := tx.Write(journal.Need{Bytes: bytes}, do)
	p.r.appendedBytes += p.r.log.Appended() - before
	if err != nil {
		return errInterrupted
	}
	return nil
}

// queueRange is the offsets [from, end) of a queue.
type queueRange struct {
	state.QueueName
	from, end uint64
}

func queueOf(q codec.QueueBegin) state.QueueName {
	return state.QueueName{Topic: q.Topic, Queue: q.Queue}
}

func messageAt(q state.QueueName, offset uint64) state.MessageName {
	return state.MessageName{Topic: q.Topic, Queue: q.Queue, Offset: offset}
}

// errEmptied says that a topic was purged or deleted while its index was being read.
var errEmptied = &obstacle{temporary: true}

// ignoreEmptied is for measurements that need not be exact.
func ignoreEmptied(err error) error {
	if errors.Is(err, errEmptied) {
		return nil
	}
	return err
}

// readEntries is Index.Read, but returns errEmptied in place of no entries.
func (r *Retention) readEntries(q state.QueueName, from uint64, into []consumequeue.Entry) ([]consumequeue.Entry, error) {
	n, err := r.Index.Read(q.Topic, q.Queue, from, into)
	if _, removed := errors.AsType[*consumequeue.RemovedError](err); removed || n == 0 && err == nil {
		return nil, errEmptied
	}
	return into[:n], err
}

// eachBatch calls visit, without the lock, with the index entries of a range, up to entryBatch at a time.
func (r *Retention) eachBatch(q queueRange, visit func(from uint64, entries []consumequeue.Entry) error) error {
	buffer := make([]consumequeue.Entry, min(entryBatch, q.end-min(q.from, q.end)))
	for from := q.from; from < q.end; {
		entries, err := r.readEntries(q.QueueName, from, buffer[:min(uint64(len(buffer)), q.end-from)])
		if err != nil {
			return err
		}
		if err := visit(from, entries); err != nil {
			return err
		}
		from += uint64(len(entries))
	}
	return nil
}

// eachEntry calls visit, without the lock, with the index entry of each of the sorted offsets of a queue.
func (r *Retention) eachEntry(q state.QueueName, offsets []uint64, visit func(offset uint64, entry consumequeue.Entry)) error {
	var buffer [consumequeue.BlockEntries]consumequeue.Entry
	for len(offsets) > 0 {
		first := offsets[0]
		entries, err := r.readEntries(q, first, buffer[:min(uint64(len(buffer)), offsets[len(offsets)-1]-first+1)])
		if err != nil {
			return err
		}
		for ; len(offsets) > 0 && offsets[0] < first+uint64(len(entries)); offsets = offsets[1:] {
			visit(offsets[0], entries[offsets[0]-first])
		}
	}
	return nil
}

// eachQueue calls visit under the journal lock with the offsets of every queue, for a batch of topics at a time.
func (r *Retention) eachQueue(visit func(*journal.Tx, queueRange)) {
	var topics []uint32
	r.Hold(func(tx *journal.Tx) { topics = tx.State.Topics.Sorted() })
	for slots := range slices.Chunk(topics, retainBatch) {
		r.Hold(func(tx *journal.Tx) {
			for _, slot := range slots {
				if !tx.State.Topics.Used(slot) {
					continue
				}
				for i, q := range tx.State.Topics.QueuesOf(slot) {
					name, x := state.QueueName{Topic: tx.State.Topics.At(slot).ID, Queue: uint16(i)}, tx.State.Topics.Queue(q)
					visit(tx, queueRange{name, x.Begin, x.Next})
				}
			}
		})
	}
}

// eachCopy calls visit under the journal lock with every copied message below a log position, for a batch of them at a
// time.
func (r *Retention) eachCopy(end uint64, visit func(*journal.Tx, state.CopiedMessage)) {
	for from, more := uint64(0), true; more; {
		r.Hold(func(tx *journal.Tx) {
			list := tx.State.Topics.CopiesFrom(from, measureBatch)
			for _, m := range list {
				if from = m.Entry.Position + 1; from <= end {
					visit(tx, m)
				}
			}
			more = len(list) == measureBatch && from < end
		})
	}
}
