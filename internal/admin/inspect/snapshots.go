package inspect

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/mmaplog"
)

// row is a decoded snapshot row or state record.
type row interface{ Decode([]byte) error }

// newRows returns a reusable value for each kind of row.
func newRows() map[codec.RowKind]row {
	return map[codec.RowKind]row{
		codec.RowState:           new(codec.StateRow),
		codec.RowFormat:          new(codec.Format),
		codec.RowSite:            new(codec.Site),
		codec.RowOtherSites:      new(codec.OtherSites),
		codec.RowShards:          new(codec.Shards),
		codec.RowBackup:          new(codec.Backup),
		codec.RowWallClock:       new(codec.WallClock),
		codec.RowEpoch:           new(codec.EpochRow),
		codec.RowTopic:           new(codec.TopicRow),
		codec.RowTopicRules:      new(codec.TopicRulesRow),
		codec.RowScheduleControl: new(codec.ScheduleControl),
		codec.RowJobDeadline:     new(codec.JobDeadlineRow),
		codec.RowKeyHolder:       new(codec.KeyHolderRow),
		codec.RowKeyRecord:       new(codec.KeyRecordRow),
		codec.RowUniqueRule:      new(codec.UniqueRule),
		codec.RowTaskGroups:      new(codec.TaskGroups),
		codec.RowKeyTag:          new(codec.KeyTagRow),
		codec.RowKeyClass:        new(codec.KeyClassRow),
		codec.RowTakenKey:        new(codec.TakenKeyRow),
		codec.RowSchedule:        new(codec.ScheduleRow),
		codec.RowUsers:           new(codec.UsersRow),
		codec.RowUser:            new(codec.User),
		codec.RowSources:         new(codec.Sources),
		codec.RowStatedRules:     new(codec.StatedRules),
		codec.RowWorker:          new(codec.Worker),
		codec.RowSessionOwner:    new(codec.SessionOwner),
		codec.RowCopy:            new(codec.CopyRow),
		codec.RowMemberCopy:      new(codec.MemberCopyRow),
		codec.RowGroup:           new(codec.GroupRow),
		codec.RowGroupRules:      new(codec.GroupRulesRow),
		codec.RowSession:         new(codec.SessionRow),
		codec.RowSubscription:    new(codec.SubscriptionRow),
		codec.RowCursor:          new(codec.CursorRow),
		codec.RowReset:           new(codec.ResetRow),
		codec.RowKeys:            new(codec.KeysRow),
		codec.RowKeyStart:        new(codec.KeyStartRow),
		codec.RowKeyWindow:       new(codec.KeyWindowRow),
		codec.RowAccount:         new(codec.AccountRow),
		codec.RowKeyHolds:        new(codec.KeyHolds),
		codec.RowKeyLimit:        new(codec.KeyLimit),
		codec.RowKeyOverride:     new(codec.KeyOverride),
		codec.RowKeyRate:         new(codec.KeyRate),
		codec.RowShare:           new(codec.Assign),
		codec.RowMember:          new(codec.MemberRow),
		codec.RowMessage:         new(codec.MessageRow),
		codec.RowMemory:          new(codec.MemoryRow),
		codec.RowReady:           new(codec.MemoryRow),
		codec.RowShortened:       new(codec.MemoryRow),
		codec.RowUnseen:          new(codec.UnseenRow),
		codec.RowSettled:         new(codec.SettledRow),
		codec.RowResults:         new(codec.ResultsRow),
		codec.RowEndings:         new(codec.EndingsRow),
		codec.RowNotes:           new(codec.NotesRow),
		codec.RowRetried:         new(codec.RetriedRow),
		codec.RowCheckpointSums:  new(codec.CheckpointSumsRow),
		codec.RowPastAttempts:    new(codec.PastAttemptsRow),
		codec.RowPopMark:         new(codec.PopMarkRow),
		codec.RowProducer:        new(codec.ProducerRow),
		codec.RowSequences:       new(codec.SequencesRow),
		codec.RowUniqueKey:       new(codec.UniqueKeyRow),
		codec.RowSingleSend:      new(codec.SingleSendRow),
		codec.RowUniqueJob:       new(codec.UniqueJobRow),
		codec.RowFormerTopic:     new(codec.FormerTopicRow),
		codec.RowStepOutput:      new(codec.StepOutputRow),
		codec.RowStepJob:         new(codec.StepJobRow),
		codec.RowStep:            new(codec.StepRow),
		codec.RowStepChild:       new(codec.StepChildRow),
		codec.RowFlaggedStep:     new(codec.FlaggedStepRow),
		codec.RowJobTries:        new(codec.JobTriesRow),
		codec.RowStepTries:       new(codec.StepTriesRow),
		codec.RowFinishedJob:     new(codec.FinishedJobRow),
		codec.RowFinishedStep:    new(codec.FinishedStepRow),
		codec.RowDelay:           new(codec.DelayRow),
		codec.RowPending:         new(codec.PendingRow),
		codec.RowDelayedSegment:  new(codec.DelayedSegmentRow),
		codec.RowLate:            new(codec.LateRow),
		codec.RowFireMark:        new(codec.FireMarkRow),
		codec.RowDelayedTopic:    new(codec.DelayedTopicRow),
	}
}

// snapshotState holds the parts of a snapshot that Verify compares with the log.
type snapshotState struct {
	position    uint64
	path        string
	head        snapshot.Head
	rows        uint64
	logStart    uint64
	newestEpoch codec.EpochRow // the newest epoch and its highest grant number
	topics      []codec.TopicRow
	delayed     *delay.Table
}

// readSnapshot reads a whole snapshot, verifies its checksums and decodes every row. If visit is not nil, it is called
// for each row.
func readSnapshot(store *snapshot.Store, position, segmentBytes uint64, visit func(row)) (s snapshotState, err error) {
	s = snapshotState{position: position, path: store.Path(position), delayed: delay.NewTable(segmentBytes)}
	rows := newRows()
	s.head, err = store.Read(position, func(kind codec.RowKind, b []byte) error {
		r := rows[kind]
		if r == nil {
			return fmt.Errorf("row of kind %d: the kind is unknown", kind)
		}
		if err := r.Decode(b); err != nil {
			return fmt.Errorf("row of kind %d: %w", kind, err)
		}
		if err := s.addRow(kind, r, b); err != nil {
			return err
		}
		if visit != nil {
			visit(r)
		}
		return nil
	})
	if err == nil {
		err = s.delayed.Loaded()
	}
	if err == nil && s.rows == 0 {
		err = fmt.Errorf("snapshot: %s has no rows", s.path)
	}
	return s, err
}

func (s *snapshotState) addRow(kind codec.RowKind, r row, raw []byte) error {
	if (kind == codec.RowState) != (s.rows == 0) {
		return errors.New("the STATE row must come first and appear only once")
	}
	s.rows++
	switch r := r.(type) {
	case *codec.StateRow:
		s.logStart = r.LogStart
	case *codec.EpochRow:
		s.newestEpoch = *r
	case *codec.TopicRow:
		for i, q := range r.Queues {
			if q.Begin > q.Next {
				return fmt.Errorf("topic %d queue %d begins at %d and ends at %d", r.ID, i, q.Begin, q.Next)
			}
		}
		topic := *r
		topic.Name, topic.Queues = slices.Clone(topic.Name), slices.Clone(topic.Queues)
		s.topics = append(s.topics, topic)
	case *codec.DelayRow, *codec.PendingRow, *codec.DelayedSegmentRow, *codec.LateRow, *codec.FireMarkRow, *codec.DelayedTopicRow:
		return s.delayed.Load(kind, raw)
	}
	return nil
}

// isCorrupt reports whether err means that the contents of a snapshot are invalid, rather than that reading it failed.
func isCorrupt(err error) bool {
	if _, damaged := errors.AsType[*snapshot.DamagedError](err); damaged {
		return true
	}
	_, row := errors.AsType[*snapshot.RowError](err)
	return row
}

func isGone(err error) bool { return errors.Is(err, fs.ErrNotExist) }

// listSnapshots returns the positions of the snapshots, newest first. It treats a missing directory as empty.
func listSnapshots(store *snapshot.Store) ([]uint64, error) {
	list, err := store.List()
	if isGone(err) {
		return nil, nil
	}
	return list, err
}

// checkAnchor returns an error unless the last record that a snapshot includes matches the log. It applies the rules by
// which recovery chooses a snapshot.
func checkAnchor(r *mmaplog.Reader, h *snapshot.Head) error {
	size := uint64(r.SegmentBytes())
	firstOf := func(p uint64) uint64 { return p - p%size + firstPosition }
	if h.Position < r.First() {
		return fmt.Errorf("it is older than the log, which begins at %d", r.First())
	}
	if h.LastPosition >= h.Position {
		return fmt.Errorf("its last record is at %d, which is not below its own position", h.LastPosition)
	}
	rec, err := r.ReadRecord(h.LastPosition)
	switch {
	case errors.Is(err, mmaplog.ErrRemoved) && h.Position == r.First():
		return nil // the record was deleted with its segment
	case err != nil:
		return fmt.Errorf("it ends with a record that the log does not have: %w", err)
	case rec.Header.CRC != h.LastCRC || rec.Header.Epoch != h.Epoch || rec.Header.LeaseMs != h.LeaseMs || rec.Header.WallMs != h.WallMs:
		return fmt.Errorf("it belongs to another log: "+
			"the record at position %d does not match (checksum %08x, not %08x)",
			h.LastPosition, rec.Header.CRC, h.LastCRC)
	}
	next := nextPosition(&rec.Header, size)
	if next != h.Position && firstOf(h.Position) == h.Position && rec.Header.Type != codec.TypeSegmentEnd {
		if end, err := r.ReadRecord(next); err == nil && end.Header.Type == codec.TypeSegmentEnd {
			next = nextPosition(&end.Header, size) // only a SEGMENT_END may be in between
		}
	}
	if next != h.Position {
		return fmt.Errorf("its last record is at %d, and is followed by position %d instead of the snapshot's position", h.LastPosition, next)
	}
	return nil
}

// nextPosition returns the position of the record that follows h.
func nextPosition(h *codec.Header, segmentBytes uint64) uint64 {
	if h.Type == codec.TypeSegmentEnd {
		return h.Position - h.Position%segmentBytes + segmentBytes + firstPosition
	}
	return h.Position + uint64(codec.Padded(int(h.Length)))
}

// anySegmentBytes is an arbitrary segment size, for callers that use no result that depends on it.
const anySegmentBytes = 256 << 20
