// Package state holds the broker's in-memory state, which is the result of applying the records of the log in order. It
// routes each record to the parts that it changes: the topics and schedules in this package, and the tables of packages
// heartbeat, lease, dedup, delay, access, assign and steptable. It also converts the state to and from the rows of a snapshot.
//
// These invariants hold:
//
//   - Only records change the state. Applying one reads no clock, file, setting or random number, so a replay gives the
//     same Hash whether it starts at a snapshot or at the first record.
//   - The offsets of a queue are consecutive, and topic ids are never reused.
//   - Every cursor is between the beginning and the end of its queue. An unfinished message below the beginning has a
//     copy in the log.
//   - Every lease is held by a live session.
//
// The package has no locks. The caller must hold the journal lock for every use of a State, except where a method says
// otherwise. Another goroutine may read a View without it.
package state

import (
	"cmp"
	"fmt"
	"sync/atomic"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/state/assign"
	"github.com/leasemq/leasemq/internal/state/bookings"
	"github.com/leasemq/leasemq/internal/state/dedup"
	"github.com/leasemq/leasemq/internal/state/keytable"
	"github.com/leasemq/leasemq/internal/state/steptable"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// State is the state of the broker, as a function of the log's records. The running broker, recovery and the shadow
// state of the tests all call the same methods. The broker applies a record when it appends it, in log order. The
// journal lock guards all of the state except heartbeat.Live.
//
// Records contain outcomes, such as tokens, deadlines and the time at which a message becomes visible again. A record
// that contradicts the state is a violation: it has no effect, is counted (records_misfit), and is fatal in tests.
//
// Some things are not part of the state, because they are derived from it or need not survive a restart: the queue
// index files, timers, waiting requests and their order (package broker), and the time of each session's last heartbeat
// (heartbeat.Live).
type State struct {
	Topics   *Topics
	Sessions *heartbeat.Registry
	Leases   *lease.Table
	Stored   *dedup.Table // recent sends, for deduplication
	Delayed  *delay.Table
	Users    *access.Table
	Steps    *steptable.Table
	Assigned *assign.Table // queue ownership in assigned groups

	Schedules Schedules
	Sources   Sources

	TaskGroups TaskGroups

	// former only affects the demand of groups. Hash omits it, because snapshots before format 11 lack it.
	former formerTopics

	LeaseMs int64 // lease clock of the newest record; WallMs is its delay clock
	WallMs  int64
	Epoch   uint32
	Clocks  *codec.WallClock // the newest WALL_CLOCK record, or nil
	Backup  codec.Backup     // the newest BACKUP record, or zero
	site    *codec.Site      // the newest SITE record, or nil; it is replaced, never changed

	otherSites *codec.OtherSites // like site

	// Delivered, if not nil, is called for each run of delayed messages to which a FIRE record assigns offsets.
	Delivered func(h *codec.Header, run *codec.FireRun, entries []codec.FireEntry) error

	format      atomic.Uint32                    // see Format
	shards      atomic.Pointer[Shards]           // see Shards
	records     map[codec.Type]codec.StateRecord // one reusable value of each type to decode into
	violations  uint64
	OnViolation func(string)
}

// New returns the state of an empty log whose segments have segmentBytes bytes. onViolation, if not nil, is called with
// a description of each record that contradicts the state.
func New(segmentBytes uint64, onViolation func(string)) *State {
	st := &State{
		Sessions: heartbeat.New(), Leases: lease.New(), Stored: dedup.New(), Delayed: delay.NewTable(segmentBytes), Users: access.New(), Assigned: assign.New(),
		records: map[codec.Type]codec.StateRecord{}, OnViolation: onViolation,
	}
	st.Topics = newTopics(st.violate)
	st.Steps = steptable.New(stepJobs{st}, st.violate)
	st.Leases.HasWaited, st.Leases.AwaitedIn = st.Steps.HasWaited, st.awaitedIn
	st.Leases.SharesKey = st.Steps.SharesKey
	st.Sessions.OnViolation = onViolation
	st.Leases.OnViolation = onViolation
	st.Leases.LevelQueues = func(topic uint32) uint16 { return st.Topics.At(st.Topics.SlotOf(topic)).LevelQueues() }
	st.Stored.OnViolation = onViolation
	st.LimitKeptKeys(maxKeptKeys)
	st.Stored.KeepTaken(st.outlastsWindow)
	st.Stored.ExtendKeys(st.Topics.windowMsOfTag)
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

// TotalViolations returns the number of times that a record has contradicted the state.
func (st *State) TotalViolations() uint64 {
	return st.violations + st.Sessions.Violations() + st.Leases.Violations() + st.Stored.Violations() + st.Delayed.Violations() + st.Users.Violations() + st.Assigned.Violations()
}

// Stamp advances LeaseMs and WallMs to the clocks in a record's header. They never decrease.
func (st *State) Stamp(h *codec.Header) {
	st.LeaseMs = max(st.LeaseMs, h.LeaseMs)
	st.WallMs = max(st.WallMs, h.WallMs)
}

// Apply decodes a record and applies it. An error means that the record is malformed or unknown to this version,
// although its checksum was correct.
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
	case codec.TypeBlock, codec.TypeBlockCopy:
		return st.applyBlock(h, assigned, payload)
	case codec.TypeDelayed:
		p := codec.ParseDelayedPlace(assigned)
		st.applyDelayed(h, &p, payload)
	case codec.TypeClock:
		st.Stored.Age(h.WallMs)
	case codec.TypeSegmentEnd, codec.TypeCleanStop, codec.TypeEntry, codec.TypeMembers:
	default:
		return st.applyState(h, payload)
	}
	return nil
}

// applyState decodes a state record and applies it.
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

// Change applies a state record that is already decoded.
func (st *State) Change(h *codec.Header, record codec.StateRecord) error {
	switch r := record.(type) {
	case *codec.Format:
		return st.setFormat(r)
	case *codec.Site:
		st.setSite(r)
	case *codec.OtherSites:
		st.setOtherSites(r)
	case *codec.Backup:
		st.Backup = *r
	case *codec.Shards:
		st.applyShards(r)
	case *codec.Topic:
		st.applyTopic(h, r)
	case *codec.TopicRules:
		return st.applyTopicRules(h, r)
	case *codec.UniqueRule:
		st.Topics.applyUniqueRule(r)
	case *codec.TaskGroups:
		return st.setTaskGroups(r)
	case *codec.Group:
		st.applyGroup(h, r)
	case *codec.GroupRules:
		err := st.Sessions.GroupRules(r, h.WallMs, st.Leases.Epochs.NewestToken())
		st.setKeyRules(r.ID, h.LeaseMs)
		st.setKeepResults(r.ID, h.LeaseMs)
		return err
	case *codec.KeyLimit:
		st.applyKeyLimit(r, 0, h.LeaseMs)
	case *codec.KeyRate:
		st.applyKeyLimit(&r.KeyLimit, r.PeriodMs, h.LeaseMs)
	case *codec.KeyOverride:
		st.applyKeyOverride(r, h.LeaseMs)
	case *codec.Booking:
		if _, ok := st.Sessions.GroupByID(r.Group); !ok || !st.Leases.Keys.Bookings.Apply(r) {
			st.violate("booking of group %d: the group or the operation %d is unknown", r.Group, r.Op)
		}
	case *codec.KeyHolds:
		st.Leases.Keys.ApplyKeyHolds(r)
	case *codec.KeyStartRow:
		st.Leases.Keys.ApplyKeyStart(r)
	case *codec.LeaseKeys:
		st.Leases.ApplyLeaseKeys(r, h.LeaseMs)
	case *codec.Retain:
		st.applyRetain(h, r)
	case *codec.Keep:
		st.Leases.Keep(r, h.LeaseMs)
	case *codec.Subscribe:
		st.subscribe(r, h.LeaseMs)
		// Retention must keep the new messages of a group that subscribes without a session. For a group with a
		// session, which is the only case before format 7, the call does nothing.
		st.Sessions.HoldAnew(r.Group, h.WallMs)
	case *codec.Reset:
		// Retention must keep the messages that the group will receive again.
		if slot, ok := st.Leases.Reset(r, h.LeaseMs, st.Topics.begin); ok {
			st.Sessions.HoldAnew(st.Leases.At(slot).Group, h.WallMs)
		}
	case *codec.Filter:
		st.Leases.SetFilter(r)
	case *codec.Grant:
		st.applyGrant(h, r, func(holder uint32) { st.Leases.Grant(r, h.Epoch, h.LeaseMs, holder) })
	case *codec.GrantByKey:
		st.applyGrant(h, &r.Grant, func(holder uint32) { st.Leases.GrantByKey(r, h.Epoch, h.LeaseMs, holder) })
	case *codec.Settle:
		st.ackSteps(r.Sub, r.Runs, steptable.Result{AckedMs: h.WallMs})
		st.Leases.Settle(r, h.LeaseMs)
	case *codec.Result:
		st.applyResult(h, r)
	case *codec.TimedResult:
		st.applyResult(h, &r.Result)
	case *codec.ResultCopy:
		st.Leases.Results.Move(r, h.Position)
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
	case *codec.TracedAttempts:
		st.Leases.Attempted(&r.Attempts, h.Position)
	case *codec.TracedHistory:
		st.Leases.History(&r.History, h.Position)
	case *codec.Checkpoint:
		st.Leases.Checkpoint(r, h.Position)
	case *codec.Step:
		st.applyStep(h, r)
	case *codec.StepsEnd:
		st.Steps.End(r, h.WallMs)
	case *codec.StepsExpire:
		st.Steps.Expire(r)
	case *codec.RetryNow:
		st.retryStepsNow(r)
		st.Leases.RetryNow(r)
	case *codec.TooLate:
		st.Leases.TooLate(r, h.LeaseMs)
	case *codec.Retry:
		st.Leases.Retry(r, h.LeaseMs)
		st.retrySteps(h, r)
		// Retention must keep the retried messages.
		if slot, ok := st.Leases.Subs.SlotOf(r.Sub); ok {
			st.Sessions.HoldAnew(st.Leases.At(slot).Group, h.WallMs)
		}
	case *codec.Discard:
		st.Leases.Discard(r, h.LeaseMs)
	case *codec.Published:
		st.Leases.Published(r)
	case *codec.SessionStart:
		st.Sessions.StartSession(r, h.LeaseMs)
		st.forgetReadTopics(r.Group)
	case *codec.Join:
		st.applyJoin(r)
	case *codec.Assign:
		st.Assigned.Assign(r)
		st.Sessions.Assigned(r.Group)
	case *codec.Commit:
		st.Leases.Commit(r, h.LeaseMs)
	case *codec.StatedRules:
		return st.Sessions.SetStated(r)
	case *codec.Sources:
		return st.setSources(r)
	case *codec.Worker:
		return st.Sessions.SetWorker(r)
	case *codec.SessionOwner:
		st.Sessions.Owner(r)
	case *codec.User:
		st.Users.Apply(r)
	case *codec.SessionEnd:
		st.endSession(h, r)
	case *codec.Fire:
		return st.applyFire(h, r)
	case *codec.Recall:
		st.applyRecall(r)
	case *codec.Schedule:
		st.applySchedule(r)
	case *codec.Tick:
		st.applyTick(r)
	case *codec.ScheduleControl:
		st.applyScheduleControl(r)
	case *codec.Forget:
		st.Stored.ForgetSequences(int(r.Chunks))
	case *codec.Answered:
		st.Stored.ForgetAnswered(r.Producer, r.Sequence)
	case *codec.WallClock:
		clocks := *r
		st.Clocks = &clocks
	default:
		return fmt.Errorf("cannot apply a record of type %T", record)
	}
	return nil
}

// StartEpoch applies an EPOCH record.
func (st *State) StartEpoch(h *codec.Header) {
	st.Epoch = h.Epoch
	st.Leases.StartEpoch(h.Epoch, h.Position)
	st.Delayed.StartEpoch(h.Epoch)
	st.undoUnsentTicks()
	st.Steps.RemoveUnsent()
}

func (st *State) applyTopic(h *codec.Header, r *codec.Topic) {
	stored := st.Topics.messages
	slot, ok := st.Topics.apply(r)
	if !ok {
		return
	}
	switch r.Op {
	case codec.OpUpdate:
		st.Leases.GrowTopic(r.ID, int(r.Queues))
	case codec.OpPurge:
		if st.Topics.messages < stored {
			st.Topics.slab.Mut(slot).RemovedMs = h.WallMs
		}
		st.Stored.DropTopic(r.ID)
		st.Delayed.EmptyTopic(r.ID, h.Position)
		st.Leases.Renew(r.ID, st.Topics.nextOffsets(slot))
	case codec.OpDelete:
		st.Stored.DropTopic(r.ID)
		st.Delayed.DropTopic(r.ID)
		st.Schedules.dropTopic(r.ID)
		st.Sources.drop(0, r.ID)
		st.TaskGroups.dropTopic(r.ID)
		for _, sub := range st.Leases.Subs.OfTopic(r.ID) {
			st.former.add(st.Leases.At(sub).Group, string(r.Name))
		}
		st.Leases.Drop(0, r.ID)
		for _, n := range st.Assigned.OfTopic(r.ID) {
			st.Sessions.Assigned(n.Group)
		}
		st.Assigned.DropTopic(r.ID)
	}
}

// applyJoin adds a session to those that share the queues of a topic.
func (st *State) applyJoin(r *codec.Join) {
	s, live := st.Sessions.Session(r.Session)
	if _, ok := st.Topics.WithID(r.Topic); !ok || !live || s.Ended {
		st.violate("session %d joins topic %d, but one of them does not exist", r.Session, r.Topic)
		return
	}
	st.Assigned.Join(assign.Name{Group: s.Group, Topic: r.Topic}, r.Session)
}

// isLiveMember reports whether a session is live and belongs to the group.
func (st *State) isLiveMember(session uint64, group uint32) bool {
	s, ok := st.Sessions.Session(session)
	return ok && !s.Ended && s.Group == group
}

func (st *State) applyGroup(h *codec.Header, r *codec.Group) {
	if st.Sessions.Group(r, h.WallMs, st.Leases.Epochs.NewestToken()) && r.Op == codec.OpDelete {
		st.Leases.Drop(r.ID, 0)
		st.former.forget(r.ID, func(string) bool { return true })
		st.Leases.Keys.DropRules(r.ID)
		st.Leases.Results.KeepFor(r.ID, st.Leases.Subs.OfGroup(r.ID), protocol.DefaultKeepResultsMs, h.LeaseMs)
		st.Sources.drop(r.ID, 0)
		st.TaskGroups.dropGroup(r.ID)
	}
}

// applyRetain applies a RETAIN record, which removes old messages. Groups drop those that they have not finished,
// unless the message has a copy.
func (st *State) applyRetain(h *codec.Header, r *codec.Retain) {
	if r.LogStart > 0 {
		st.noteLateRemovals()
	}
	st.Topics.advanceLogStart(r.LogStart, func(topic uint32, q uint16, offset uint64) {
		if slot, ok := st.Topics.QueueSlot(topic, q); ok && offset < st.Topics.Queue(slot).Begin {
			st.Leases.DropMessage(topic, q, offset, h.LeaseMs)
		}
	})
	if r.LogStart > 0 {
		st.Delayed.StartAt(r.LogStart)
	}
	for i := range r.Queues {
		x := &r.Queues[i]
		if q, before, ok := st.Topics.advanceBegin(x); ok {
			st.Leases.Retain(x.Topic, x.Queue, before, x.Begin, h.LeaseMs, func(offset uint64) bool {
				_, kept := st.Topics.CopyAt(q, offset)
				return kept
			})
		}
	}
}

// noteLateRemovals raises Topic.RemovedMs for the delayed messages that are deleted with the oldest segment, although
// they became ready after it. The start of the log says nothing about their times.
func (st *State) noteLateRemovals() {
	t := st.Topics
	st.Delayed.Late(t.LogStart(), func(topic uint32, queue uint16, end uint64, firedMs int64) {
		slot, ok := t.QueueSlot(topic, queue)
		if !ok {
			return
		}
		if _, isCopied := t.CopyAt(slot, end-1); !isCopied || end <= t.Queue(slot).Begin {
			x := t.slab.Mut(t.Queue(slot).Topic)
			x.RemovedMs = max(x.RemovedMs, firedMs)
		}
	})
}

func (st *State) applyKeyLimit(r *codec.KeyLimit, periodMs uint32, stampMs int64) {
	if _, ok := st.Sessions.GroupByID(r.Group); !ok {
		st.violate("key limit for unknown group %d", r.Group)
		return
	}
	st.Leases.ApplyKeyLimit(r, periodMs, stampMs)
}

func (st *State) applyKeyOverride(r *codec.KeyOverride, stampMs int64) {
	if _, ok := st.Sessions.GroupByID(r.Group); !ok {
		st.violate("key override for unknown group %d", r.Group)
		return
	}
	st.Leases.ApplyKeyOverride(r, stampMs)
}

// setKeepResults passes the time for which a group keeps results to the lease table.
func (st *State) setKeepResults(group uint32, stampMs int64) {
	if g, ok := st.Sessions.GroupByID(group); ok {
		st.Leases.Results.KeepFor(group, st.Leases.Subs.OfGroup(group), g.Rules.KeepResultsMs, stampMs)
	}
}

// setKeyRules passes a group's rules on ordering, per-key limits and rate to the lease table.
func (st *State) setKeyRules(group uint32, stampMs int64) {
	g, ok := st.Sessions.GroupByID(group)
	if !ok {
		return
	}
	var rate keytable.Rate
	if g.Rules.MaxRate != 0 {
		rate = keytable.Rate{Starts: g.Rules.MaxRate, PeriodMs: g.Rules.RatePerMs}
	}
	ofKeys := keytable.Limit{
		Running: cmp.Or(g.Rules.MaxPerKey, keytable.NoLimit), Rate: keytable.KeyRate(g.Rules.MaxKeyRate, 0),
	}
	if g.Rules.MaxKeyRate != 0 && protocol.IsLongPeriod(g.Rules.KeyRatePerMs) {
		ofKeys.Rate.PeriodMs = g.Rules.KeyRatePerMs
	}
	if g.Rules.Burst > 1 && rate.IsSet() {
		rate.Burst = g.Rules.Burst
	}
	if g.Rules.KeyBurst > 1 { // it also applies to the keys that have a rate of their own
		ofKeys.Rate.Burst = g.Rules.KeyBurst
	}
	st.Leases.SetKeyRules(group, keytable.Rules{
		Rate: rate, MaxRunning: g.Rules.MaxRunning, Fair: g.Rules.Fair,
		Ordered: g.Rules.Ordered, HoldDead: g.Rules.OnDead == protocol.OnDeadHold,
		PerKey: ofKeys, Budget: budgetOf(g.Rules.Budget, g.Rules.BudgetPerMs),
		KeyBudget: budgetOf(g.Rules.KeyBudget, g.Rules.KeyBudgetPerMs),
	}, stampMs)
}

func budgetOf(units, periodMs uint32) bookings.Budget {
	if units == 0 {
		return bookings.Budget{}
	}
	return bookings.Budget{Units: units, PeriodMs: cmp.Or(periodMs, protocol.DefaultRatePerMs)}
}

func (st *State) applyGrant(h *codec.Header, r *codec.Grant, apply func(holder uint32)) {
	s, ok := st.Sessions.Session(r.Session)
	if !ok || s.Ended {
		st.violate("grant to session %d, which is not live", r.Session)
		return
	}
	apply(s.Slot)
}

func (st *State) changeLeases(h *codec.Header, r *codec.Change) {
	s, ok := st.Sessions.Session(r.Session)
	if !ok || s.Ended {
		st.violate("change by session %d, which is not live", r.Session)
		return
	}
	st.Leases.Change(r, h.LeaseMs, s.Slot)
}

// endSession ends a session and releases its leases. One record does both, so that nothing can happen in between.
func (st *State) endSession(h *codec.Header, r *codec.SessionEnd) {
	if slot, ok := st.Sessions.EndSession(r, h.LeaseMs, h.WallMs); ok {
		st.Leases.EndSession(r.Releases, h.LeaseMs, slot, r.Cause != codec.EndLeft)
		st.Assigned.EndSession(r.Session)
	}
}
