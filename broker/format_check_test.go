package broker

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// ruleReadUpTo is the number under which state.Topic.ReadUpTo is stored.
const ruleReadUpTo = 201

// recordVersion is the first format version that has a record. Types that are not listed count as those of the newest.
func recordVersion(t testing.TB, rec mmaplog.Record) uint32 {
	t.Helper()
	version := uint32(1)
	ends := func(atMs int64) {
		if atMs == codec.DeadAtMs {
			version = max(version, 3)
		}
	}
	decode := func(r codec.StateRecord) {
		if err := r.Decode(rec.Payload); err != nil {
			t.Fatal(err)
		}
	}
	switch rec.Header.Type {
	case codec.TypeChange:
		var r codec.Change
		decode(&r)
		for _, x := range r.Entries {
			switch {
			case x.Kind > codec.ChangeExcused:
				version = newestFormat
			case x.Kind > codec.ChangeSuspended:
				version = max(version, 14)
			case x.Kind > codec.ChangeStalled:
				version = max(version, 11)
			case x.Kind > codec.ChangeFitted:
				version = max(version, 6)
			case x.Kind > codec.ChangeExtended:
				version = max(version, 5)
			case x.Kind > codec.ChangeUnseen:
				version = max(version, 3)
			case x.Kind == codec.ChangeUnseen:
				version = max(version, 2)
			}
			ends(x.AtMs)
		}
		return version
	case codec.TypeExpire:
		var r codec.Expire
		decode(&r)
		for _, x := range r.Entries {
			ends(x.AtMs)
		}
		return version
	case codec.TypeSessionEnd:
		var r codec.SessionEnd
		decode(&r)
		for _, x := range r.Releases {
			ends(x.AtMs)
		}
		return version
	case codec.TypeGrant:
		var r codec.Grant
		decode(&r)
		for _, x := range r.Runs {
			if x.Kind == codec.RunFiltered {
				version = 5
			}
		}
		return version
	case codec.TypeEpoch, codec.TypeSegmentEnd, codec.TypeCleanStop, codec.TypeClock, codec.TypeMessage, codec.TypeCopy,
		codec.TypeTopic, codec.TypeGroup, codec.TypeSubscribe, codec.TypeRetain,
		codec.TypeSettle, codec.TypeUnreadable, codec.TypeSessionStart, codec.TypeFire, codec.TypeRecall:
		return version
	case codec.TypeGroupRules:
		var r codec.GroupRules
		decode(&r)
		return rulesVersion(r.Rules)
	case codec.TypeJoin, codec.TypeAssign, codec.TypeCommit:
		return 6
	case codec.TypeWallClock, codec.TypeForget:
		return 2
	case codec.TypeUser:
		var r codec.User
		decode(&r)
		version = 4
		for _, x := range r.Rights {
			if x.Actions&protocol.MaySignal != 0 {
				return 11
			} else if x.Actions&protocol.MayCancel != 0 {
				version = 10
			}
		}
		return version
	case codec.TypeSessionOwner:
		return 4
	case codec.TypeTopicRules:
		var r codec.TopicRules
		decode(&r)
		if slices.ContainsFunc(r.Rules, func(x codec.Rule) bool { return x.Number == ruleReadUpTo }) {
			return 14
		}
		for _, x := range r.Rules {
			if x.Number > 2 && protocol.TopicRuleNumbered(x.Number) != nil {
				return 7
			}
		}
		return 5
	case codec.TypeReset:
		var r codec.Reset
		if decode(&r); r.KeepSuspended {
			return 12
		} else if r.KeepCancelled {
			return 9
		}
		return 5
	case codec.TypeSources:
		var r codec.Sources
		decode(&r)
		if slices.ContainsFunc(r.Entries, func(x codec.SourceEntry) bool {
			return x.Kind > uint8(protocol.SourceHandedBack) && x.Kind < codec.SourceStatedValue || x.Kind > codec.SourceOverriddenValue ||
				r.Topic != 0 && x.Kind != uint8(protocol.SourceOperator)
		}) {
			return 16
		}
		return 15
	case codec.TypeBlock, codec.TypeBlockCopy:
		return 16
	case codec.TypeKeyOverride, codec.TypeBooking:
		return 16
	case codec.TypeKeyRate, codec.TypeOtherSites:
		return 15
	case codec.TypeFilter, codec.TypeKeyLimit, codec.TypeGrantByKey:
		return 5
	case codec.TypeKeep, codec.TypeAttempts, codec.TypeHistory, codec.TypeCheckpoint, codec.TypeRetry,
		codec.TypeDiscard, codec.TypePublished:
		return 3
	case codec.TypeAbandon, codec.TypeRetryNow, codec.TypeKeyHolds, codec.TypeKeyStart, codec.TypeLeaseKeys,
		codec.TypeSchedule, codec.TypeTick:
		return 7
	case codec.TypeFormat, codec.TypeScheduleControl, codec.TypeTracedAttempts, codec.TypeTracedHistory, codec.TypeResult,
		codec.TypeAnswered:
		return 9
	case codec.TypeTimedResult:
		var r codec.TimedResult
		if decode(&r); len(r.Origin) > 0 {
			return 16
		}
		return 10
	case codec.TypeResultCopy: // it has an origin only if the original has one
		return 10
	case codec.TypeStep:
		var r codec.Step
		decode(&r)
		if r.Child.Topic != 0 && r.Ms == codec.ChildSharesKey {
			return 16
		}
		if r.Op > codec.StepRestoreFailures || r.OutputState != 0 || r.Kind == uint8(protocol.StepRun) && r.FailedMs() != 0 {
			return 16
		}
		if r.Op > codec.StepCopy || r.Op == codec.StepClose && r.FromResult != 0 || len(r.Key) > 0 && r.Kind != uint8(protocol.StepChild) {
			return 12
		}
		return 11
	case codec.TypeStepsEnd:
		return 11
	case codec.TypeDelayed:
		if codec.ParseDelayedPlace(rec.Assigned).ByKey {
			return 13
		}
		return 1
	case codec.TypeUniqueRule, codec.TypeShards, codec.TypeSite, codec.TypeStatedRules:
		return 14
	case codec.TypeBackup, codec.TypeStepsExpire:
		return 12
	case codec.TypeTooLate:
		var r codec.TooLate
		decode(&r)
		if slices.ContainsFunc(r.Messages, func(m codec.HeldMessage) bool { return m.Token == 0 }) {
			return 10
		}
		return 9
	}
	return newestFormat
}

// rulesVersion is the first format version that has all of these group rules.
func rulesVersion(list []codec.Rule) uint32 {
	if len(list) > 0 && list[len(list)-1].Number > 32 {
		return 16
	}
	if len(list) > 0 && list[len(list)-1].Number > 31 {
		return 15
	}
	if len(list) > 0 && list[len(list)-1].Number > 29 {
		return 9
	}
	if len(list) > 0 && list[len(list)-1].Number > 27 {
		return 7
	}
	for _, x := range list {
		if x.Number == 16 || x.Number > 23 {
			return 6
		}
	}
	return 2
}

// rowVersion is the same for a row of a snapshot.
func rowVersion(kind codec.RowKind) uint32 {
	switch {
	case kind == codec.RowUnseen, kind == codec.RowWallClock, kind == codec.RowGroupRules, kind == codec.RowSettled, kind == codec.RowSingleSend:
		return 2
	case kind <= codec.RowReady, kind >= codec.RowProducer && kind <= codec.RowUniqueKey, kind >= codec.RowDelay && kind <= codec.RowDelayedTopic:
		return 1
	case kind == codec.RowUsers, kind == codec.RowUser, kind == codec.RowSessionOwner:
		return 4
	case kind >= codec.RowTopicRules && kind <= codec.RowKeyLimit:
		return 5
	case kind == codec.RowShare, kind == codec.RowMember:
		return 6
	case kind >= codec.RowUniqueRule && kind <= codec.RowTakenKey, kind == codec.RowShards, kind == codec.RowSite, kind == codec.RowStatedRules:
		return 14
	case kind == codec.RowNotes:
		return 3
	case kind == codec.RowSchedule, kind == codec.RowEndings, kind == codec.RowKeyHolds, kind == codec.RowUniqueJob:
		return 7
	case kind == codec.RowFormat, kind == codec.RowScheduleControl, kind == codec.RowJobDeadline, kind == codec.RowPastAttempts,
		kind == codec.RowResults, kind == codec.RowRetried:
		return 9
	case kind >= codec.RowStepJob && kind <= codec.RowStepChild, kind == codec.RowFormerTopic:
		return 11
	case kind == codec.RowBackup, kind == codec.RowFlaggedStep, kind == codec.RowFinishedJob, kind == codec.RowFinishedStep,
		kind == codec.RowKeyHolder:
		return 12
	case kind == codec.RowKeyRecord:
		return 13
	case kind == codec.RowKeyOverride, kind == codec.RowKeyWindow, kind == codec.RowAccount:
		return 16
	case kind == codec.RowCheckpointSums, kind == codec.RowKeyRate, kind == codec.RowOtherSites, kind == codec.RowSources:
		return 15
	case kind == codec.RowMemberCopy, kind == codec.RowJobTries, kind == codec.RowStepTries:
		return 16
	}
	return newestFormat
}

// checkFormats fails if a segment or a snapshot in a data directory has something that its format version does not
// know: programs that know only that version would open it, and stumble. It returns the newest version that a record
// needs.
func checkFormats(t testing.TB, dir string) (newest uint32) {
	t.Helper()
	log, err := mmaplog.OpenReader(nil, dir)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	versions := map[uint64]uint32{}
	for _, s := range log.Segments() {
		versions[s.Base] = formatIn(t, s.Path)
	}
	size, raised := uint64(log.SegmentBytes()), uint32(0)
	tail, err := log.Scan(0, func(rec mmaplog.Record) error {
		if rec.Header.Type == codec.TypeFormat {
			var r codec.Format
			err := r.Decode(rec.Payload)
			raised = r.Version
			return err
		}
		version, in := recordVersion(t, rec), max(raised, versions[rec.Header.Position/size*size])
		if version > in {
			t.Errorf("a record of type %d, which exists since format version %d, lies in a log of version %d", rec.Header.Type, version, in)
		}
		newest = max(newest, version)
		return nil
	})
	if err != nil || tail.Damage != nil {
		t.Fatal(err, tail.Damage)
	}
	store := snapshot.NewStore(mmaplog.OS, filepath.Join(dir, "snapshots"))
	list, err := store.List()
	if err != nil {
		t.Fatal(err)
	}
	for _, position := range list {
		head, err := store.Head(position)
		if err != nil {
			t.Fatal(err)
		}
		_, err = store.Read(position, func(kind codec.RowKind, _ []byte) error {
			if version := rowVersion(kind); version > head.Version {
				t.Errorf("a row of kind %d, which exists since format version %d, is in a snapshot of version %d", kind, version, head.Version)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return newest
}

// The directories of released versions keep to them.
func TestFormatsOfOldDirectories(t *testing.T) {
	for archive, want := range map[string]uint32{"version1.tar.gz": 1, "version2a.tar.gz": 2, "version2.tar.gz": 2} {
		dir := t.TempDir()
		unpack(t, archive, dir)
		if newest := checkFormats(t, dir); newest != want {
			t.Errorf("%s needs version %d, want %d", archive, newest, want)
		}
	}
}
