package scheduler

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/protocol"
)

// finder finds the messages of one RECALL or RESCHEDULE, and has each decided. A message is found by its id, which
// says where its record was stored first, or, if it lies elsewhere by now, by the second in which it is due, which
// its handle says. Both may wait for the disk. Then decide looks under the journal's lock whether the message is
// pending, and that is what counts.
type finder struct {
	s       *Scheduler
	ctx     context.Context
	topic   uint32
	refs    []protocol.DelayRef
	results []protocol.DelayResult
	born    []bool // that there was such a message is known

	// decide tries entry i with the record that was found of it. It is false when that is not pending any more: the
	// message is over, or was moved.
	decide func(i int, at *located, res *protocol.DelayResult) bool
}

func (s *Scheduler) find(ctx context.Context, topic uint32, refs []protocol.DelayRef,
	decide func(i int, at *located, res *protocol.DelayResult) bool) []protocol.DelayResult {
	f := finder{s: s, ctx: ctx, topic: topic, refs: refs, results: make([]protocol.DelayResult, len(refs)), born: make([]bool, len(refs)), decide: decide}
	f.run()
	return f.results
}

func (f *finder) handle(i int) codec.DelayHandle { return codec.DelayHandle(f.refs[i].Handle) }

// run decides all entries, unless its context ends. Most messages lie where they were stored. The others are looked
// for together if they are due in the same second: what has to be read for one of them is read for all.
func (f *finder) run() {
	var rest []int
	for i := range f.refs {
		if f.ctx.Err() != nil {
			return
		}
		if !f.whereStored(i) {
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
		f.ofSecond(rest[:n:n])
		rest = rest[n:]
	}
}

// whereStored decides an entry by the record that was stored first, if that can be done.
func (f *finder) whereStored(i int) (decided bool) {
	s, res := f.s, &f.results[i]
	at, readable := s.recordOf(codec.MessageID(f.refs[i].MessageID))
	f.born[i] = at.ok
	switch {
	case readable && !at.ok:
		res.Status = protocol.HandleNotFound
		return true
	case readable && at.place.Topic != f.topic:
		res.Status = protocol.Invalid
		return true
	case !at.ok || at.place.Handle() != f.handle(i) || !s.isPending(at.place.Number):
		return false
	}
	known, whole := s.confirmed(&at)
	if !known && !whole {
		res.Status = protocol.Unreadable
		return true
	}
	return known && f.decide(i, &at, res)
}

// locateRounds is how often messages are looked for that are not pending where they were found: they may have been
// moved meanwhile.
const locateRounds = 3

// ofSecond decides entries whose handles are of one second and in order.
func (f *finder) ofSecond(open []int) {
	moved := true
	for round := 0; moved && round < locateRounds; round++ {
		open, moved = f.elsewhere(open)
	}
	f.tellEnded(open)
}

// elsewhere looks in the index where messages lie now. It returns the entries that are not decided; moved tells
// whether to look again.
func (f *finder) elsewhere(open []int) (left []int, moved bool) {
	s, first := f.s, f.handle(open[0])
	from := first.Second() * 1000
	err := s.Index.Each(delay.Kind(first.Kind()), from, from+1000, func(x delay.Entry) bool {
		k, _ := slices.BinarySearchFunc(open, x.Mark, func(i int, mark uint32) int { return cmp.Compare(f.handle(i).Mark(), mark) })
		for k < len(open) && f.handle(open[k]).Mark() == x.Mark {
			i := open[k]
			at, _ := s.recordAt(x.Position)
			switch {
			case !at.ok || at.place.ID != codec.MessageID(f.refs[i].MessageID) || !s.isPending(x.Number):
				k++
				continue
			case at.place.Topic != f.topic:
				f.results[i].Status = protocol.Invalid
			case !f.decide(i, &at, &f.results[i]):
				moved = true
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
	return open, moved && len(open) > 0
}

// whilePending calls do under the journal's lock if the message is still pending there; otherwise the request is not
// decided. do appends at most worst bytes, and message says that it stores a message. If the log's buffer is full,
// whilePending waits for room.
func (s *Scheduler) whilePending(ctx context.Context, at *located, worst int, message bool, res *protocol.DelayResult, do func(tx *journal.Tx)) (decided bool) {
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
				err = s.write(tx, worst, message, do)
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
		case <-time.After(claimPause):
		}
	}
}

// write calls do, which appends at most bytes, or returns why it may not. message says that do stores a message.
func (s *Scheduler) write(tx *journal.Tx, bytes int, message bool, do func(tx *journal.Tx)) error {
	if s.o.DiskFor != nil && !s.o.DiskFor(bytes, message) {
		return &protocol.RequestError{Status: protocol.StoreFull}
	}
	need := journal.Need{Bytes: bytes, Disk: journal.ForState, What: "delayed messages"}
	if message {
		need.Disk = journal.ForMessages
	}
	_, err := tx.Write(need, do)
	return err
}
