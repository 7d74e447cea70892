package scheduler

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// finder locates the delayed messages that one request names, and calls decide for each. It first tries the position in
// the message's id, where the message was originally stored. If the message has moved, it searches the index for the
// second in the message's handle. Both steps may wait for the disk and run without the journal lock, so their result is
// only a hint: decide must check the state under the lock.
type finder struct {
	s       *Scheduler
	ctx     context.Context
	topic   uint32
	refs    []protocol.DelayRef
	results []protocol.DelayResult
	existed []bool   // the message's original record was found, so the message has existed
	unread  []bool   // a pending record that may be the message's could not be read
	endedAt []uint64 // the message's records up to this position are no longer pending

	// decide handles refs[i], whose record is at, and sets res. It returns false if that record is no longer pending,
	// because the message has ended or moved.
	decide func(i int, at *located, res *protocol.DelayResult) bool
}

// find runs a finder, and returns one result for each of refs.
func (s *Scheduler) find(ctx context.Context, topic uint32, refs []protocol.DelayRef,
	decide func(i int, at *located, res *protocol.DelayResult) bool) []protocol.DelayResult {
	f := finder{s: s, ctx: ctx, topic: topic, refs: refs, results: make([]protocol.DelayResult, len(refs)), existed: make([]bool, len(refs)), decide: decide}
	f.unread, f.endedAt = make([]bool, len(refs)), make([]uint64, len(refs))
	f.run()
	return f.results
}

func (f *finder) handle(i int) codec.DelayHandle { return codec.DelayHandle(f.refs[i].Handle) }

// run sets all results, unless the context ends first. Most messages are still at their original position. The others
// are grouped by the second in which they are due, so that one read of the index serves a whole group.
func (f *finder) run() {
	var rest []int
	for i := range f.refs {
		if f.ctx.Err() != nil {
			return
		}
		if !f.tryOriginal(i) {
			rest = append(rest, i)
		}
	}
	slices.SortStableFunc(rest, func(i, j int) int { return cmp.Compare(f.handle(i), f.handle(j)) })
	for len(rest) > 0 && f.ctx.Err() == nil {
		first := f.handle(rest[0])
		n := slices.IndexFunc(rest, func(i int) bool { return f.handle(i).Kind() != first.Kind() || f.handle(i).Second() != first.Second() })
		if n < 0 {
			n = len(rest)
		}
		f.searchSecond(rest[:n:n])
		rest = rest[n:]
	}
}

// tryOriginal tries to decide refs[i] from the message's original record.
func (f *finder) tryOriginal(i int) (decided bool) {
	s, res := f.s, &f.results[i]
	at, readable := s.originalRecord(codec.MessageID(f.refs[i].MessageID))
	f.existed[i] = at.ok
	switch {
	case readable && !at.ok:
		res.Status = protocol.HandleNotFound
		return true
	case readable && at.place.Topic != f.topic:
		res.Status = protocol.Invalid
		return true
	case !at.ok || at.place.Handle() != f.handle(i):
		return false
	case !s.isPending(at.place.Number):
		f.endedAt[i] = at.position
		return false
	}
	known, complete := s.confirmInIndex(&at)
	if !known && !complete {
		res.Status = protocol.Unreadable
		return true
	}
	return known && f.decide(i, &at, res)
}

// locateRounds limits how often a search is repeated because the message moved while it ran.
const locateRounds = 3

// searchSecond decides the refs whose indexes are in open. Their handles must be sorted, and have the same kind and
// second.
func (f *finder) searchSecond(open []int) {
	moved := true
	for round := 0; moved && round < locateRounds; round++ {
		open, moved = f.searchIndex(open)
	}
	if moved {
		f.markUnread(open)
	}
	f.reportEnded(open)
}

// markUnread notes that the search may have missed a pending record of the refs in open.
func (f *finder) markUnread(open []int) {
	for _, i := range open {
		f.unread[i] = true
	}
}

// searchIndex decides those refs in open whose messages it finds in the index, and returns the others. moved is true if
// it finds that a record has ended, because the message may just have moved to one that only another search can find.
func (f *finder) searchIndex(open []int) (left []int, moved bool) {
	s, first := f.s, f.handle(open[0])
	from := first.Second() * 1000
	missing := s.Index.Missing() // a repair may end during the search
	err := s.Index.Each(delay.Kind(first.Kind()), from, from+1000, func(x delay.Entry) bool {
		k, _ := slices.BinarySearchFunc(open, x.Mark, func(i int, mark uint32) int { return cmp.Compare(f.handle(i).Mark(), mark) })
		for k < len(open) && f.handle(open[k]).Mark() == x.Mark {
			i := open[k]
			at, err := s.recordAt(x.Position)
			switch {
			case !s.isPending(x.Number):
				moved = moved || x.Position > f.endedAt[i]
				f.endedAt[i] = max(f.endedAt[i], x.Position)
				k++
				continue
			case !at.ok || at.place.ID != codec.MessageID(f.refs[i].MessageID):
				f.unread[i] = f.unread[i] || err != nil && x.Position >= s.j.Log().First()
				k++
				continue
			case at.place.Topic != f.topic:
				f.results[i].Status = protocol.Invalid
			case !f.decide(i, &at, &f.results[i]):
				moved, f.endedAt[i] = true, x.Position
				k++
				continue
			}
			open = slices.Delete(open, k, k+1)
		}
		return len(open) > 0 && f.ctx.Err() == nil
	})
	if err != nil {
		s.o.Logger.Error("the index of delayed messages cannot be read", "error", err)
	}
	if cmp.Or(missing, err, s.Index.Missing()) != nil {
		f.markUnread(open)
	}
	return open, moved && len(open) > 0
}

// whilePending calls do under the journal lock if the record at is still pending, and returns false if it is not or ctx
// ends. do may append at most maxBytes, and storesMessage says whether it appends a message. whilePending waits while
// the log buffer is full. It reports other refusals, and a deleted or purged topic, in res.
func (s *Scheduler) whilePending(ctx context.Context, at *located, maxBytes int, storesMessage bool, res *protocol.DelayResult, do func(tx *journal.Tx)) (decided bool) {
	for {
		var err error
		decided = true
		s.o.Hold(func(tx *journal.Tx) {
			switch {
			case s.o.Failed():
				err = journal.ErrFailed
			case !tx.State.Delayed.Pending(at.place.Number):
				decided = false
			case !tx.State.Delayed.Kept(at.place.Topic, at.position):
				res.Status = protocol.NotPending
			default:
				err = s.write(tx, maxBytes, storesMessage, do)
			}
		})
		if !errors.Is(err, journal.ErrBufferFull) {
			if err != nil {
				res.Status, _ = protocol.Refusal(err)
			}
			return decided
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(roomPause):
		}
	}
}

// write calls do, which may append at most bytes, or returns the reason why the write is refused. storesMessage says
// whether do appends a message, which needs more free disk space than other records.
func (s *Scheduler) write(tx *journal.Tx, bytes int, storesMessage bool, do func(tx *journal.Tx)) error {
	if s.o.DiskFor != nil && !s.o.DiskFor(bytes, storesMessage) {
		return &protocol.RequestError{Status: protocol.StoreFull}
	}
	need := journal.Need{Bytes: bytes, Disk: journal.ForState, What: "delayed messages"}
	if storesMessage {
		need.Disk = journal.ForMessages
	}
	_, err := tx.Write(need, do)
	return err
}
