package broker

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/budget"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// Retention and the disk's budget with messages in blocks.

// storedMember is what must stay the same when a member is copied.
type storedMember struct {
	id                       codec.MessageID
	bornMs                   int64
	tag, key, orderKey, body string
	attempt                  int
}

func TestCopiedMembersSurviveRestartsAndFurtherCopies(t *testing.T) {
	t.Parallel()
	r := newRig(t, shortLog)
	c, s := r.keyed(protocol.GroupRules{InvisibleMs: 3_600_000, BackOff: protocol.BackOffFixed, BackOffMinMs: 500, MaxFailures: 255})
	messages := compressibleMessages("job", 12, 300)
	for i := range messages {
		messages[i].Tag, messages[i].Key, messages[i].OrderKey = fmt.Sprint("tag", i), fmt.Sprint("key", i), fmt.Sprint("order", i)
	}
	r.sendBlocks("jobs", packing{members: 6}, messages...)
	// takeAll pops the members, and releases them as failed unless finishes says otherwise.
	takeAll := func(finishes func(i int) bool) (kept []storedMember) {
		r.beatFor(c, s, time.Second)
		p := c.pop(popRequest(s, "jobs", 100))
		for i, row := range p.Rows {
			h, assigned, payload, err := codec.ReadRecord(p.Records[row.RecordOffset:][:row.RecordLength])
			var v codec.View
			if err != nil || v.Parse(payload) != nil {
				t.Fatalf("row %d is unreadable: %v", i, err)
			}
			if finishes(i) {
				c.ack(s, row.Receipt)
				continue
			}
			kept = append(kept, storedMember{
				codec.ParseMessagePlace(assigned).ID, h.Born(), string(v.Tag), string(v.Key), string(v.OrderKey), string(v.Body), int(row.Attempt),
			})
			c.change(s, protocol.ChangeEntry{Receipt: row.Receipt, Ordinal: 1, Cause: protocol.CauseFailed})
		}
		return kept
	}
	want := takeAll(func(i int) bool { return i == 7 || i == 9 }) // the first block stays whole
	check := func(when string) {
		c = r.dial()
		for i := range want {
			want[i].attempt++
			if found := c.find(&protocol.FindMessageRequest{MessageID: want[i].id}); found.State != protocol.MessageQueued {
				t.Errorf("%s, the search for %s gives %+v", when, want[i].key, found)
			}
		}
		got := takeAll(func(int) bool { return false })
		if len(got) != 10 || len(want) != 10 || slices.ContainsFunc(want, func(m storedMember) bool { return !slices.Contains(got, m) }) {
			t.Fatalf("%s, the group gets\n%+v, want\n%+v", when, got, want)
		}
	}
	for range 2 {
		before := r.copied()
		r.fill(c, "other", 4)
		r.review(c, s)
		if copied := r.copied() - before; copied != 10 {
			t.Fatalf("%d members were copied, want 10", copied)
		}
		r.again(check)
		if err := os.RemoveAll(filepath.Join(r.o.Dir, "queues")); err != nil {
			t.Fatal(err)
		}
		r.restart()
		check("with a rebuilt index")
	}
}

func TestSizeLimitOfATopicCountsSharesAndKeepsLeasedMembers(t *testing.T) {
	t.Parallel()
	const members, bodyBytes = 512, 4000
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c, s := r.keyed(protocol.GroupRules{InvisibleMs: 3_600_000})
	r.fill(c, "other", 2) // a limit is not checked while the whole log is below it
	for batch := range slices.Chunk(compressibleMessages("job", members, bodyBytes), 8) {
		r.sendBlocks("jobs", packing{}, batch...)
	}
	_, receipts := c.take(s, 3)
	c.limit("jobs", 0, members*bodyBytes/4)
	if r.beatFor(c, s, 10*time.Second); c.removals().Removed > 0 {
		t.Fatalf("the limit has removed %+v", c.removals())
	}
	c.limit("jobs", 0, 64<<10)
	r.beatFor(c, s, 10*time.Second)
	if begin, _ := r.offsets("jobs"); begin < members/4 || begin > members*3/4 || r.copied() != 3 {
		t.Fatalf("the topic begins at %d, and %d members were copied", begin, r.copied())
	}
	if results := c.ack(s, receipts...); results[2].Status != protocol.OK {
		t.Errorf("the acks of the leased members give %+v", results)
	}
}

func TestIndexOfTinyMembersCountsForSnapshotsAndTheWatermark(t *testing.T) {
	t.Parallel()
	const segmentBytes, members = 1 << 20, 1000
	disk := newSmallDisk(unsyncedFS{mmaplog.OS}, 500*segmentBytes, 1000*segmentBytes)
	r := newRig(t, func(o *Options) {
		o.Internal.FS, o.Watermark, o.SegmentBytes, o.SnapshotBytes = disk, 90, segmentBytes, members*budget.IndexEntryBytes
	})
	r.dial().createTopic("jobs", 1)
	r.ahead()
	r.clean()
	spare, position := r.e.node.SpareBytes(), r.e.Log().Appended()
	r.sendBlocks("jobs", packing{}, make([]codec.Message, members)...)
	if grown := r.e.Log().Appended() - position; grown > members*budget.IndexEntryBytes/2 {
		t.Fatalf("the log has grown by %d bytes", grown)
	}
	if used := spare - r.e.node.SpareBytes(); used < members*budget.IndexEntryBytes {
		t.Errorf("the members count as %d bytes before the disk is measured", used)
	}
	if !r.e.node.SnapshotDue() {
		t.Error("no snapshot is due")
	}
	if r.restart(); !r.e.node.SnapshotDue() {
		t.Error("no snapshot is due after a replay")
	}
	if r.take(); r.e.node.SnapshotDue() {
		t.Error("another snapshot is due")
	}
}

// sendOfZstdBlock returns a SEND of one block with the bodies from a number on, which shrink more than a hundred times.
func sendOfZstdBlock(t *testing.T, first, members, bodyBytes int) *protocol.SendRequest {
	var packer codec.Packer
	var ranks []uint16
	for rank := range members {
		packer.Add(&codec.View{Body: []byte(pressureBody(first+rank, bodyBytes))})
		ranks = append(ranks, uint16(rank))
	}
	bodies := packer.Bodies()
	if err := bodies.Compress(codec.Zstd); err != nil || len(bodies.Body) > members*bodyBytes/100 {
		t.Fatalf("the bodies shrink to %d bytes (%v)", len(bodies.Body), err)
	}
	return &protocol.SendRequest{Topic: "t", Queue: protocol.AnyQueue, Messages: [][]byte{codec.AppendRanks(packer.Append(nil, &bodies), ranks)}}
}

// The stragglers alone would fill the disk if they were expanded.
func TestFullDiskOfBodiesThatShrinkAHundredTimesIsWorkedOff(t *testing.T) {
	t.Parallel()
	const segmentBytes, diskBytes, members, bodyBytes, stragglerEvery = 64 << 10, 24 * 64 << 10, 8, 4000, 32
	p := &pressureRig{disk: newCrashDisk()}
	p.disk.SetSpace(diskBytes)
	p.rig = newRig(t, func(o *Options) {
		o.Internal.FS, o.SegmentBytes, o.Watermark, o.Internal.Verify = unsyncedFS{p.disk}, segmentBytes, 70, false
	})
	p.connect()
	p.addTopic("t")
	session, sent := p.c.register("t", "worker").Session, 0
	send := func() bool {
		isAccepted := p.accepts(protocol.OpSend, sendOfZstdBlock(t, sent, members, bodyBytes), &protocol.SendAnswer{})
		if p.ahead(); isAccepted {
			sent += members
		}
		return isAccepted
	}
	for before := -1; before < sent; p.tick() {
		for before = sent; send(); {
		}
		// The index is not on the simulated disk, so a refusal that counts unwritten entries ends once they are written.
		if err := p.e.node.Index.Sync(); err != nil {
			t.Fatal(err)
		}
		p.e.node.CheckDisk()
	}
	if stored := int(p.c.stat("messages_stored_in_blocks")); stored != sent || sent*bodyBytes/stragglerEvery < diskBytes {
		t.Fatalf("%d of %d messages were stored in blocks", stored, sent)
	}

	done := map[string]bool{}
	work := func(leavesStragglers bool) {
		var a protocol.PopAnswer
		for p.accepts(protocol.OpPop, popRequest(session, "t", 256), &a) && len(a.Rows) > 0 {
			var receipts [][]byte
			for i, row := range a.Rows {
				if leavesStragglers && i%stragglerEvery == 1 {
					p.c.change(session, protocol.ChangeEntry{Receipt: row.Receipt, Ordinal: 1, Cause: protocol.CausePostponed, InvisibleMs: 600_000})
					continue
				}
				body := p.c.bodyOf(&a, i)
				if done[body[:8]] || body[8:] != strings.Repeat("x", bodyBytes-8) {
					t.Fatalf("job %s is delivered again, or has a wrong body", body[:8])
				}
				done[strings.Clone(body[:8])], receipts = true, append(receipts, row.Receipt)
			}
			p.c.ack(session, receipts...)
			p.ahead()
		}
		p.beatFor(p.c, session, time.Second)
	}
	filled := sent
	p.within(60, "the deletion of the first segments", func() { work(true) }, func() bool { return p.removed() >= 2 })
	p.within(60, "an accepted send", func() { work(true) }, send)
	if p.copied() == 0 || len(done) > filled-filled/stragglerEvery/2 {
		t.Fatalf("%d of %d jobs are done, and %d were copied", len(done), filled, p.copied())
	}
	for range 10 {
		p.beatFor(p.c, session, time.Minute)
	}
	p.within(60, "the stragglers", func() { work(false) }, func() bool { return len(done) == sent })
}
