package scheduler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// Whereabouts is the result of Search: the state and location of a message that was sent with a delay.
type Whereabouts struct {
	// Status is OK if the message is pending, ALREADY_DELIVERED if it is in its queue, NOT_PENDING if it was recalled
	// or replaced or its topic was deleted or purged, and HANDLE_NOT_FOUND if the message is unknown.
	Status   protocol.Status
	Place    codec.DelayedPlace // from the newest record; with NOT_PENDING, possibly from an older one
	Position uint64             // log position of that record
	Offset   uint64             // queue offset, with ALREADY_DELIVERED
	BornMs   int64
	DueMs    int64 // due time on the wall clock, with OK
	Replaced bool  // with NOT_PENDING: the message is known to have been replaced
}

// withdrawn returns the whereabouts of the message whose record is at, if it will never be delivered.
func (at *located) withdrawn(how delay.Withdrawal) Whereabouts {
	return Whereabouts{Status: protocol.NotPending, Place: at.place, Position: at.position, BornMs: at.bornMs, Replaced: how == delay.Replaced}
}

// ErrSearchLimit reports that Search gave up after MostFires records and MostTracedBytes. The message is not pending,
// but may have been delivered earlier.
var ErrSearchLimit = errors.New("not found")

var errKeepsMoving = errors.New("a delayed message has moved several times during the search")

func searchLimit(fires int) error {
	return fmt.Errorf("%w: it is not delayed any more, and not among the last %d deliveries of delayed messages; a message that was delayed is found by the name that send or reschedule gave it",
		ErrSearchLimit, fires)
}

// Query names a delayed message to search for, and receives the result.
type Query struct {
	ID     codec.MessageID
	Handle codec.DelayHandle // 0 if it is unknown

	Found Whereabouts
	Err   error // ErrSearchLimit, the error of the context, or a temporary failure, such as a failed read

	original located
	endedAt  uint64 // the message's records up to this position are no longer pending
	skipped  error  // the failure to read a record that may be the message's
}

// Search finds a delayed message by id, even if retention or a RESCHEDULE has moved it. handle may be 0 if it is
// unknown. It is SearchAll for one message.
func (s *Scheduler) Search(ctx context.Context, id codec.MessageID, handle codec.DelayHandle) (Whereabouts, error) {
	q := Query{ID: id, Handle: handle}
	s.SearchAll(ctx, []*Query{&q})
	return q.Found, q.Err
}

// briefFireBytes limits what SearchBriefly reads of the FIRE records of one second.
const briefFireBytes = 128 << 10

// SearchBriefly tries to answer q at a cost that does not depend on the number of delayed messages. It finds a message
// that is pending in its original record, and usually one that was delivered, recalled or replaced. If it returns
// false, q needs SearchAll. It may wait for the disk.
func (s *Scheduler) SearchBriefly(ctx context.Context, q *Query) (found bool) {
	if s.answerAtOrigin(q) {
		return true
	}
	for _, second := range q.seconds() {
		if s.newSearch(ctx, []*Query{q}).firedIn(second, briefFireBytes) {
			return true
		}
	}
	return false
}

// mostSeconds is the number of seconds above which one scan of the whole index is cheaper than a scan of each.
const mostSeconds = 16

// SearchAll answers all queries. It tries each message's original record first, then the second in which the message
// is due according to its handle or that record, and then the part of the log that follows the record. As a last
// resort, it searches all pending messages and the deliveries since the message was sent. The queries share these
// scans, so many cost little more than one. SearchAll may wait for the disk.
func (s *Scheduler) SearchAll(ctx context.Context, queries []*Query) {
	bySecond := map[dueSecond][]*Query{}
	for _, q := range queries {
		if !s.answerAtOrigin(q) {
			for _, second := range q.seconds() {
				bySecond[second] = append(bySecond[second], q)
			}
		}
	}
	for second, due := range bySecond {
		if sc := s.newSearch(ctx, due); len(bySecond) <= mostSeconds {
			sc.inSecond(second)
		} else {
			sc.firedIn(second, math.MaxInt) // everywhere may not reach back that far
		}
	}
	s.newSearch(ctx, queries).traceBriefly()
	s.newSearch(ctx, queries).everywhere()
}

// answerAtOrigin reads the original record of q, and answers q if that record is pending or is known to have been
// recalled or replaced.
func (s *Scheduler) answerAtOrigin(q *Query) bool {
	q.Found = Whereabouts{Status: protocol.HandleNotFound}
	if q.original, _ = s.originalRecord(q.ID); !q.original.ok {
		return false
	}
	w, pending, withdrawn := s.stateOf(&q.original)
	if pending {
		if known, _ := s.confirmInIndex(&q.original); !known {
			return false
		}
	} else if !withdrawn {
		q.endedAt = q.original.position
		return false
	}
	q.Found = w
	return true
}

// dueSecond is a second on the clock of a kind of delay.
type dueSecond struct {
	kind delay.Kind
	unix int64
}

// seconds returns the seconds in which the message is or was due, as far as they are known.
func (q *Query) seconds() (seconds []dueSecond) {
	add := func(h codec.DelayHandle) { seconds = append(seconds, dueSecond{delay.Kind(h.Kind()), h.Second()}) }
	if q.Handle != 0 {
		add(q.Handle)
	}
	if q.original.ok {
		add(q.original.place.Handle())
	}
	return slices.Compact(seconds)
}

// stateOf returns the whereabouts of the message whose record is at. They are valid only if the record is pending, or
// is known to have been withdrawn. Otherwise the message may have been delivered, or have moved to another record.
func (s *Scheduler) stateOf(at *located) (w Whereabouts, pending, withdrawn bool) {
	s.o.Hold(func(tx *journal.Tx) {
		how := tx.State.Delayed.Withdrawn(at.place.Number)
		w, pending, withdrawn = at.withdrawn(how), tx.State.Delayed.Pending(at.place.Number), how != delay.NotKnownWithdrawn
		if pending && tx.State.Delayed.Kept(at.place.Topic, at.position) {
			w.Status, w.DueMs = protocol.OK, s.toWallMs(at.place.Kind, at.place.DueMs)
		}
	})
	return w, pending, withdrawn
}

// search is a scan for several messages.
type search struct {
	s    *Scheduler
	ctx  context.Context
	open map[uint32][]*Query // the unanswered queries, by the mark of their id
}

func (s *Scheduler) newSearch(ctx context.Context, queries []*Query) search {
	open := map[uint32][]*Query{}
	for _, q := range queries {
		if q.Found.Status == protocol.HandleNotFound {
			open[q.ID.Mark()] = append(open[q.ID.Mark()], q)
		}
	}
	return search{s, ctx, open}
}

// answer gives w to all queries for its message.
func (sc search) answer(w Whereabouts) {
	mark := w.Place.ID.Mark()
	sc.open[mark] = slices.DeleteFunc(sc.open[mark], func(q *Query) bool {
		if q.ID == w.Place.ID {
			q.Found = w
		}
		return q.ID == w.Place.ID
	})
	if len(sc.open[mark]) == 0 {
		delete(sc.open, mark)
	}
}

// inSecond searches the pending and delivered messages with a due time in a second. It leaves failures to everywhere.
func (sc search) inSecond(second dueSecond) {
	for moved, round := true, 0; moved && round < locateRounds && len(sc.open) > 0; round++ {
		moved = false
		_ = sc.s.Index.Each(second.kind, second.unix*1000, second.unix*1000+1000, sc.amongPending(&moved))
		sc.firedIn(second, math.MaxInt)
	}
}

// firedIn searches at most mostBytes of the deliveries of a second, and reports whether all queries are answered.
func (sc search) firedIn(second dueSecond, mostBytes int) bool {
	if len(sc.open) > 0 {
		oldest, newest, _ := sc.s.firesOf(second.kind, second.unix)
		_, _ = sc.amongFired(oldest, newest, maxFiresPerSecond, mostBytes)
	}
	return len(sc.open) == 0
}

// everywhere searches all pending messages, and those that were delivered since the oldest open query's message was
// sent. It answers every query.
func (sc search) everywhere() {
	var missing, err error
	var unread uint64
	moved := true
	for round := 0; moved && round < locateRounds && len(sc.open) > 0; round++ {
		moved, missing = false, sc.s.Index.Missing() // a repair may end during the scan
		missing = errors.Join(missing, sc.s.Index.ScanAll(sc.amongPending(&moved)))
		if len(sc.open) == 0 {
			return
		}
		missing = cmp.Or(missing, sc.s.Index.Missing())
		oldest, newest := uint64(math.MaxUint64), uint64(0)
		sc.eachOpen(func(_ *Query, born uint64) { oldest = min(oldest, born) })
		sc.s.o.Hold(func(tx *journal.Tx) { newest = tx.State.Delayed.LastFire() })
		unread, err = sc.amongFired(oldest, newest, sc.s.MostFires, math.MaxInt)
	}
	if moved {
		missing = cmp.Or(missing, errKeepsMoving)
	}
	var beyondLimit []*Query
	sc.eachOpen(func(q *Query, born uint64) {
		if q.Err = cmp.Or(sc.ctx.Err(), missing, q.skipped); q.Err == nil && unread >= born {
			q.Err = err
		}
		// If retention has deleted the original record meanwhile, it may also have deleted the record of the delivery.
		switch at := &q.original; {
		case !at.ok || at.position < sc.s.j.Log().First():
		case q.Err == nil:
			q.Found = at.withdrawn(delay.NotKnownWithdrawn)
		case errors.Is(q.Err, ErrSearchLimit):
			beyondLimit = append(beyondLimit, q)
		}
	})
	sc.trace(beyondLimit, sc.s.MostTracedBytes)
	for _, q := range beyondLimit {
		if q.Found.Status != protocol.HandleNotFound {
			q.Err = nil
		}
	}
}

// eachOpen calls do for each unanswered query, with the position at which its message was first stored.
func (sc search) eachOpen(do func(q *Query, born uint64)) {
	for _, queries := range sc.open {
		for _, q := range queries {
			_, born := q.ID.Birth()
			do(q, born)
		}
	}
}

// candidateAt reads a record whose id has the mark of open queries. If that fails, their messages may still exist.
func (sc search) candidateAt(position uint64, mark uint32) located {
	at, err := sc.s.recordAt(position)
	if err != nil && position >= sc.s.j.Log().First() {
		for _, q := range sc.open[mark] {
			q.skipped = fmt.Errorf("the delayed message at position %d cannot be read", position)
		}
	}
	return at
}

// amongPending returns a function that checks entries of the index. It sets *moved if it finds that a record has ended,
// because the message may just have moved to one that the scan misses.
func (sc search) amongPending(moved *bool) func(delay.Entry) bool {
	return func(x delay.Entry) bool {
		queries := sc.open[x.Mark]
		if slices.ContainsFunc(queries, func(q *Query) bool { return q.endedAt < x.Position }) {
			at := sc.candidateAt(x.Position, x.Mark)
			for _, q := range queries {
				if at.ok && at.place.ID == q.ID {
					if w, pending, withdrawn := sc.s.stateOf(&at); pending || withdrawn {
						sc.answer(w)
						break
					}
				} else if x.Position >= sc.s.j.Log().First() { // a deleted record may have been the message's
					continue
				}
				if q.endedAt < x.Position {
					q.endedAt, *moved = x.Position, true
				}
			}
		}
		return len(sc.open) > 0 && sc.ctx.Err() == nil
	}
}

// amongFired searches the FIRE records from the position newest back to oldest. It fails with ErrSearchLimit after
// mostRecords records or mostBytes bytes. After a failure, unread is the newest record that it has not searched.
func (sc search) amongFired(oldest, newest uint64, mostRecords, mostBytes int) (unread uint64, err error) {
	var r fireReader
	log := sc.s.j.Log()
	for n := 0; len(sc.open) > 0 && newest != 0 && newest >= max(oldest, log.First()); n++ {
		switch {
		case sc.ctx.Err() != nil:
			return newest, sc.ctx.Err()
		case n == mostRecords || mostBytes <= 0:
			return newest, searchLimit(n)
		case !r.read(log, newest):
			if newest < log.First() { // retention has just deleted the segment
				return 0, nil
			}
			return newest, fmt.Errorf("the delivery of delayed messages at position %d cannot be read", newest)
		}
		_ = r.fire.Each(func(run *codec.FireRun, entries []codec.FireEntry) bool {
			for i := range entries {
				if sc.open[entries[i].Mark] == nil {
					continue
				}
				if at := sc.candidateAt(entries[i].Position, entries[i].Mark); at.ok {
					w := Whereabouts{Status: protocol.AlreadyDelivered, Place: at.place, Position: at.position, Offset: run.Offset + uint64(i), BornMs: at.bornMs}
					if run.Dropped {
						w.Status = protocol.NotPending
					}
					sc.answer(w)
				}
			}
			return len(sc.open) > 0
		})
		newest, mostBytes = r.fire.Previous, mostBytes-len(r.raw)
	}
	return 0, nil
}
