package outcomes

import (
	"fmt"
	"iter"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/rowmap"
	"github.com/leasemq/leasemq/internal/container/slab"
)

// A tombstone remembers a finished message, so that late and repeated acks get a correct answer. A message that was
// acked after a single grant needs none, because its only receipt is the one that acked it. Every other finished entry
// becomes a tombstone when the cursor has passed it.
//
// A tombstone is kept for 24 hours, or until all tombstones together exceed MaxTombstoneBytes. The subscription with
// the most tombstones then loses its oldest one, so that a busy group does not displace those of a quiet group. The
// choice depends only on the records.
//
// Discarding a tombstone moves the subscription's horizon to the time at which that message finished. A receipt issued
// at or before the horizon gets the answer AlreadySettled, which does not say which token finished the message.

const (
	// TombstoneLifeMs is how long a tombstone is kept.
	TombstoneLifeMs = 24 * 60 * 60 * 1000
	// TombstoneBytes is the memory that the tombstone of one finished message takes: 32 bytes for the row, 4 for its
	// hash chain link and 2 to 4 for chain heads.
	TombstoneBytes = 40
	// MaxTombstoneBytes limits the memory of all tombstones. It is not configurable, because a replay must discard the
	// same tombstones.
	MaxTombstoneBytes = 256 << 20
	// EvictPerRecord is the maximum number of tombstones, and of results, that expire per record. A SETTLE record adds
	// no more than this.
	EvictPerRecord = 2 * 1024
)

// Tombstone remembers a finished message that had several grants or a lost grant, or that finished without an ack. It
// takes 32 bytes.
type Tombstone struct {
	Offset  uint64
	Token   uint64 // fencing token of the latest grant
	SinceMs int64  // when the message finished
	cursor  uint32 // cursor index, combined with notAckedBit and markBits
	next    uint32 // next newer tombstone of the same subscription
}

const (
	// notAckedBit is set in Tombstone.cursor if the message finished without an ack. markBits then hold its
	// codec.MarkKind, or 0 if that is unknown.
	notAckedBit = 1 << 31
	markShift   = 29
	markBits    = 3 << markShift
)

// NewTombstone returns the tombstone of a message that was acked.
func NewTombstone(cursor uint32, offset, token uint64, sinceMs int64) Tombstone {
	return Tombstone{Offset: offset, Token: token, SinceMs: sinceMs, cursor: cursor}
}

// SetNotAcked notes that the message finished without an ack. mark says how, or is 0 if that is unknown.
func (m *Tombstone) SetNotAcked(mark codec.MarkKind) {
	m.cursor |= notAckedBit | uint32(mark)<<markShift
}

// NotAcked reports whether the message finished without an ack.
func (m *Tombstone) NotAcked() bool { return m.cursor&notAckedBit != 0 }

// Mark returns how a message finished without an ack. It is 0 if that is unknown, or if the message was acked.
func (m *Tombstone) Mark() codec.MarkKind { return codec.MarkKind(m.cursor & markBits >> markShift) }

// Cursor returns the index of the message's cursor.
func (m *Tombstone) Cursor() uint32 { return m.cursor &^ (notAckedBit | markBits) }

// MapKey implements rowmap.Row.
func (m *Tombstone) MapKey() (cursor uint32, offset uint64) { return m.Cursor(), m.Offset }

// Endings holds the tombstones of all subscriptions, and the attempts at finished messages (attempts.go).
type Endings struct {
	// Max is the number of tombstones that fit MaxTombstoneBytes, unless a test lowers it.
	Max int

	tombstones  rowmap.Map[Tombstone, *Tombstone]
	attempts    rowmap.Map[Attempts, *Attempts]
	subs        []endingsOfSub // by slot
	live        int            // excludes the tombstones of dropped cursors
	bySize      sizeHeap
	numDropped  int // tombstones of dropped cursors, which are freed in steps
	onForgotten func(cursor uint32, offset uint64)
}

// endingsOfSub lists the tombstones of one subscription.
type endingsOfSub struct {
	list
	horizonMs int64
}

// NewEndings returns an empty table. It calls onForgotten when it discards the tombstone of a message that was not
// acked, unless the message's cursor was dropped.
func NewEndings(onForgotten func(cursor uint32, offset uint64)) *Endings {
	return &Endings{
		Max: MaxTombstoneBytes / TombstoneBytes, tombstones: rowmap.New[Tombstone](), attempts: rowmap.New[Attempts](),
		onForgotten: onForgotten,
	}
}

// AddSub prepares the slot of a new subscription.
func (s *Endings) AddSub(slot, id uint32) {
	for int(slot) >= len(s.subs) {
		s.subs = append(s.subs, endingsOfSub{})
	}
	s.subs[slot] = endingsOfSub{horizonMs: -1}
	s.bySize.register(slot, id)
}

// Dropped lists tombstones that only take memory. The indexes of their cursors may be reused when it is empty.
type Dropped struct{ first uint32 }

// DropSub removes the tombstones of a subscription. FreeDropped frees their memory.
func (s *Endings) DropSub(slot uint32) Dropped { return s.replaceList(slot, list{}, s.subs[slot].list) }

// DropCursors removes the tombstones of some of a subscription's cursors. FreeDropped frees their memory.
func (s *Endings) DropCursors(slot uint32, isDropped func(cursor uint32) bool) Dropped {
	var kept, gone list
	for i := s.subs[slot].head; i != 0; {
		m := s.tombstones.Rows.Mut(i)
		next := m.next
		m.next = 0
		if isDropped(m.Cursor()) {
			s.push(&gone, i)
		} else {
			s.push(&kept, i)
		}
		i = next
	}
	return s.replaceList(slot, kept, gone)
}

func (s *Endings) replaceList(slot uint32, kept, gone list) Dropped {
	s.subs[slot].list = kept
	s.live -= int(gone.count)
	s.numDropped += int(gone.count)
	s.bySize.resize(slot, kept.count)
	return Dropped{gone.head}
}

// FreeDropped frees up to limit tombstones of d, and returns the unused part of limit. If that is above 0, d is empty.
func (s *Endings) FreeDropped(d *Dropped, limit int) (left int) {
	for ; limit > 0 && d.first != 0; limit-- {
		i := d.first
		d.first = s.tombstones.Rows.At(i).next
		s.numDropped--
		s.free(i)
	}
	return limit
}

// Add stores a tombstone as the newest of its subscription. Trim must follow.
func (s *Endings) Add(slot uint32, m Tombstone) { s.link(slot, s.tombstones.Add(m)) }

// AddUnlisted stores a tombstone whose age among the others is not known yet. List must follow. Only snapshots of
// format version 1 need that.
func (s *Endings) AddUnlisted(m Tombstone) { s.tombstones.Add(m) }

// List makes an unlisted tombstone the newest of its subscription. It returns false if there is no such tombstone.
func (s *Endings) List(slot, cursor uint32, offset uint64) bool {
	i := s.tombstones.Find(cursor, offset)
	if i == 0 || s.tombstones.Rows.At(i).next != 0 || s.subs[slot].tail == i {
		return false
	}
	s.link(slot, i)
	return true
}

func (s *Endings) link(slot, i uint32) {
	l := &s.subs[slot].list
	s.push(l, i)
	s.live++
	s.bySize.resize(slot, l.count)
}

func (s *Endings) push(l *list, i uint32) {
	if l.tail != 0 {
		s.tombstones.Rows.Mut(l.tail).next = i
	} else {
		l.head = i
	}
	l.tail = i
	l.count++
}

// At returns the tombstone of a message, or nil if it has none. The caller must not modify it.
func (s *Endings) At(cursor uint32, offset uint64) *Tombstone {
	if i := s.tombstones.Find(cursor, offset); i != 0 {
		return s.tombstones.Rows.At(i)
	}
	return nil
}

// SetMark says how a message finished. It returns false unless the message has a tombstone without an ack or a mark.
func (s *Endings) SetMark(cursor uint32, offset uint64, mark codec.MarkKind) bool {
	if m := s.At(cursor, offset); m == nil || !m.NotAcked() || m.Mark() != 0 {
		return false
	}
	s.tombstones.Rows.Mut(s.tombstones.Find(cursor, offset)).SetNotAcked(mark)
	return true
}

// Of yields the tombstones of a subscription, oldest first. The caller must not modify them or the table.
func (s *Endings) Of(slot uint32) iter.Seq[*Tombstone] {
	return walk(s.tombstones.Rows, s.subs[slot].head)
}

func walk(rows *slab.Slab[Tombstone], head uint32) iter.Seq[*Tombstone] {
	return func(yield func(*Tombstone) bool) {
		for i := head; i != 0 && yield(rows.At(i)); i = rows.At(i).next {
		}
	}
}

// Len returns the number of tombstones of all subscriptions.
func (s *Endings) Len() int { return s.live }

// LenOf returns the number of tombstones of one subscription.
func (s *Endings) LenOf(slot uint32) uint32 { return s.subs[slot].count }

// NumRows returns how many tombstones and attempts take memory, including those of dropped cursors.
func (s *Endings) NumRows() (tombstones, attempts int) {
	return s.tombstones.Rows.Len(), s.attempts.Rows.Len()
}

// HorizonMs returns the latest finish time of any tombstone that a subscription has discarded, or -1 if there is none.
func (s *Endings) HorizonMs(slot uint32) int64 { return s.subs[slot].horizonMs }

// SetHorizon restores the horizon of a subscription from a snapshot.
func (s *Endings) SetHorizon(slot uint32, ms int64) { s.subs[slot].horizonMs = ms }

// KeepsAllSince reports whether a subscription still has the tombstones of all messages that finished at or after a
// time. If so, such a message that is done and has no tombstone had exactly one attempt.
func (s *Endings) KeepsAllSince(slot uint32, sinceMs int64) bool {
	horizonMs := s.HorizonMs(slot)
	return horizonMs < 0 || horizonMs < sinceMs
}

// Trim discards tombstones until they fit their memory limit. It always takes the oldest tombstone of the subscription
// that has the most.
func (s *Endings) Trim() {
	for s.live > s.Max {
		s.dropOldest(s.bySize.slots[0])
	}
}

// Expire discards up to EvictPerRecord tombstones of a subscription that are at least 24 hours old at stampMs.
func (s *Endings) Expire(slot uint32, stampMs int64) {
	for range EvictPerRecord {
		i := s.subs[slot].head
		if i == 0 || s.tombstones.Rows.At(i).SinceMs+TombstoneLifeMs > stampMs {
			return
		}
		s.dropOldest(slot)
	}
}

// dropOldest discards the oldest tombstone of a subscription and advances the subscription's horizon.
func (s *Endings) dropOldest(slot uint32) {
	sub := &s.subs[slot]
	i := sub.head
	m := s.tombstones.Rows.At(i)
	sub.horizonMs = max(sub.horizonMs, m.SinceMs)
	if m.NotAcked() {
		s.onForgotten(m.MapKey())
	}
	if sub.head = m.next; sub.head == 0 {
		sub.tail = 0
	}
	sub.count--
	s.live--
	s.bySize.resize(slot, sub.count)
	s.free(i)
}

// free frees tombstone i, which must be on no list, together with the attempts at its message.
func (s *Endings) free(i uint32) {
	s.ForgetAttempts(s.tombstones.Rows.At(i).MapKey())
	s.tombstones.Remove(i)
}

// Audit checks that every tombstone can be found and is on the list of its subscription, and that no attempts have
// outlived their message. fits says whether a subscription may have a tombstone. isFinished says whether a message
// without a tombstone is finished.
func (s *Endings) Audit(
	fits func(slot uint32, m *Tombstone) bool, isFinished func(cursor uint32, offset uint64) bool,
) error {
	rows, listed := s.tombstones.Rows, 0
	for slot, sub := range s.subs {
		id, n, last := s.bySize.id[slot], uint32(0), uint32(0)
		for i := sub.head; i != 0 && n <= sub.count; i = rows.At(i).next {
			if m := rows.At(i); !fits(uint32(slot), m) || s.tombstones.Find(m.MapKey()) != i {
				return fmt.Errorf("the tombstone of offset %d does not match its cursor in subscription %d",
					m.Offset, id)
			}
			n, last = n+1, i
		}
		if n != sub.count || last != sub.tail || s.bySize.size[slot] != n {
			return fmt.Errorf("subscription %d counts %d tombstones, but lists %d", id, sub.count, n)
		}
		listed += int(n)
		if n > 0 && s.bySize.Less(s.bySize.heapIndex[slot], 0) {
			return fmt.Errorf("subscription %d has more tombstones than the top of the heap", id)
		}
	}
	kept := listed + s.numDropped
	if listed != s.live || kept != rows.Len() || s.live > s.Max {
		return fmt.Errorf("tombstone counters differ (found/stored): live %d/%d, allocated %d/%d",
			listed, s.live, kept, rows.Len())
	}
	for p := range allAttempts(s.attempts.Rows) {
		if s.At(p.MapKey()) == nil && !isFinished(p.MapKey()) {
			return fmt.Errorf("the past attempts at offset %d have no finished message", p.Offset)
		}
	}
	return nil
}

// EndingsView is a frozen copy of Endings, which another goroutine may read without the journal lock.
type EndingsView struct {
	tombstones *slab.Slab[Tombstone]
	attempts   *slab.Slab[Attempts]
	subs       []endingsOfSub
}

// Freeze returns a view that later changes do not affect. It is valid until Thaw, and only one can exist at a time.
func (s *Endings) Freeze() *EndingsView {
	return &EndingsView{s.tombstones.Rows.Freeze(), s.attempts.Rows.Freeze(), slices.Clone(s.subs)}
}

// Thaw releases the view that Freeze returned.
func (s *Endings) Thaw() {
	s.tombstones.Rows.Thaw()
	s.attempts.Rows.Thaw()
}

// HorizonMs returns the horizon of a subscription.
func (v *EndingsView) HorizonMs(slot uint32) int64 { return v.subs[slot].horizonMs }

// Of yields the tombstones of a subscription, oldest first.
func (v *EndingsView) Of(slot uint32) iter.Seq[*Tombstone] {
	return walk(v.tombstones, v.subs[slot].head)
}

// Attempts yields the attempts at all finished messages, including those of dropped cursors, in no particular order.
func (v *EndingsView) Attempts() iter.Seq[*Attempts] { return allAttempts(v.attempts) }
