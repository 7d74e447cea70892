package scheduler

import (
	"cmp"
	"context"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/readfault"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/protocol"
)

// listBatch is the most index entries that List checks against the state in one hold of the journal lock.
const listBatch = 1024

// ListPlace is the position at which List starts. If Behind is 0, the list starts with the messages that are due at
// DueMs. Otherwise it continues a previous page: DueMs is from that page's last row, and Behind is its result next.
type ListPlace struct {
	DueMs  int64
	Behind uint64
}

// placeKindBit is the bit of ListPlace.Behind that holds the delay's kind. The lower bits hold the message's number.
const placeKindBit = 63

// startOf returns the due time at which the entries of one kind start, and the message number after which they start
// within that millisecond. Messages that are due in the same millisecond are listed in order of kind.
func (p ListPlace) startOf(kind delay.Kind) (dueMs int64, afterNumber uint64) {
	last := delay.Kind(p.Behind >> placeKindBit)
	switch {
	case p.Behind == 0 || kind > last:
		return p.DueMs, 0
	case kind < last:
		return p.DueMs + 1, 0
	}
	return p.DueMs, p.Behind &^ (1 << placeKindBit)
}

// listedRow is a row with the value of ListPlace.Behind that continues the list after it.
type listedRow struct {
	protocol.DelayedRow
	tag    string
	behind uint64
}

// List returns up to limit pending messages of a topic in order of due time, starting at from. next is the value of
// ListPlace.Behind for the following page, or 0 if there is none. List reads the disk, and stops early if ctx ends.
func (s *Scheduler) List(ctx context.Context, topic uint32, from ListPlace, limit int) (rows []protocol.DelayedRow, next uint64, err error) {
	return s.ListMatching(ctx, topic, Match{}, from, limit)
}

// Match selects messages by the codec.TagHash of their tag and of their order key. A zero field selects all.
type Match struct{ TagHash, OrderHash uint64 }

func (m Match) selects(x *delay.Entry) bool {
	return (m.TagHash == 0 || m.TagHash == x.TagHash) && (m.OrderHash == 0 || m.OrderHash == x.OrderHash)
}

// ListMatching is List for the messages that match selects.
func (s *Scheduler) ListMatching(
	ctx context.Context, topic uint32, match Match, from ListPlace, limit int,
) (rows []protocol.DelayedRow, next uint64, err error) {
	page, err := s.ListPage(ctx, topic, match, from, limit)
	return page.Rows, page.Next, err
}

// ListPage is like ListMatching, but also returns the tags of the rows. It does not set Pending.
func (s *Scheduler) ListPage(
	ctx context.Context, topic uint32, match Match, from ListPlace, limit int,
) (page protocol.ListDelayedAnswer, err error) {
	if limit == 0 {
		return page, nil
	}
	var list []listedRow
	for kind := range delay.Kind(delay.Kinds) {
		ofKind, err := s.listKind(ctx, kind, topic, match, from, limit)
		if err != nil {
			return page, err
		}
		list = append(list, ofKind...)
	}
	slices.SortStableFunc(list, func(x, y listedRow) int { return cmp.Compare(x.DueMs, y.DueMs) })
	if len(list) >= limit { // there may be more
		list = list[:limit]
		page.Next = list[limit-1].behind
	}
	for i := range list {
		page.Rows, page.Tags = append(page.Rows, list[i].DelayedRow), append(page.Tags, list[i].tag)
	}
	return page, nil
}

func (s *Scheduler) listKind(
	ctx context.Context, kind delay.Kind, topic uint32, match Match, from ListPlace, limit int,
) (rows []listedRow, err error) {
	fromMs, afterNumber := from.startOf(kind)
	if kind == delay.Duration {
		fromMs = max(fromMs-s.j.Delay.AheadMs(), 0)
	}
	var batch []delay.Entry
	var failed error
	addRows := func() {
		keep := s.deliverable(batch)
		for i := range batch {
			if keep[i] && len(rows) < limit && failed == nil {
				row, ok, err := s.readRow(kind, &batch[i])
				if failed = err; ok {
					row.behind = uint64(kind)<<placeKindBit | batch[i].Number
					rows = append(rows, row)
				}
			}
		}
		batch = batch[:0]
	}
	err = s.Index.EachOfTopic(kind, topic, fromMs, afterNumber, func(x delay.Entry) bool {
		if match.selects(&x) {
			batch = append(batch, x)
		}
		if len(batch) >= min(listBatch, limit) {
			addRows()
		}
		return len(rows) < limit && failed == nil && ctx.Err() == nil
	})
	addRows()
	return rows, cmp.Or(failed, err)
}

// deliverable reports for each entry whether its message is still pending in a topic that was not deleted or purged.
func (s *Scheduler) deliverable(entries []delay.Entry) []bool {
	keep := make([]bool, len(entries))
	s.o.Hold(func(tx *journal.Tx) {
		for i := range entries {
			x := &entries[i]
			keep[i] = tx.State.Delayed.Pending(x.Number) && tx.State.Delayed.Kept(x.Topic, x.Position)
		}
	})
	return keep
}

// readRow reads the list row for x from the log. ok is false if the record is deleted or damaged. An error means that
// the read may work later.
func (s *Scheduler) readRow(kind delay.Kind, x *delay.Entry) (row listedRow, ok bool, err error) {
	at, err := s.recordAt(x.Position)
	if readfault.IsFailure(err) && !readfault.IsDamage(err) {
		return row, false, err
	}
	if !at.ok || at.place.Number != x.Number {
		return row, false, nil
	}
	p := &at.place
	head := s.readHead(&at)
	key, _ := codec.Keys(head)
	return listedRow{tag: string(codec.Tag(head)), DelayedRow: protocol.DelayedRow{
		Handle: uint64(p.Handle()), MessageID: p.ID, Calendar: kind == delay.Calendar, DueMs: uint64(s.toWallMs(p.Kind, p.DueMs)),
		BornMs: uint64(s.j.Delay.ShownMs(at.bornMs)), Queue: p.Queue, Bytes: at.size, Key: string(key),
	}}, true, nil
}
