// Package state is the state of the broker: what the records of the log say when they are applied in order. It reads no
// clock, no file and no settings. A snapshot is a file with a row for each
// topic, group, session and message that the state has.
package state

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"github.com/leasemq/leasemq/access"
	"github.com/leasemq/leasemq/assign"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/dedup"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// State is the state of the broker as a function of the log's records. The running broker, recovery and the shadow of
// the tests drive the same methods. A record is applied when it is appended, in log order. Whoever appends has the lock
// that guards all of it, but for heartbeat.Live.
//
// Records carry outcomes (tokens, deadlines, when a message is visible again), so applying one reads no clock, no
// settings and no random number. A record that does not fit the state does nothing, is counted (records_misfit), and
// is fatal in tests.
//
// Not part of the state, because they are made from it or need not survive: queue index files, timers, parked requests
// and whose turn it is (package broker), and when a session was heard of last (heartbeat.Live).
type State struct {
	Topics   *Topics
	Sessions *heartbeat.Registry
	Leases   *lease.Table
	Stored   *dedup.Table // sends
	Delayed  *delay.Table
	Users    *access.Table
	Assigned *assign.Table // queues of assigned groups

	Schedules Schedules

	LeaseMs int64 // stamp of the newest record
	WallMs  int64
	Epoch   uint32
	Clocks  *codec.WallClock // the newest WALL_CLOCK record; nil: there was none

	// Delivered is told of each run of delayed messages that got their offsets. nil: nobody is.
	Delivered func(h *codec.Header, run *codec.FireRun, entries []codec.FireEntry) error

	format      atomic.Uint32                    // see Format
	records     map[codec.Type]codec.StateRecord // memory to decode into
	violations  uint64
	OnViolation func(string)
}

// New makes the state of an empty log with segments of that many bytes.
func New(segmentBytes uint64, onViolation func(string)) *State {
	st := &State{
		Sessions: heartbeat.New(), Leases: lease.New(), Stored: dedup.New(), Delayed: delay.NewTable(segmentBytes), Users: access.New(), Assigned: assign.New(),
		records: map[codec.Type]codec.StateRecord{}, OnViolation: onViolation,
	}
	st.Topics = newTopics(st.violate)
	st.Sessions.OnViolation = onViolation
	st.Leases.OnViolation = onViolation
	st.Stored.OnViolation = onViolation
	st.Delayed.OnViolation = onViolation
	st.Users.OnViolation = onViolation
	st.Assigned.OnViolation = onViolation
	return st
}

func (st *State) violate(format string, args ...any) {
	st.violations++
	if st.OnViolation != nil {
		st.OnViolation(fmt.Sprintf(format, args...))
	}
}

// TotalViolations is how many records did not fit the state.
func (st *State) TotalViolations() uint64 {
	return st.violations + st.Sessions.Violations() + st.Leases.Violations() + st.Stored.Violations() + st.Delayed.Violations() + st.Users.Violations() + st.Assigned.Violations()
}

// Stamp notes the clocks of a record, which never fall.
func (st *State) Stamp(h *codec.Header) {
	st.LeaseMs = max(st.LeaseMs, h.LeaseMs)
	st.WallMs = max(st.WallMs, h.WallMs)
}

// Apply decodes a record and applies it. The error means that the record cannot be read, which its
// checksum should have told before.
func (st *State) Apply(h *codec.Header, assigned, payload []byte) error {
	st.Stamp(h)
	switch h.Type {
	case codec.TypeEpoch:
		st.StartEpoch(h)
	case codec.TypeMessage:
		p := codec.ParseMessagePlace(assigned)
		st.Message(h, &p, payload)
	case codec.TypeCopy:
		p := codec.ParseMessagePlace(assigned)
		st.Topics.Copied(&p, IndexEntry(h, &p, payload))
	case codec.TypeDelayed:
		p := codec.ParseDelayedPlace(assigned)
		st.delay(h, &p, payload)
	case codec.TypeClock:
		st.Stored.Age(h.WallMs)
	case codec.TypeSegmentEnd, codec.TypeCleanStop, codec.TypeEntry, codec.TypeMembers:
	default:
		return st.applyState(h, payload)
	}
	return nil
}

// applyState decodes a record of state and applies it.
func (st *State) applyState(h *codec.Header, payload []byte) error {
	r := st.records[h.Type]
	if r == nil {
		if r = codec.NewStateRecord(h.Type); r == nil {
			return fmt.Errorf("record type %d at %d is unknown", h.Type, h.Position)
		}
		st.records[h.Type] = r
	}
	err := r.Decode(payload)
	if err == nil {
		err = st.Change(h, r)
	}
	if err != nil {
		return fmt.Errorf("record of type %d at %d: %w", h.Type, h.Position, err)
	}
	return nil
}

// Change applies a record of state.
func (st *State) Change(h *codec.Header, record codec.StateRecord) error {
	switch r := record.(type) {
	case *codec.Format:
		return st.setFormat(r)
	case *codec.Topic:
		st.topic(h, r)
	case *codec.TopicRules:
		return st.topicRules(h, r)
	case *codec.Group:
		st.group(h, r)
	case *codec.GroupRules:
		err := st.Sessions.GroupRules(r, h.WallMs, st.Leases.NewestToken())
		st.setKeyRules(r.ID)
		return err
	case *codec.KeyLimit:
		if _, ok := st.Sessions.GroupByID(r.Group); !ok {
			st.violate("limit of a key of group %d, which there is not", r.Group)
			return nil
		}
		st.Leases.ApplyKeyLimit(r)
	case *codec.KeyHolds:
		st.Leases.ApplyKeyHolds(r)
	case *codec.KeyStartRow:
		st.Leases.ApplyKeyStart(r)
	case *codec.LeaseKeys:
		st.Leases.ApplyLeaseKeys(r, h.LeaseMs)
	case *codec.Retain:
		st.retain(h, r)
	case *codec.Keep:
		st.Leases.Keep(r, h.LeaseMs)
	case *codec.Subscribe:
		st.Leases.Subscribe(r)
		// A group that is bound without a session must keep its new messages. Before format 7 only sessions wrote this
		// record, and for a group with a session the call does nothing.
		st.Sessions.HoldAnew(r.Group, h.WallMs)
	case *codec.Reset:
		if slot, ok := st.Leases.Reset(r, h.LeaseMs, st.Topics.begin); ok { // what is given out again waits for the group's consumers
			st.Sessions.HoldAnew(st.Leases.At(slot).Group, h.WallMs)
		}
	case *codec.Filter:
		st.Leases.SetFilter(r)
	case *codec.Grant:
		st.grant(h, r, func(holder uint32) { st.Leases.Grant(r, h.Epoch, h.LeaseMs, holder) })
	case *codec.GrantByKey:
		st.grant(h, &r.Grant, func(holder uint32) { st.Leases.GrantByKey(r, h.Epoch, h.LeaseMs, holder) })
	case *codec.Settle:
		st.Leases.Settle(r, h.LeaseMs)
	case *codec.Change:
		st.changeLeases(h, r)
	case *codec.Expire:
		st.Leases.Expire(r, h.LeaseMs)
	case *codec.Abandon:
		st.Leases.Abandon(r, h.LeaseMs)
	case *codec.Unreadable:
		st.Leases.Unreadable(r)
	case *codec.Attempts:
		st.Leases.Attempted(r, h.Position)
	case *codec.History:
		st.Leases.History(r, h.Position)
	case *codec.Checkpoint:
		st.Leases.Checkpoint(r, h.Position)
	case *codec.RetryNow:
		st.Leases.RetryNow(r)
	case *codec.Retry:
		st.Leases.Retry(r, h.LeaseMs)
		if slot, ok := st.Leases.SlotOf(r.Sub); ok { // what is given out again waits for the group's consumers
			st.Sessions.HoldAnew(st.Leases.At(slot).Group, h.WallMs)
		}
	case *codec.Discard:
		st.Leases.Discard(r, h.LeaseMs)
	case *codec.Published:
		st.Leases.Published(r)
	case *codec.SessionStart:
		st.Sessions.StartSession(r, h.LeaseMs)
	case *codec.Join:
		st.join(r)
	case *codec.Assign:
		st.Assigned.Assign(r)
		st.Sessions.Assigned(r.Group)
	case *codec.Commit:
		st.Leases.Commit(r, h.LeaseMs)
	case *codec.SessionOwner:
		st.Sessions.Owner(r)
	case *codec.User:
		st.Users.Apply(r)
	case *codec.SessionEnd:
		st.endSession(h, r)
	case *codec.Fire:
		return st.fire(h, r)
	case *codec.Recall:
		st.recall(r)
	case *codec.Schedule:
		st.schedule(r)
	case *codec.Tick:
		st.tick(r)
	case *codec.Forget:
		st.Stored.ForgetSequences(int(r.Chunks))
	case *codec.WallClock:
		clocks := *r
		st.Clocks = &clocks
	default:
		return fmt.Errorf("nothing applies a %T", record)
	}
	return nil
}

// Appended is message for one that was just appended, whose slots are known.
func (st *State) Appended(h *codec.Header, p *codec.MessagePlace, topicSlot, queueSlot uint32, s *Sending) {
	st.Stamp(h)
	st.Topics.queues.Mut(queueSlot).Next++
	st.Topics.messages++
	st.Sent(topicSlot, s, dedup.Place{Queue: p.Queue, Offset: p.Offset, ID: p.ID}, h.WallMs)
	if s.Keyed {
		st.noteJob(topicSlot, s.Key, dedup.Job{TagHash: p.TagHash})
	}
}

// Message applies a MESSAGE record. It is false when the topic was deleted later.
func (st *State) Message(h *codec.Header, p *codec.MessagePlace, payload []byte) bool {
	slot, ok := st.Topics.message(p)
	if !ok {
		return false
	}
	s := sendingOf(payload)
	st.Sent(slot, &s, dedup.Place{Queue: p.Queue, Offset: p.Offset, ID: p.ID}, h.WallMs)
	if s.Keyed {
		st.noteJob(slot, s.Key, dedup.Job{TagHash: p.TagHash})
	}
	return true
}

// sendingOf is what a stored message says of itself so that its repetition is found out.
func sendingOf(payload []byte) Sending {
	producer, sequence, key := codec.Deduplicating(payload)
	s := Sending{Producer: producer, Sequence: sequence, Keyed: len(key) > 0}
	if s.Keyed {
		s.Key = dedup.Hash(key)
	}
	return s
}

// delay applies a DELAYED record.
func (st *State) delay(h *codec.Header, p *codec.DelayedPlace, payload []byte) {
	slot, ok := st.Topics.WithID(p.Topic)
	if !ok || int(p.Queue) >= len(st.Topics.QueuesOf(slot)) {
		st.violate("delayed message for queue %d of topic %d", p.Queue, p.Topic)
		return
	}
	st.Delayed.ApplyDelayed(p, h.Position, h.Length)
	if p.Replaces != 0 {
		st.MovedDelayed(p)
		return
	}
	s := sendingOf(payload)
	st.SentDelayed(slot, &s, p, h.WallMs)
}

// PlaceDelayed in the queue of a dedup.Place says that its offset is a message's handle for RECALL.
const PlaceDelayed = 1 << 15

const _ = uint(PlaceDelayed - protocol.MaxQueuesPerTopic)

// PlaceOfDelayed is what is kept of a delayed message to answer its repetition.
func PlaceOfDelayed(p *codec.DelayedPlace) dedup.Place {
	return dedup.Place{Queue: p.Queue | PlaceDelayed, Offset: uint64(p.Handle()), ID: p.ID}
}

// recall applies a RECALL record.
func (st *State) recall(r *codec.Recall) {
	st.Delayed.ApplyRecall(r)
	if r.UniqueKey != [2]uint64{} {
		st.Stored.FreeKey(r.Topic, r.UniqueKey)
	}
}

// fire applies a FIRE record, and tells of each run whose messages got offsets. A run of which a message is not
// pending any more does nothing: nobody is delivered twice.
func (st *State) fire(h *codec.Header, r *codec.Fire) error {
	var failed error
	err := r.Each(func(run *codec.FireRun, entries []codec.FireEntry) bool {
		if !st.fits(run, entries) {
			return true
		}
		for i := range entries {
			st.Delayed.Over(entries[i].Number, run.Topic, entries[i].Position, entries[i].Size)
		}
		if !run.Dropped {
			slot, _ := st.Topics.QueueSlot(run.Topic, run.Queue)
			st.Topics.queues.Mut(slot).Next += uint64(run.Count)
			st.Topics.messages += uint64(run.Count)
			for i := range entries {
				st.Stored.MoveDelayed(entries[i].Number, 0, run.Queue, run.Offset+uint64(i))
			}
			if st.Delivered != nil {
				failed = st.Delivered(h, run, entries)
			}
		}
		return failed == nil
	})
	st.Delayed.Fired(r, h.Position, h.WallMs)
	return errors.Join(err, failed)
}

// fits tells whether all messages of a run are pending, and its offsets are the next of its queue.
func (st *State) fits(run *codec.FireRun, entries []codec.FireEntry) bool {
	for i := range entries {
		if !st.Delayed.Pending(entries[i].Number) {
			st.violate("delayed message %d is delivered, which is not pending", entries[i].Number)
			return false
		}
	}
	if run.Dropped {
		return true
	}
	slot, ok := st.Topics.QueueSlot(run.Topic, run.Queue)
	if !ok || st.Topics.Queue(slot).Next != run.Offset {
		st.violate("delayed messages are delivered to queue %d of topic %d at offset %d", run.Queue, run.Topic, run.Offset)
		return false
	}
	return true
}

// Sending is what a message says of itself so that its repetition is found out.
type Sending struct {
	Producer, Sequence uint64
	Key                dedup.KeyHash
	Keyed              bool
}

// Sent notes where a message was stored.
func (st *State) Sent(topicSlot uint32, s *Sending, at dedup.Place, wallMs int64) {
	if s.Producer != 0 {
		st.Stored.ApplySequence(s.Producer, s.Sequence, at, wallMs)
	}
	if s.Keyed {
		x := st.Topics.At(topicSlot)
		if x.Rules.UniqueUntil != protocol.UniqueUntilWindow { // the record proves that KeyTaken has found the key free
			st.Stored.ForgetKey(x.ID, s.Key)
		}
		st.Stored.ApplyKey(x.ID, s.Key, at, int64(x.UniqueKeyMs), wallMs)
	}
	if s.Producer == 0 && !s.Keyed {
		st.Stored.Age(wallMs)
	}
}

func (st *State) StartEpoch(h *codec.Header) {
	st.Epoch = h.Epoch
	st.Leases.StartEpoch(h.Epoch, h.Position)
	st.Delayed.StartEpoch(h.Epoch)
	st.undoUnsentTicks()
}

func (st *State) topic(h *codec.Header, r *codec.Topic) {
	slot, ok := st.Topics.apply(r)
	if !ok {
		return
	}
	switch r.Op {
	case codec.OpUpdate:
		st.Leases.GrowTopic(r.ID, int(r.Queues))
	case codec.OpPurge:
		st.Stored.DropTopic(r.ID)
		st.Delayed.EmptyTopic(r.ID, h.Position)
		st.Leases.Renew(r.ID, st.Topics.ends(slot))
	case codec.OpDelete:
		st.Stored.DropTopic(r.ID)
		st.Delayed.DropTopic(r.ID)
		st.Schedules.dropTopic(r.ID)
		st.Leases.Drop(0, r.ID)
		for _, n := range st.Assigned.OfTopic(r.ID) {
			st.Sessions.Assigned(n.Group)
		}
		st.Assigned.DropTopic(r.ID)
	}
}

// join has a session take part in sharing the queues of a topic.
func (st *State) join(r *codec.Join) {
	s, live := st.Sessions.Session(r.Session)
	if _, ok := st.Topics.WithID(r.Topic); !ok || !live || s.Ended {
		st.violate("session %d takes part in topic %d", r.Session, r.Topic)
		return
	}
	st.Assigned.Join(assign.Name{Group: s.Group, Topic: r.Topic}, r.Session)
}

// livesIn tells whether a session lives and is one of a group.
func (st *State) livesIn(session uint64, group uint32) bool {
	s, ok := st.Sessions.Session(session)
	return ok && !s.Ended && s.Group == group
}

func (st *State) group(h *codec.Header, r *codec.Group) {
	if st.Sessions.Group(r, h.WallMs, st.Leases.NewestToken()) && r.Op == codec.OpDelete {
		st.Leases.Drop(r.ID, 0)
		st.Leases.DropKeyRules(r.ID)
	}
}

// retain removes old messages. What a group had not settled of them, and no copy keeps, is dropped.
func (st *State) retain(h *codec.Header, r *codec.Retain) {
	st.Topics.startAt(r.LogStart, func(topic uint32, q uint16, offset uint64) {
		if slot, ok := st.Topics.QueueSlot(topic, q); ok && offset < st.Topics.Queue(slot).Begin {
			st.Leases.DropMessage(topic, q, offset, h.LeaseMs)
		}
	})
	if r.LogStart > 0 {
		st.Delayed.StartAt(r.LogStart)
	}
	for i := range r.Queues {
		x := &r.Queues[i]
		if q, before, ok := st.Topics.retain(x); ok {
			st.Leases.Retain(x.Topic, x.Queue, before, x.Begin, h.LeaseMs, func(offset uint64) bool {
				_, kept := st.Topics.CopyAt(q, offset)
				return kept
			})
		}
	}
}

// setKeyRules tells the leases what a group does by key.
func (st *State) setKeyRules(group uint32) {
	g, ok := st.Sessions.GroupByID(group)
	if !ok {
		return
	}
	limit := func(v uint32) uint32 {
		if v == 0 {
			return lease.NoLimit
		}
		return v
	}
	var rate lease.GroupRate
	if g.Rules.MaxRate != 0 {
		rate = lease.GroupRate{Starts: g.Rules.MaxRate, PerMs: g.Rules.RatePerMs}
	}
	st.Leases.SetKeyRules(group, lease.KeyRules{
		Rate:    rate,
		Ordered: g.Rules.Ordered, HoldDead: g.Rules.OnDead == protocol.OnDeadHold,
		KeyLimit: lease.KeyLimit{Running: limit(g.Rules.MaxPerKey), PerSecond: limit(g.Rules.MaxKeyRate)},
	})
}

func (st *State) grant(h *codec.Header, r *codec.Grant, apply func(holder uint32)) {
	s, ok := st.Sessions.Session(r.Session)
	if !ok || s.Ended {
		st.violate("grant to session %d, which does not live", r.Session)
		return
	}
	apply(s.Slot)
}

func (st *State) changeLeases(h *codec.Header, r *codec.Change) {
	s, ok := st.Sessions.Session(r.Session)
	if !ok || s.Ended {
		st.violate("change by session %d, which does not live", r.Session)
		return
	}
	st.Leases.Change(r, h.LeaseMs, s.Slot)
}

// endSession ends a session and releases its leases, in one record: nothing can come between.
func (st *State) endSession(h *codec.Header, r *codec.SessionEnd) {
	if slot, ok := st.Sessions.EndSession(r, h.LeaseMs, h.WallMs); ok {
		st.Leases.EndSession(r.Releases, h.LeaseMs, slot, r.Cause != codec.EndLeft)
		st.Assigned.EndSession(r.Session)
	}
}

// sessionID is the id of the session in a slot.
func (st *State) sessionID(slot uint32) uint64 { return st.Sessions.SessionAt(slot).ID }

// Hash is a hash of each part of the state.
type Hash [8]uint64

// Hash is the same for equal states. It walks everything.
func (st *State) Hash() Hash {
	h := Hash{st.Topics.hash(), st.Sessions.Hash(), st.Leases.Hash(st.sessionID), st.Stored.Hash(), st.Delayed.Hash()}
	if st.Clocks != nil {
		h[5] = xxhash.Sum64(st.Clocks.Append(nil))
	}
	h[0] ^= st.Schedules.hash()
	h[5] ^= uint64(st.Format())
	h[6], h[7] = st.Users.Hash(), st.Assigned.Hash()
	return h
}

// Audit recomputes what the state counts and links.
func (st *State) Audit() error {
	if err := st.Topics.audit(); err != nil {
		return fmt.Errorf("topics: %w", err)
	}
	if err := st.Sessions.Audit(); err != nil {
		return fmt.Errorf("sessions: %w", err)
	}
	if err := st.Leases.Audit(); err != nil {
		return fmt.Errorf("leases: %w", err)
	}
	if err := st.Stored.Audit(); err != nil {
		return fmt.Errorf("stored sends: %w", err)
	}
	if err := st.Delayed.Audit(); err != nil {
		return fmt.Errorf("delayed messages: %w", err)
	}
	if err := st.auditBegins(); err != nil {
		return err
	}
	if err := st.Assigned.Audit(st.livesIn); err != nil {
		return fmt.Errorf("assigned queues: %w", err)
	}
	var held, leased uint64
	for _, id := range st.Sessions.LiveOf(0) {
		s, _ := st.Sessions.Session(id)
		held += uint64(st.Leases.Held(s.Slot))
	}
	for _, slot := range st.Leases.Subs() {
		leased += st.Leases.At(slot).Leased
	}
	if held != leased {
		return fmt.Errorf("%d leases, live sessions hold %d", leased, held)
	}
	return nil
}

// auditBegins looks whether everything unsettled is still there: at or behind the beginning of its queue, or copied.
func (st *State) auditBegins() error {
	for _, slot := range st.Leases.Subs() {
		sub := st.Leases.At(slot)
		for i, q := range st.Topics.queueOf[st.Topics.SlotOf(sub.Topic)] {
			begin := st.Topics.Queue(q).Begin
			if next := st.Leases.Position(slot, uint16(i)).Next; next < begin {
				return fmt.Errorf("subscription %d queue %d is at %d, the queue begins at %d", sub.ID, i, next, begin)
			}
			var err error
			st.Leases.UnsettledBetween(slot, uint16(i), 0, begin, func(offset uint64) bool {
				if _, ok := st.Topics.CopyAt(q, offset); !ok {
					err = fmt.Errorf("subscription %d queue %d: offset %d is unsettled and gone, the queue begins at %d", sub.ID, i, offset, begin)
				}
				return err == nil
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}
