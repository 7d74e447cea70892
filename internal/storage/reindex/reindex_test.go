package reindex_test

import (
	"context"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/storage/reindex"
	"github.com/leasemq/leasemq/internal/testing/journaltest"
)

const jobs, mails = 1, 2 // topics

type rig struct {
	*journaltest.Store
	t    *testing.T
	sent map[uint32][]consumequeue.Entry
}

// newRig fills two segments with messages of two topics, and restarts, which builds the index from the log.
func newRig(t *testing.T) *rig {
	r := &rig{journaltest.Start(t), t, map[uint32][]consumequeue.Entry{}}
	r.CreateTopic(jobs, "jobs")
	r.CreateTopic(mails, "mails")
	for range 2 {
		r.sent[jobs] = append(r.sent[jobs], r.Send(jobs, 1100, 300)...) // more than one batch of the comparison
		r.sent[mails] = append(r.sent[mails], r.Send(mails, 20, 10_000)...)
	}
	r.Snapshot() // so that recovery does not replay records that a test has damaged
	r.Restart()
	return r
}

func (r *rig) entries(topic uint32) []consumequeue.Entry {
	r.t.Helper()
	entries := make([]consumequeue.Entry, len(r.sent[topic])+1)
	n, err := r.Index.Read(topic, 0, 0, entries)
	r.Must(err)
	return entries[:n]
}

// expectWrong checks that the index of a topic differs from the sent messages at exactly the offsets in want.
func (r *rig) expectWrong(topic uint32, want ...int) {
	r.t.Helper()
	entries := r.entries(topic)
	if len(entries) != len(r.sent[topic]) {
		r.t.Fatalf("topic %d has %d entries, want %d", topic, len(entries), len(r.sent[topic]))
	}
	var wrong []int
	for offset, entry := range entries {
		if entry != r.sent[topic][offset] {
			wrong = append(wrong, offset)
		}
	}
	if !slices.Equal(wrong, want) {
		r.t.Errorf("the index of topic %d is wrong at the offsets %v, want %v", topic, wrong, want)
	}
}

func (r *rig) overwrite(topic uint32, offset uint64, entry consumequeue.Entry) {
	r.t.Helper()
	r.Must(r.Index.Repair(topic, 0, offset, []consumequeue.Entry{entry}))
	r.Hold(func(*journal.Tx) {})
}

// damage changes a byte in the body of a message.
func (r *rig) damage(topic uint32, offset int) {
	entry := r.sent[topic][offset]
	at := entry.Position + uint64(entry.Size) - 1
	segments, err := filepath.Glob(filepath.Join(r.Options.Log.Dir, "log", "0*"))
	r.Must(err)
	r.Damage(segments[at/journaltest.SegmentBytes], int64(at%journaltest.SegmentBytes))
}

func (r *rig) repair(topic uint32) {
	r.Mender.Wrong(topic, 0)
	r.Mender.Wait()
}

func TestBuildRestoresEveryEntry(t *testing.T) {
	r := newRig(t)
	r.expectWrong(jobs)
	r.expectWrong(mails)
	if r.Lost != 0 {
		t.Errorf("%d messages are lost", r.Lost)
	}
}

func TestBuildMarksOnlyDamagedMessagesAsLost(t *testing.T) {
	r := newRig(t)
	damaged := []int{0, 7, 8, 39} // the first, two neighbours and the last
	for _, offset := range damaged {
		r.damage(mails, offset)
	}
	r.Restart()
	r.expectWrong(jobs)
	r.expectWrong(mails, damaged...)
	for offset, entry := range r.entries(mails) {
		if lost := entry.Flags&reindex.Lost != 0; lost != slices.Contains(damaged, offset) {
			t.Errorf("offset %d: lost is %t", offset, lost)
		}
	}
	if r.Lost != len(damaged) {
		t.Errorf("Build counted %d lost messages, want %d", r.Lost, len(damaged))
	}
}

func TestBuildSkipsDeletedTopics(t *testing.T) {
	r := newRig(t)
	r.Write(func(tx *journal.Tx) { tx.Append(&codec.Topic{Op: codec.OpDelete, ID: mails, Name: []byte("mails")}) })
	r.Restart()
	r.expectWrong(jobs)
	if n := len(r.entries(mails)); n != 0 {
		t.Errorf("the deleted topic has %d entries", n)
	}
}

func TestMenderRepairsTheReportedQueue(t *testing.T) {
	r := newRig(t)
	for _, offset := range []uint64{0, 1023, 1024, 2199} {
		r.overwrite(jobs, offset, r.sent[jobs][5])
	}
	r.overwrite(mails, 3, r.sent[mails][4])
	r.expectWrong(jobs, 0, 1023, 1024, 2199)
	r.repair(jobs)
	r.expectWrong(jobs)
	r.expectWrong(mails, 3)
	if r.Mender.Stored() != 4 || r.Mender.Lost(jobs, 0, 0) {
		t.Errorf("%d entries were stored, want 4; lost is %t", r.Mender.Stored(), r.Mender.Lost(jobs, 0, 0))
	}
}

func TestMenderScansForAQueueOnceAMinute(t *testing.T) {
	r := newRig(t)
	after := func(d time.Duration) {
		r.Advance(d)
		r.Mender.MendDue()
		r.Mender.Wait()
	}
	r.repair(mails)
	r.overwrite(mails, 3, r.sent[mails][4])
	r.repair(mails)
	after((reindex.EveryMs - 1) * time.Millisecond)
	r.expectWrong(mails, 3)
	after(time.Millisecond)
	r.expectWrong(mails)
}

func TestMenderReportsOnlyDamagedMessagesAsLost(t *testing.T) {
	r := newRig(t)
	r.damage(mails, 7)
	r.damage(mails, 9)
	r.overwrite(mails, 9, consumequeue.Entry{Position: 1 << 40, Size: 200})
	r.repair(mails)
	for offset := range uint64(len(r.sent[mails])) {
		if lost := r.Mender.Lost(mails, 0, offset); lost != (offset == 7 || offset == 9) {
			t.Errorf("offset %d: lost is %t", offset, lost)
		}
	}
	r.expectWrong(mails, 9) // the entry of offset 7 is plausible, so it stays
	if entry := r.entries(mails)[9]; entry.Flags&reindex.Lost == 0 {
		t.Errorf("the entry of offset 9 is %+v, want it marked as lost", entry)
	}
}

// Retention would overlook a kept entry that follows one of a later segment.
func TestMenderPlacesALostEntryBeforeTheEntriesThatItKeeps(t *testing.T) {
	r := newRig(t)
	r.damage(mails, 18)
	r.damage(mails, 19)
	r.damage(jobs, 2000) // before the next mail
	r.overwrite(mails, 18, consumequeue.Entry{Position: 1 << 40, Size: 200})
	r.repair(mails)
	if lost, kept := r.entries(mails)[18], r.entries(mails)[19]; lost.Flags&reindex.Lost == 0 || lost.Position > kept.Position {
		t.Errorf("the entry %+v precedes %+v", lost, kept)
	}
}

// Retention would remove a kept entry together with a following one that points into an earlier segment.
func TestMenderPlacesALostEntryAfterTheEntriesThatItKeeps(t *testing.T) {
	r := newRig(t)
	r.damage(jobs, 1100) // the first record after mail 19
	for offset := 20; offset < 40; offset++ {
		r.damage(mails, offset)
	}
	r.overwrite(mails, 39, consumequeue.Entry{Position: 1 << 40, Size: 200})
	r.repair(mails)
	r.expectWrong(mails, 39)
	kept, lost := r.entries(mails)[38], r.entries(mails)[39]
	if lost.Flags&reindex.Lost == 0 || !r.Journal.Log().SameSegment(kept.Position, lost.Position) {
		t.Errorf("the entry %+v follows %+v", lost, kept)
	}
}

func TestMenderAndBuildReplaceAPlausibleEntryThatIsOutOfOrder(t *testing.T) {
	for name, c := range map[string]struct{ damaged, pointsAt int }{
		"in a later segment":    {damaged: 7, pointsAt: 39},
		"in an earlier segment": {damaged: 38, pointsAt: 0},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.damage(mails, c.damaged)
			r.overwrite(mails, uint64(c.damaged), r.sent[mails][c.pointsAt])
			want := consumequeue.Entry{Position: r.sent[mails][c.damaged].Position, Size: journal.LeastMessageBytes, Flags: reindex.Lost}
			r.repair(mails)
			repaired := r.entries(mails)[c.damaged]
			r.Restart()
			if built := r.entries(mails)[c.damaged]; repaired != want || built != want {
				t.Errorf("the repair gives %+v and the rebuild %+v, want %+v", repaired, built, want)
			}
		})
	}
}

func TestSoundRejectsImpossibleEntries(t *testing.T) {
	r := newRig(t)
	log, good := r.Journal.Log(), r.sent[jobs][0]
	if !reindex.Sound(log, good) {
		t.Errorf("the true entry %+v is not sound", good)
	}
	for name, entry := range map[string]consumequeue.Entry{
		"a hole":                  {},
		"smaller than a message":  {Position: good.Position, Size: journal.LeastMessageBytes - 1},
		"larger than any record":  {Position: good.Position, Size: uint32(log.MaxRecord()) + 1},
		"starts after the log":    {Position: log.Appended() + 8, Size: good.Size},
		"ends after the log":      {Position: log.Appended() - 8, Size: good.Size},
		"crosses a segment's end": {Position: log.SegmentEnd(good.Position) - 8, Size: good.Size},
	} {
		if reindex.Sound(log, entry) {
			t.Errorf("%s: %+v is sound", name, entry)
		}
	}
}

// Retention can delete a delayed message's record, and later the FIRE record that gave it its offset, without moving the
// begin of its queue.
func TestOffsetsWhoseRecordsWereDeletedCountAsRemoved(t *testing.T) {
	r := newRig(t)
	r.Write(func(tx *journal.Tx) { tx.Append(&codec.Retain{LogStart: journaltest.SegmentBytes}) })
	r.Snapshot()
	_, _, err := r.Journal.Log().RemoveBefore(journaltest.SegmentBytes)
	r.Must(err)
	check := func() {
		t.Helper()
		for offset, entry := range r.entries(mails) {
			sent, name := r.sent[mails][offset], state.MessageName{Topic: mails, Offset: uint64(offset)}
			if sent.Position >= journaltest.SegmentBytes && entry != sent ||
				sent.Position < journaltest.SegmentBytes && (!state.WasDelayed(entry, name) || entry.Position >= journaltest.SegmentBytes) {
				t.Fatalf("offset %d has the entry %+v", offset, entry)
			}
		}
	}
	r.repair(mails)
	check()
	r.Restart()
	check()
	if r.Lost != 0 || len(r.entries(mails)) != len(r.sent[mails]) {
		t.Errorf("%d messages are lost, and %d have an entry", r.Lost, len(r.entries(mails)))
	}
}

func TestMenderKeepsTheEntriesOfMembersThatWereCopiedForward(t *testing.T) {
	r := &rig{journaltest.Start(t), t, map[uint32][]consumequeue.Entry{}}
	r.CreateTopic(jobs, "jobs")
	r.CreateTopic(mails, "mails")
	var packer codec.Packer
	members := make([]journal.RunMessage, 3)
	for i := range members {
		packer.Add(&codec.View{Body: []byte("a job")})
		members[i].Message = new(journal.Message)
	}
	var block codec.Block
	_, err := block.Parse(packer.Append(nil, new(packer.Bodies())))
	r.Must(err)
	crc := codec.Checksum(0, block.Packed)
	var places []codec.MemberPlace
	r.Write(func(tx *journal.Tx) {
		slot, _ := tx.State.Topics.WithID(jobs)
		h := tx.AppendBlock(slot, &block, crc, members)
		for i, m := range members {
			entry := state.MemberEntry(&h, &block, i)
			r.Index.Queue(jobs, 0).Append(entry)
			r.sent[jobs] = append(r.sent[jobs], entry)
			places = append(places, codec.MemberPlace{Offset: m.Place.Offset, ID: m.Place.ID, BornMs: h.WallMs})
		}
		tx.Publish()
	})
	for r.Journal.Log().Appended() < journaltest.SegmentBytes {
		r.Send(mails, 20, 10_000)
	}
	r.Restart() // so that the entries are read from the index files
	r.Write(func(tx *journal.Tx) { tx.AppendBlockCopy(jobs, block.Packed, crc, places) })
	r.Write(func(tx *journal.Tx) { tx.Append(&codec.Retain{LogStart: journaltest.SegmentBytes}) })
	r.Snapshot()
	_, _, err = r.Journal.Log().RemoveBefore(journaltest.SegmentBytes)
	r.Must(err)

	tooSmall := r.sent[jobs][1]
	tooSmall.Size = 1
	r.overwrite(jobs, 1, tooSmall)
	r.repair(jobs)
	r.expectWrong(jobs, 1)
	if repaired := r.entries(jobs)[1]; !reindex.Sound(r.Journal.Log(), repaired) {
		t.Errorf("the damaged entry has become %+v", repaired)
	}
}

// lateQuorum is a cluster that confirms the log of a restarted node only when the node waits for that.
type lateQuorum struct {
	quorum.Quorum
	stable atomic.Uint64
}

func (q *lateQuorum) Stable() uint64           { return q.stable.Load() }
func (*lateQuorum) End() uint64                { return 0 }
func (*lateQuorum) Flushed() uint64            { return 0 }
func (*lateQuorum) Kick()                      {}
func (*lateQuorum) WallAheadMs() (int64, bool) { return 0, false }

func (q *lateQuorum) Await(_ context.Context, position uint64) error {
	q.stable.Store(position)
	return nil
}

func TestMenderDoesNotTakeUnconfirmedMessagesForRemovedOnes(t *testing.T) {
	r := newRig(t)
	r.Write(func(tx *journal.Tx) { tx.Append(&codec.Retain{LogStart: journaltest.SegmentBytes}) })
	r.Snapshot()
	_, _, err := r.Journal.Log().RemoveBefore(journaltest.SegmentBytes)
	r.Must(err)
	r.Close()
	r.Options.Quorum = &lateQuorum{}
	r.Must(r.Open())
	last := len(r.sent[mails]) - 1
	r.overwrite(mails, uint64(last), r.sent[mails][last-1])
	r.repair(mails)
	if got, want := r.entries(mails)[last], r.sent[mails][last]; got != want {
		t.Errorf("the last entry is %+v, want %+v", got, want)
	}
}
