package state

import (
	"cmp"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/state/assign"
	"github.com/leasemq/leasemq/internal/state/dedup"
	"github.com/leasemq/leasemq/internal/state/steptable"
	"github.com/leasemq/leasemq/lease"
)

// View is a read-only image of the state at the time of Freeze. Another goroutine writes it to a snapshot, without the
// journal lock, while the state keeps changing.
type View struct {
	topics   topicsView
	sessions *heartbeat.View
	leases   *lease.View
	stored   *dedup.View
	delayed  *delay.View
	state    codec.StateRow
	format   codec.Format
	backup   codec.Backup
	site     *codec.Site
	clocks   *codec.WallClock
	users    *access.Rules
	assigned *assign.View

	shards    *Shards
	schedules *Schedules
	steps     *steptable.View
	former    *formerTopics
	sources   *Sources

	otherSites *codec.OtherSites
	taskGroups *TaskGroups
}

// Freeze returns a view of the state, which is valid until Thaw. It copies only page tables; a page is copied when the
// state next changes it.
func (st *State) Freeze() *View {
	v := &View{topics: st.Topics.freeze(st.Format()), sessions: st.Sessions.Freeze(), leases: st.Leases.Freeze(), stored: st.Stored.Freeze(), delayed: st.Delayed.Freeze()}
	v.state = codec.StateRow{
		LogStart: st.Topics.logStart, NextTopic: st.Topics.nextID, NextGroup: v.sessions.NextGroup,
		NextSub: v.leases.NextSub, LastSession: v.sessions.LastSession,
	}
	v.format.Version, v.clocks, v.users = st.Format(), st.Clocks, st.Users.Rules()
	v.assigned, v.backup, v.site, v.otherSites = st.Assigned.Freeze(), st.Backup, st.site, st.otherSites
	v.shards, v.sources, v.taskGroups = st.Shards(), st.Sources.copy(), st.TaskGroups.copy()
	v.schedules, v.steps, v.former = st.Schedules.Copy(), st.Steps.Freeze(), st.former.copy()
	return v
}

// Thaw releases the view that Freeze returned. No goroutine may still be reading the view.
func (st *State) Thaw() {
	st.Topics.thaw()
	st.Sessions.Thaw()
	st.Leases.Thaw()
	st.Stored.Thaw()
	st.Delayed.Thaw()
	st.Steps.Thaw()
}

// Rows calls emit for every row of the state, in the order that a Loader requires.
func (v *View) Rows(emit Emit) error {
	if err := emit(codec.RowState, v.state.Append(nil)); err != nil {
		return err
	}
	if v.format.Version != 0 {
		if err := emit(codec.RowFormat, v.format.Append(nil)); err != nil {
			return err
		}
	}
	if v.clocks != nil {
		if err := emit(codec.RowWallClock, v.clocks.Append(nil)); err != nil {
			return err
		}
	}
	if v.backup.AtMs != 0 {
		if err := emit(codec.RowBackup, v.backup.Append(nil)); err != nil {
			return err
		}
	}
	if v.site != nil {
		if err := emit(codec.RowSite, v.site.Append(nil)); err != nil {
			return err
		}
	}
	if v.otherSites != nil {
		if err := emit(codec.RowOtherSites, v.otherSites.Append(nil)); err != nil {
			return err
		}
	}
	if v.shards != nil {
		if err := emit(codec.RowShards, v.shards.row()); err != nil {
			return err
		}
	}
	if err := v.users.Rows(emit); err != nil {
		return err
	}
	if err := v.leases.EpochRows(emit); err != nil {
		return err
	}
	if err := v.topics.rows(emit); err != nil {
		return err
	}
	if err := v.schedules.rows(emit); err != nil {
		return err
	}
	if err := v.sessions.Rows(emit); err != nil {
		return err
	}
	if err := v.assigned.Rows(emit); err != nil {
		return err
	}
	if err := v.sources.rows(emit); err != nil {
		return err
	}
	if err := v.taskGroups.rows(emit); err != nil {
		return err
	}
	if err := v.former.rows(emit); err != nil {
		return err
	}
	if err := v.leases.Rows(v.sessions.SessionID, emit); err != nil {
		return err
	}
	if err := v.steps.Rows(emit); err != nil {
		return err
	}
	if err := v.stored.Rows(emit); err != nil {
		return err
	}
	return v.delayed.Rows(emit)
}

// Loader fills an empty state with the rows of a snapshot.
type Loader struct {
	st       *State
	leases   *lease.Loader
	assigned *assign.Loader
	steps    *steptable.Loader
}

// Load returns a Loader for st, which must be empty. The arguments are the epoch and the clocks of the last record that
// the snapshot includes.
func (st *State) Load(epoch uint32, leaseMs, wallMs int64) *Loader {
	st.Epoch, st.LeaseMs, st.WallMs = epoch, leaseMs, wallMs
	return &Loader{st: st, assigned: st.Assigned.Load(), steps: st.Steps.Load()}
}

// Row loads one row. It returns an error if the row is malformed or contradicts earlier rows.
func (l *Loader) Row(kind codec.RowKind, b []byte) error {
	err := l.loadRow(kind, b)
	if err != nil {
		return fmt.Errorf("row of kind %d: %w", kind, err)
	}
	return nil
}

func (l *Loader) loadRow(kind codec.RowKind, b []byte) error {
	if (kind == codec.RowState) != (l.leases == nil) {
		return fmt.Errorf("the STATE row must come first and appear only once")
	}
	switch kind {
	case codec.RowState:
		var r codec.StateRow
		if err := r.Decode(b); err != nil {
			return err
		}
		l.begin(&r)
		return nil
	case codec.RowFormat:
		var r codec.Format
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.st.setFormat(&r)
	case codec.RowWallClock:
		l.st.Clocks = new(codec.WallClock)
		return l.st.Clocks.Decode(b)
	case codec.RowSite:
		l.st.site = new(codec.Site)
		return l.st.site.Decode(b)
	case codec.RowOtherSites:
		var r codec.OtherSites
		if err := r.Decode(b); err != nil {
			return err
		}
		l.st.setOtherSites(&r)
		return nil
	case codec.RowBackup:
		return l.st.Backup.Decode(b)
	case codec.RowShards:
		var r codec.Shards
		if err := r.Decode(b); err != nil {
			return err
		}
		l.st.applyShards(&r)
		return nil
	case codec.RowTopic:
		var r codec.TopicRow
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.st.Topics.loadTopic(&r)
	case codec.RowTopicRules:
		var r codec.TopicRulesRow
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.st.Topics.loadRules(&r)
	case codec.RowUniqueRule:
		return l.st.Topics.loadUniqueRule(b)
	case codec.RowSchedule:
		return l.st.loadSchedule(b)
	case codec.RowScheduleControl:
		return l.st.loadScheduleControl(b)
	case codec.RowCopy:
		var r codec.CopyRow
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.st.Topics.loadCopy(&r, 0)
	case codec.RowMemberCopy:
		var r codec.MemberCopyRow
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.st.Topics.loadCopy(&r.CopyRow, r.Flags)
	case codec.RowGroup:
		var r codec.GroupRow
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.st.Sessions.LoadGroup(&r)
	case codec.RowGroupRules:
		var r codec.GroupRulesRow
		if err := r.Decode(b); err != nil {
			return err
		}
		err := l.st.Sessions.LoadGroupRules(&r)
		l.st.setKeyRules(r.ID, 0)
		l.st.setKeepResults(r.ID, 0)
		return err
	case codec.RowSession:
		var r codec.SessionRow
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.st.Sessions.LoadSession(&r, l.st.LeaseMs)
	case codec.RowStatedRules:
		var r codec.StatedRules
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.st.Sessions.SetStated(&r)
	case codec.RowSources:
		var r codec.Sources
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.st.setSources(&r)
	case codec.RowTaskGroups:
		var r codec.TaskGroups
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.st.setTaskGroups(&r)
	case codec.RowSessionOwner:
		var r codec.SessionOwner
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.st.Sessions.LoadOwner(&r)
	case codec.RowWorker:
		var r codec.Worker
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.st.Sessions.SetWorker(&r)
	case codec.RowFormerTopic:
		var r codec.FormerTopicRow
		if err := r.Decode(b); err != nil {
			return err
		}
		l.st.former.add(r.Group, string(r.Name))
		return nil
	case codec.RowShare, codec.RowMember:
		return l.assigned.Row(kind, b)
	case codec.RowStepJob, codec.RowStep, codec.RowStepChild, codec.RowFlaggedStep, codec.RowFinishedJob, codec.RowFinishedStep,
		codec.RowJobTries, codec.RowStepTries, codec.RowStepOutput:
		return l.steps.Row(kind, b)
	case codec.RowUsers, codec.RowUser:
		return l.st.Users.Load(kind, b)
	case codec.RowProducer, codec.RowSequences, codec.RowUniqueKey, codec.RowSingleSend, codec.RowUniqueJob,
		codec.RowJobDeadline, codec.RowKeyHolder, codec.RowKeyRecord, codec.RowKeyClass, codec.RowTakenKey, codec.RowKeyTag:
		return l.st.Stored.Load(kind, b)
	case codec.RowDelay, codec.RowPending, codec.RowDelayedSegment, codec.RowLate, codec.RowFireMark, codec.RowDelayedTopic:
		return l.st.Delayed.Load(kind, b)
	}
	return l.leases.Row(kind, b)
}

func (l *Loader) begin(r *codec.StateRow) {
	l.st.Topics.nextID, l.st.Topics.logStart = r.NextTopic, r.LogStart
	l.st.Sessions.LoadCounters(r.NextGroup, r.LastSession)
	l.leases = l.st.Leases.Load(r.NextSub, func(session uint64) (slot uint32, live bool) {
		s, ok := l.st.Sessions.Session(session)
		return s.Slot, ok && !s.Ended
	})
}

// Finish rebuilds the derived state after the last row. It returns an error if the rows contradict each other.
func (l *Loader) Finish() error {
	if l.leases == nil {
		return fmt.Errorf("the STATE row is missing")
	}
	if err := l.leases.Finish(); err != nil {
		return err
	}
	if err := cmp.Or(l.assigned.Finish(), l.steps.Finish()); err != nil {
		return err
	}
	l.st.Leases.FindYielding()
	l.st.Topics.sortPlaces()
	if err := l.st.Stored.Loaded(); err != nil {
		return err
	}
	if err := l.st.Delayed.Loaded(); err != nil {
		return err
	}
	if err := l.checkSubscriptions(); err != nil {
		return err
	}
	return l.st.auditBegins()
}

// checkSubscriptions checks that the topic and the group of each subscription exist, that it has one cursor per queue,
// and that no cursor is past the end of its queue.
func (l *Loader) checkSubscriptions() error {
	for _, slot := range l.st.Leases.Subs.All() {
		sub := l.st.Leases.At(slot)
		topicSlot, ok := l.st.Topics.WithID(sub.Topic)
		if _, known := l.st.Sessions.GroupByID(sub.Group); !ok || !known {
			return fmt.Errorf("subscription %d names group %d and topic %d, but one of them does not exist", sub.ID, sub.Group, sub.Topic)
		}
		queues := l.st.Topics.QueuesOf(topicSlot)
		if len(queues) != l.st.Leases.Queues(slot) {
			return fmt.Errorf("subscription %d has %d cursors for %d queues", sub.ID, l.st.Leases.Queues(slot), len(queues))
		}
		for i, q := range queues {
			x := l.st.Topics.Queue(q)
			if next := l.st.Leases.Position(slot, uint16(i)).Next; next > x.Next {
				return fmt.Errorf("subscription %d is at offset %d of queue %d, which ends at %d", sub.ID, next, i, x.Next)
			}
		}
	}
	return nil
}
