package retention_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/internal/testing/journaltest"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

// sendDeleted appends batches of 400 kB to another topic, and deletes that topic. It does not call Vacate.
func (r *rig) sendDeleted(batches int) {
	r.CreateTopic(topic+1, "other")
	for range batches {
		r.Send(topic+1, 40, bodyBytes)
		r.Must(r.Journal.Log().Sync())
	}
	r.Write(func(tx *journal.Tx) {
		tx.Append(&codec.Topic{Op: codec.OpDelete, ID: topic + 1, Name: []byte("other")})
	})
	r.Snapshot()
	r.Snapshot()
}

func TestSparseSegmentIsCopiedOnlyWhenTheLogHasRoom(t *testing.T) {
	r := newRig(t, retention.Policy{Age: age})
	log := r.Journal.Log()
	r.sendDeleted(16)
	r.diskFull.Store(true)
	testwait.Until(t, "the log has at most half a segment left", func() bool {
		full := log.DiskFull()
		if log.DiskFree() <= journaltest.SegmentBytes/2 {
			return full
		}
		r.Send(topic, 10, bodyBytes)
		r.Must(log.Sync())
		return false
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // a pass that overfills the log waits for room
	defer cancel()
	r.ret.Context = ctx
	r.ret.Vacate()
	r.expect(0, retention.Stays)
	if _, copied := r.ret.Counts(); copied > 0 || !strings.Contains(r.ret.Held(), "no room for copies") {
		t.Fatalf("%d messages were copied, and the segment is held by %q", copied, r.ret.Held())
	}

	r.diskFull.Store(false)
	testwait.Until(t, "the segment is deleted", func() bool {
		r.Must(log.Sync())
		r.Advance(review)
		got, err := r.ret.Review(background.ByHand(), false)
		r.Must(err)
		return got == retention.Removed
	})
	r.expectCopies(0, r.old)
}

// A new leader cannot know about a purge, but it sees that most of the log is garbage.
func TestNewLeaderCopiesAFullSegmentOnlyToReachGarbage(t *testing.T) {
	r := newCoveredRig(t, retention.Policy{Age: age, Bytes: 1 << 40})
	r.setReadUpTo(0)
	r.expectOnFullDisk(retention.Stays, 0)
	if held := r.ret.Held(); !strings.Contains(held, "which no group reads") {
		t.Errorf("the segment is held by %q", held)
	}
	r.sendDeleted(16)
	r.ret = retention.New(r.ret.Options)
	r.expectOnFullDisk(retention.Removed, r.old)
}

// sendDelayed appends n delayed messages to the topic.
func (r *rig) sendDelayed(n int, d time.Duration) {
	payload, err := (&codec.Message{Body: bytes.Repeat([]byte{'x'}, r.bodyBytes)}).Append(nil)
	r.Must(err)
	r.Write(func(tx *journal.Tx) {
		for range n {
			place := codec.DelayedPlace{Topic: topic}
			place.DueMs, _ = r.Delayed.Due(place.Kind, d.Milliseconds())
			m := journal.Message{Payload: payload, CRC: codec.Checksum(0, payload)}
			r.Delayed.Append(tx, tx.State.Topics.SlotOf(topic), &place, &m, 0)
		}
	})
}

// checkpoint saves a checkpoint for each of the first n messages, which must be leased. It uses the sizes in turn.
func (r *rig) checkpoint(n int, sizes ...int) {
	r.Write(func(tx *journal.Tx) {
		token := uint64(tx.State.Epoch)<<32 | 1
		for i := range n {
			tx.Append(&codec.Checkpoint{Sub: r.sub, Offset: uint64(i), Token: token, Data: make([]byte, sizes[i%len(sizes)])})
		}
	})
}

// fillDisk appends segments of another topic until the disk is full and the log has slightly less than freeBytes left.
// It then deletes that topic, without calling Vacate.
func (r *rig) fillDisk(segments int, freeBytes int64) {
	log := r.Journal.Log()
	var other uint32
	r.Hold(func(tx *journal.Tx) { other = tx.State.Topics.NextID() })
	r.CreateTopic(other, "other")
	for log.Stats().Segments < segments {
		r.Send(other, int(log.Recovery().SegmentBytes/10/bodyBytes), bodyBytes)
	}
	r.diskFull.Store(true)
	testwait.Until(r.t, "the disk is full", func() bool {
		full := log.DiskFull()
		if log.DiskFree() <= freeBytes {
			return full
		}
		r.Send(other, 10, bodyBytes)
		return false
	})
	r.Write(func(tx *journal.Tx) {
		tx.Append(&codec.Topic{Op: codec.OpDelete, ID: other, Name: []byte("other")})
	})
	r.Snapshot()
	r.Snapshot()
	ctx, cancel := context.WithTimeout(r.t.Context(), time.Minute) // a pass that overfills the log waits for room
	r.t.Cleanup(cancel)
	r.ret.Context = ctx
}

// expectOnFullDisk reviews the log while the disk is nearly full, and checks the outcome and the number of copies.
func (r *rig) expectOnFullDisk(want retention.Outcome, wantCopied uint64) {
	r.t.Helper()
	var got retention.Outcome
	for range 3 { // a pass ends early if its copies fill the ring before the writer has emptied it
		r.Advance(review)
		r.Must(r.Journal.Await(r.t.Context(), r.Journal.Log().Appended()))
		var err error
		got, err = r.ret.Review(background.ByHand(), true)
		r.Must(err)
		if _, copied := r.ret.Counts(); got == want || copied == 0 {
			break
		}
	}
	if _, copied := r.ret.Counts(); got != want || copied != wantCopied {
		r.t.Fatalf("the outcome is %d with %d copies, want %d with %d; the segment is held by %q",
			got, copied, want, wantCopied, r.ret.Held())
	}
}

// The messages take two rounds of copying. The smaller amount of free space suffices only for the first round.
func TestManySmallMessagesAreCopiedOnAFullDiskIfAllFit(t *testing.T) {
	const segmentBytes, messages = 4 << 20, 24_000
	for _, expired := range []bool{false, true} {
		for _, fit := range []bool{false, true} {
			t.Run(fmt.Sprintf("expired=%t/fit=%t", expired, fit), func(t *testing.T) {
				r := newEmptyRig(t, retention.Policy{Age: age}, segmentBytes)
				r.ret.MostKept, r.bodyBytes = messages, 8
				for len(r.sent) < messages {
					r.sent = append(r.sent, r.Send(topic, 1000, r.bodyBytes)...)
				}
				if expired {
					r.subscribe(0, protocol.GroupRules{})
					r.lease(0, messages, 0)
				}
				size := messages * int64(codec.Padded(int(r.sent[0].Size)))
				if fit {
					r.fillDisk(6, size*11/10)
				} else {
					r.fillDisk(6, size*9/10)
				}
				if expired {
					r.Advance(2 * age)
				}
				r.ret.Vacate()
				if fit {
					r.expectOnFullDisk(retention.Removed, messages)
					r.expectCopies(0, messages)
				} else {
					r.expectOnFullDisk(retention.Stays, 0)
					if held := r.ret.Held(); !strings.Contains(held, "no room for copies") {
						t.Errorf("the segment is held by %q", held)
					}
				}
			})
		}
	}
}

// The leased messages take 300 kB, and so does the other part. Copies of only one of them would free nothing.
func TestNothingIsCopiedOnAFullDiskUnlessAllPartsFit(t *testing.T) {
	const messages = 270
	parts := map[string]func(*rig){
		"delayed messages": func(r *rig) { r.sendDelayed(messages, 100*age) },
		"checkpoints":      func(r *rig) { r.checkpoint(messages, r.bodyBytes) },
	}
	for name, appendPart := range parts {
		for _, freeBytes := range []int64{550_000, 800_000} {
			t.Run(fmt.Sprintf("%s/%d", name, freeBytes), func(t *testing.T) {
				r := newEmptyRig(t, retention.Policy{Age: age}, journaltest.SegmentBytes)
				r.bodyBytes = 1000
				r.Send(topic, messages, r.bodyBytes)
				r.subscribe(0, protocol.GroupRules{})
				r.lease(0, messages, 0)
				appendPart(r)
				r.fillDisk(6, freeBytes)
				r.Advance(2 * age)
				got, err := r.ret.Review(background.ByHand(), true)
				r.Must(err)
				fit := freeBytes > 600_000
				if _, copied := r.ret.Counts(); (got == retention.Removed) != fit || (copied > 0) != fit {
					t.Errorf("the outcome is %d with %d copies; the segment is held by %q", got, copied, r.ret.Held())
				}
			})
		}
	}
}

// Every second checkpoint is large. An estimate from evenly spaced samples would see only those.
func TestHistoriesOfUnequalSizeAreCopiedOnAFullDiskIfTheyFit(t *testing.T) {
	const messages = 700
	r := newEmptyRig(t, retention.Policy{Age: age}, journaltest.SegmentBytes)
	r.Send(topic, messages, 8)
	r.subscribe(0, protocol.GroupRules{})
	r.lease(0, messages, 0)
	r.checkpoint(messages, 1000, 8)
	r.fillDisk(6, 750_000)
	r.Advance(2 * age)
	r.expectOnFullDisk(retention.Removed, messages)
}

func TestAFullDiskNamesTheBacklogThatIsBeingCopied(t *testing.T) {
	r := newRig(t, retention.Policy{})
	r.subscribe(0, protocol.GroupRules{})
	r.lease(0, r.old, 0)
	r.sendDeleted(10)
	r.expectOnFullDisk(retention.Removed, r.old)
	if kept := r.ret.Kept(); kept == nil || kept.Group != "billing" {
		t.Errorf("the log is kept for %+v, want the group billing", kept)
	}
}

// The hard limit allows copies of only an eighth of the segment here, so the disk needs room only for those.
func TestHardLimitNeedsRoomOnlyForTheMessagesThatItKeeps(t *testing.T) {
	r := newRig(t, retention.Policy{HardBytes: journaltest.SegmentBytes})
	r.subscribe(0, protocol.GroupRules{})
	r.lease(0, r.old, 0)
	r.fillDisk(3, journaltest.SegmentBytes/2)
	kept := int(plan.SmallBytes(journaltest.SegmentBytes)) / codec.Padded(int(r.sent[0].Size))
	r.expectOnFullDisk(retention.Removed, uint64(kept))
}

// With a size limit, a full disk deletes segments early, but never the messages of a topic that no group has read.
func TestUnreadTopicDoesNotKeepASparseSegmentOnAFullDisk(t *testing.T) {
	for _, restarted := range []bool{false, true} {
		t.Run(fmt.Sprintf("restarted=%t", restarted), func(t *testing.T) {
			r := newEmptyRig(t, retention.Policy{Age: age, Bytes: 1 << 40}, journaltest.SegmentBytes)
			r.setReadUpTo(0)
			r.sent = r.Send(topic, 1, bodyBytes)
			r.sendDeleted(8)
			if restarted {
				r.ret = retention.New(r.ret.Options)
			} else {
				r.ret.Vacate()
			}
			r.expectOnFullDisk(retention.Removed, 1)
			r.expectCopies(0, 1)
			if begin, _ := r.Range(topic); begin != 0 {
				t.Errorf("the unread topic begins at offset %d, want 0", begin)
			}
		})
	}
}

// The delayed message follows a message of a later segment in its queue, so the begin of the queue does not move.
func TestFullDiskDeletesNoDelayedMessageOfAnUnreadTopic(t *testing.T) {
	r := newEmptyRig(t, retention.Policy{Age: age, Bytes: 1 << 40}, journaltest.SegmentBytes)
	r.setReadUpTo(0)
	r.sendDelayed(1, time.Second)
	r.sendDeleted(8)
	r.Send(topic, 1, bodyBytes)
	r.Advance(review)
	r.Delayed.FireDue()
	r.restart() // the rig's index learns of delayed messages only from the log
	r.Snapshot()
	r.Snapshot()
	r.expectOnFullDisk(retention.Removed, 1)
}

// The group has finished the expired segment, except for a delayed message that follows its whole backlog.
func TestFullDiskDoesNotWaitForTheBacklogBeforeADelayedMessage(t *testing.T) {
	t.Run("short backlog", func(t *testing.T) { freeSegmentBeforeBacklog(t, 0) })
	t.Run("long backlog", func(t *testing.T) { freeSegmentBeforeBacklog(t, 70) })
}

func freeSegmentBeforeBacklog(t *testing.T, thousands int) {
	r := newEmptyRig(t, retention.Policy{Age: age}, journaltest.SegmentBytes)
	r.sendDelayed(1, time.Second)
	for range 12 {
		r.sent = append(r.sent, r.Send(topic, 40, bodyBytes)...)
		r.Must(r.Journal.Log().Sync())
	}
	for range thousands {
		r.sent = append(r.sent, r.Send(topic, 1000, 8)...)
		r.Must(r.Journal.Log().Sync())
	}
	r.Advance(review)
	r.Delayed.FireDue()
	r.restart() // the rig's index learns of delayed messages only from the log
	r.subscribe(120, protocol.GroupRules{})
	r.Snapshot()
	r.Snapshot()
	r.expect(2*age, retention.Stays)
	got, err := r.ret.Review(background.ByHand(), true)
	if got != retention.Removed || err != nil {
		t.Fatalf("the outcome is %d (%v), and the segment is held by %q", got, err, r.ret.Held())
	}
	_, kept := r.Copied(state.MessageName{Topic: topic, Offset: uint64(len(r.sent))})
	if begin, _ := r.Range(topic); !kept || begin > 120 || r.dropped > 0 {
		t.Errorf("the queue begins at %d, %d messages were dropped, and the delayed one was copied: %t", begin, r.dropped, kept)
	}
}

// The disk has no room for copies of all delayed messages that the group has yet to receive.
func TestHardLimitFreesAFullDiskBehindALongBacklog(t *testing.T) {
	r := newEmptyRig(t, retention.Policy{Age: age, HardBytes: 8 << 20}, journaltest.SegmentBytes)
	fireAfterBatches := func(batches, messages, bytes int, wait time.Duration) {
		for range batches {
			r.Send(topic, messages, bytes)
			r.Must(r.Journal.Log().Sync())
		}
		r.Advance(wait)
		r.Delayed.FireDue()
		r.Snapshot()
		r.restart()
	}
	r.sendDelayed(40, time.Second)
	r.sendDelayed(40, time.Second)
	r.sendDelayed(1, 3*review)
	fireAfterBatches(4, 40, bodyBytes, review)
	fireAfterBatches(70, 1000, 8, 4*review)
	r.subscribe(0, protocol.GroupRules{})
	r.fillDisk(16, 600_000)
	r.expectOnFullDisk(retention.Removed, 1)
}

func TestSparseSegmentIsExaminedAgainAfterAnError(t *testing.T) {
	r := newEmptyRig(t, retention.Policy{Age: age}, journaltest.SegmentBytes)
	r.sendDelayed(1, age)
	r.sendDeleted(8)
	r.expect(0, retention.Stays)

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	r.ret.Context = ctx // the search for the delayed message fails
	r.ret.Vacate()
	if _, err := r.ret.Review(background.ByHand(), false); !errors.Is(err, context.Canceled) {
		t.Fatalf("the review returned %v, want the error of the context", err)
	}
	r.ret.Context = t.Context()
	r.expect(review, retention.Removed)
}
