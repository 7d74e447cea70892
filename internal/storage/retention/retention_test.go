package retention_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/internal/testing/journaltest"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func TestMain(m *testing.M) {
	testsize.CollectLessOften()
	m.Run()
}

const (
	topic     = 1
	bodyBytes = 10_000
	age       = time.Hour
	review    = retention.ReviewEveryMs * time.Millisecond
)

// rig is a log of two segments that holds the messages of one topic.
type rig struct {
	*journaltest.Store
	t   *testing.T
	ret *retention.Retention

	diskFull atomic.Bool

	sent      []consumequeue.Entry
	bodyBytes int    // the size of each body in sent
	old       uint64 // how many messages the first segment holds
	dropped   uint64 // unacked messages that groups have lost

	group, sub uint32
	session    uint64
}

// rigFS is the machine's file system, on which no segment can be created while full is set.
type rigFS struct {
	mmaplog.FS
	full *atomic.Bool
}

func (d rigFS) OpenFile(name string, flag int, perm os.FileMode) (mmaplog.File, error) {
	if d.full.Load() && strings.HasSuffix(name, ".log.tmp") {
		return nil, syscall.ENOSPC
	}
	return d.FS.OpenFile(name, flag, perm)
}

// newEmptyRig returns a rig whose topic has no messages, and keeps none for a first group.
func newEmptyRig(t *testing.T, policy retention.Policy, segmentBytes int64) *rig {
	r := &rig{Store: journaltest.New(t), t: t, bodyBytes: bodyBytes}
	r.Options.Log.FS = rigFS{mmaplog.OS, &r.diskFull}
	r.Options.Log.SegmentBytes, r.Options.Log.RingBytes = segmentBytes, int(segmentBytes)
	r.Restart()
	r.CreateTopic(topic, "jobs")
	r.setReadUpTo(state.ReadByBroadcast)
	r.ret = retention.New(retention.Options{
		Policy: policy, MostKept: 1000, Context: t.Context(), Journal: r.Journal, Clock: &r.Clock, Index: r.Index,
		Mender: r.Mender, Delayed: r.Delayed, Logger: r.Logger, Hold: r.Hold,
		Failed: func() bool { return false }, DiskRoom: func() int64 { return 1 << 30 },
		Retained: func(_ []codec.QueueBegin, lost uint64) { r.dropped += lost },
	})
	return r
}

func (r *rig) setReadUpTo(n uint64) {
	r.Write(func(tx *journal.Tx) { tx.Append(tx.State.Topics.At(tx.State.Topics.SlotOf(topic)).ReadUpToRecord(n)) })
}

func newRig(t *testing.T, policy retention.Policy) *rig {
	r := newEmptyRig(t, policy, journaltest.SegmentBytes)
	for range 3 {
		r.sent = append(r.sent, r.Send(topic, 40, bodyBytes)...)
	}
	r.old = uint64(slices.IndexFunc(r.sent, func(e consumequeue.Entry) bool {
		return e.Position >= journaltest.SegmentBytes
	}))
	return r
}

// newCoveredRig is newRig with the two snapshots that deleting the first segment requires.
func newCoveredRig(t *testing.T, policy retention.Policy) *rig {
	r := newRig(t, policy)
	r.Snapshot()
	r.Snapshot()
	return r
}

// restart opens the store again, with a new Retention.
func (r *rig) restart() {
	r.Restart()
	o := r.ret.Options
	o.Journal, o.Index, o.Mender, o.Delayed = r.Journal, r.Index, r.Mender, r.Delayed
	r.ret = retention.New(o)
}

// subscribe creates a group with one session that reads the topic from an offset.
func (r *rig) subscribe(from uint64, rules protocol.GroupRules) {
	named := rules.Names()
	rules = rules.WithDefaults()
	r.Write(func(tx *journal.Tx) {
		st := tx.State
		r.group, r.sub, r.session = st.Sessions.NextGroupID(), st.Leases.Subs.NextID(), st.Sessions.NextSessionID(st.Epoch)
		tx.Append(heartbeat.GroupRecord(codec.OpCreate, r.group, "billing", &rules, named))
		tx.Append(&codec.SessionStart{Session: r.session, Group: r.group, ConsumerID: []byte("worker")})
		tx.Append(&codec.Subscribe{Sub: r.sub, Group: r.group, Topic: topic, Starts: []uint64{from}})
	})
}

// lease grants count messages from an offset, and acks the first acked of them.
func (r *rig) lease(from, count, acked uint64) {
	r.Write(func(tx *journal.Tx) {
		tx.Append(&codec.Grant{
			Sub: r.sub, Number: 1, Session: r.session, DeadlineMs: 1 << 40,
			Runs: []codec.GrantRun{{Kind: codec.RunNew, Offset: from, Count: uint32(count)}},
		})
		if acked > 0 {
			run := codec.SettleRun{Offset: from, Count: uint32(acked), Token: uint64(tx.State.Epoch)<<32 | 1}
			tx.Append(&codec.Settle{Sub: r.sub, Session: r.session, Runs: []codec.SettleRun{run}})
		}
	})
}

// expect reviews the log after d, and checks the outcome against the log and the topic.
func (r *rig) expect(d time.Duration, want retention.Outcome) {
	r.t.Helper()
	r.Advance(d)
	got, err := r.ret.Review(background.ByHand(), false)
	r.Must(err)
	if got != want {
		r.t.Fatalf("the outcome is %d, want %d; the segment is held by %q", got, want, r.ret.Held())
	}
	removed, wantBegin := want == retention.Removed, uint64(0)
	if removed {
		wantBegin = r.old
	}
	first := r.Journal.Log().First()
	if begin, end := r.Range(topic); end > 0 && begin != wantBegin || (first >= journaltest.SegmentBytes) != removed {
		r.t.Fatalf("the log begins at position %d and the topic at offset %d, want offset %d", first, begin, wantBegin)
	}
}

// expectCopies checks that exactly the offsets in [from, end) have a copy, with an intact body.
func (r *rig) expectCopies(from, end uint64) {
	r.t.Helper()
	r.Must(r.Journal.Log().Sync())
	for offset := range uint64(len(r.sent)) {
		entry, copied := r.Copied(state.MessageName{Topic: topic, Offset: offset})
		if copied != (from <= offset && offset < end) {
			r.t.Errorf("offset %d: copied is %t, want copies from %d up to %d", offset, copied, from, end)
		}
		if !copied {
			continue
		}
		raw := make([]byte, entry.Size)
		r.Must(r.Journal.Log().ReadAt(raw, entry.Position))
		if entry.TagHash != r.sent[offset].TagHash || !bytes.HasSuffix(raw, bytes.Repeat([]byte{'x'}, r.bodyBytes)) {
			r.t.Errorf("offset %d: the copy differs from the message", offset)
		}
	}
}

func (r *rig) expectHeldBy(what string) {
	r.t.Helper()
	if !strings.Contains(r.ret.Held(), what) || r.ret.Kept() == nil {
		r.t.Errorf("the segment is held by %q (%+v), want %q", r.ret.Held(), r.ret.Kept(), what)
	}
}

func TestSegmentIsDeletedWhenItIsOlderThanThePolicy(t *testing.T) {
	r := newCoveredRig(t, retention.Policy{Age: age})
	r.expect(age, retention.Stays)
	r.expect(review, retention.Removed)
	if removed, copied := r.ret.Counts(); removed != 1 || copied != 0 || r.ret.DeletedUnread() != 0 {
		t.Errorf("%d segments removed, %d messages copied, %d deleted unread", removed, copied, r.ret.DeletedUnread())
	}
	if got, err := r.ret.Review(background.ByHand(), false); got != retention.Stays || err != nil {
		t.Errorf("the segment that is being written: outcome %d, %v", got, err)
	}
}

func TestSegmentIsDeletedEarlyWhenTheLogIsTooLong(t *testing.T) {
	r := newCoveredRig(t, retention.Policy{Age: -1, Bytes: 10 * journaltest.SegmentBytes})
	r.expect(2*retention.DefaultAge, retention.Stays)
	r.ret.SetPolicy(retention.Policy{Age: -1, Bytes: journaltest.SegmentBytes})
	r.expect(0, retention.Removed)
}

func TestSegmentStaysUntilTwoSnapshotsCoverIt(t *testing.T) {
	r := newRig(t, retention.Policy{Age: age})
	r.expect(2*age, retention.Uncovered)
	older := r.Snapshot()
	r.expect(review, retention.Uncovered)
	r.Snapshot()
	r.Damage(r.Journal.SnapshotPath(older), 100)
	r.expect(review, retention.Uncovered)
	r.Snapshot()
	r.expect(review, retention.Removed)
}

func TestEmptySegmentAsksForASnapshotInPlaceOfAMissingOne(t *testing.T) {
	r := newRig(t, retention.Policy{Age: age})
	older := r.Snapshot()
	r.Snapshot()
	r.Must(os.Remove(r.Journal.SnapshotPath(older)))
	r.Write(func(tx *journal.Tx) { tx.Append(&codec.Topic{Op: codec.OpDelete, ID: topic, Name: []byte("jobs")}) })
	r.ret.Vacate()
	r.expect(0, retention.Uncovered)
	r.Snapshot()
	r.expect(review, retention.Removed)
}

// A new leader can inherit a retired segment before it has two snapshots of its own.
func TestRetiredSegmentAsksForTwoValidSnapshots(t *testing.T) {
	r := newRig(t, retention.Policy{Age: age})
	r.Write(func(tx *journal.Tx) {
		tx.Append(&codec.Retain{LogStart: journaltest.SegmentBytes, Queues: []codec.QueueBegin{{Topic: topic, Begin: r.old}}})
	})
	expectUncovered := func(snapshots string) {
		r.Advance(review)
		if got, err := r.ret.Review(background.ByHand(), false); got != retention.Uncovered || err != nil {
			t.Errorf("with %s, the outcome is %d (%v), want a request for a snapshot", snapshots, got, err)
		}
	}
	older := r.Snapshot()
	expectUncovered("one snapshot")
	r.Snapshot()
	r.Damage(r.Journal.SnapshotPath(older), 100)
	expectUncovered("a damaged snapshot")
	r.Snapshot()
	r.expect(review, retention.Removed)
}

func TestSegmentOfADeletedTopicIsDeletedAtAnyAge(t *testing.T) {
	r := newCoveredRig(t, retention.Policy{Age: age})
	r.expect(0, retention.Stays)
	r.Write(func(tx *journal.Tx) { tx.Append(&codec.Topic{Op: codec.OpDelete, ID: topic, Name: []byte("jobs")}) })
	r.ret.Vacate()
	r.expect(0, retention.Removed)
}

func TestLaggingGroupKeepsTheSegment(t *testing.T) {
	r := newCoveredRig(t, retention.Policy{Age: age, Bytes: journaltest.SegmentBytes})
	r.subscribe(0, protocol.GroupRules{})
	r.expect(2*age, retention.Stays)
	r.expectHeldBy("group billing")
	r.lease(0, r.old, r.old)
	r.expect(review, retention.Removed)
	r.expectCopies(0, 0)
}

func TestGroupThatSubscribesDuringTheReviewKeepsTheSegment(t *testing.T) {
	r := newCoveredRig(t, retention.Policy{Age: age})
	r.ret.BeforeRemove = func() { r.subscribe(0, protocol.GroupRules{}) }
	r.expect(2*age, retention.Stays)
	r.expect(time.Second, retention.Stays)
	r.expectHeldBy("group billing")
}

func TestTopicThatLosesItsLastReaderDuringTheReviewKeepsTheSegment(t *testing.T) {
	r := newCoveredRig(t, retention.Policy{Age: age})
	r.ret.BeforeRemove = func() { r.setReadUpTo(0) }
	r.expect(2*age, retention.Stays)
	r.expect(time.Second, retention.Stays)
	r.expectHeldBy("topic jobs")
}

func TestFewLeasedAndUnreadMessagesAreCopied(t *testing.T) {
	r := newCoveredRig(t, retention.Policy{Age: age})
	r.subscribe(0, protocol.GroupRules{})
	r.lease(0, r.old-2, r.old-5) // three are leased, and two are unread
	r.expect(2*age, retention.Removed)
	if r.dropped != 0 || r.ret.KeptUnread() != 2 {
		t.Errorf("%d messages were dropped and %d kept unread, want 0 and 2", r.dropped, r.ret.KeptUnread())
	}
	r.expectCopies(r.old-5, r.old)
	r.Restart()
	r.expectCopies(r.old-5, r.old)
}

func TestManyLeasedMessagesKeepTheSegment(t *testing.T) {
	r := newCoveredRig(t, retention.Policy{Age: age})
	r.subscribe(0, protocol.GroupRules{})
	r.lease(0, r.old, 0)
	r.expect(2*age, retention.Stays)
	r.expectHeldBy("more than half of the log")
	r.expectCopies(0, 0)
}

func TestHardLimitOverridesGroupsAndCountsTheLoss(t *testing.T) {
	r := newCoveredRig(t, retention.Policy{HardBytes: journaltest.SegmentBytes})
	r.subscribe(0, protocol.GroupRules{})
	r.lease(0, r.old, 0)
	r.expect(0, retention.Removed)
	if _, copied := r.ret.Counts(); copied == 0 || r.dropped == 0 || copied+r.dropped != r.old {
		t.Errorf("of %d leased messages %d were copied and %d dropped", r.old, copied, r.dropped)
	}
}

func TestIdleGroupKeepsTheSegmentUntilItWasWarned(t *testing.T) {
	const hold = 7 * time.Hour
	r := newCoveredRig(t, retention.Policy{Age: age})
	r.subscribe(0, protocol.GroupRules{HoldMs: uint64(hold.Milliseconds())})
	r.expect(2*hold, retention.Stays) // a group with a session holds data indefinitely
	r.Write(func(tx *journal.Tx) { tx.Append(&codec.SessionEnd{Session: r.session, Cause: codec.EndLeft}) })
	r.expect(hold/2, retention.Stays)
	r.expect(hold, retention.Stays) // the hold is over, but the warning comes only now
	r.expect(retention.IdleGraceMs*time.Millisecond-review, retention.Stays)
	r.expect(review, retention.Removed)
}

func TestWrongIndexDoesNotDecideWhatIsDeleted(t *testing.T) {
	r := newCoveredRig(t, retention.Policy{Age: age})
	r.restart() // only entries that were read from a file can be wrong
	// The first message of the second segment appears to lie in the first.
	r.Must(r.Index.Repair(topic, 0, r.old, r.sent[r.old-1:r.old]))
	r.expect(2*age, retention.Stays)
	r.Mender.Wait()
	r.expect(review, retention.Removed)
}

func (r *rig) limit(rules protocol.TopicRules) {
	r.Write(func(tx *journal.Tx) {
		x := tx.State.Topics.At(tx.State.Topics.SlotOf(topic))
		tx.Append(x.RulesRecord(rules, 1))
	})
}

func (r *rig) expectLimited(d time.Duration, want uint64) {
	r.t.Helper()
	r.Advance(d)
	r.Must(r.ret.LimitTopics(background.ByHand()))
	if begin, _ := r.Range(topic); begin != want {
		r.t.Errorf("the topic begins at offset %d, want %d", begin, want)
	}
}

func TestTopicAgeLimitDeletesAllButLeasedMessages(t *testing.T) {
	r := newRig(t, retention.Policy{})
	r.subscribe(0, protocol.GroupRules{})
	r.lease(0, 3, 1)
	r.limit(protocol.TopicRules{MaxAgeMs: uint64(age.Milliseconds())})
	r.Advance(time.Minute)
	r.Send(topic, 5, 10)
	r.expectLimited(age-time.Minute, 0)
	r.expectLimited(time.Millisecond, uint64(len(r.sent)))
	r.expectCopies(1, 3)
}

func TestTopicSizeLimitDeletesTheOldestMessages(t *testing.T) {
	r := newRig(t, retention.Policy{})
	r.limit(protocol.TopicRules{MaxBytes: 110 * uint64(codec.Padded(int(r.sent[0].Size)))})
	r.expectLimited(0, uint64(len(r.sent))-110)
}

// A new leader holds its whole log until each follower has answered. If it then waited for the next regular review, a
// cluster whose leader changes often would delete nothing.
func TestSegmentGoesSoonAfterItsHoldEnds(t *testing.T) {
	r := newCoveredRig(t, retention.Policy{Age: age})
	hold, _ := r.Journal.Log().Hold()
	r.expect(2*age, retention.Stays)
	hold.Release()
	r.expect(time.Second, retention.Removed)
}

// The operator relies on the time in the warning, so the group's data must not be deleted any earlier.
func TestIdleWarningStatesTheTimeThatIsLeft(t *testing.T) {
	const hold = 70 * time.Minute
	for name, idle := range map[string]time.Duration{"in time": hold - hold/7, "late": 2 * hold} {
		t.Run(name, func(t *testing.T) {
			r := newCoveredRig(t, retention.Policy{Age: age})
			var log logtest.Buffer
			r.ret.Logger = slog.New(slog.NewTextHandler(&log, nil))
			r.subscribe(0, protocol.GroupRules{HoldMs: uint64(hold.Milliseconds())})
			r.expect(2*age, retention.Stays)
			r.Write(func(tx *journal.Tx) { tx.Append(&codec.SessionEnd{Session: r.session, Cause: codec.EndLeft}) })
			r.expect(idle, retention.Stays)
			if want := fmt.Sprintf(" in=%v\n", hold/7); !strings.Contains(log.String(), want) {
				t.Errorf("the log lacks %q:\n%s", want, log.String())
			}
			r.expect(hold/7-review, retention.Stays)
			r.expect(review, retention.Removed)
		})
	}
}
