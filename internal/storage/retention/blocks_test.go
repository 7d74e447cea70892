package retention_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/internal/testing/journaltest"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

const blocksTopic = topic + 1

// blockLoad describes blocks, and which of their members a group leaves unfinished.
type blockLoad struct {
	members     int
	queues      int // over which each block is spread; 0 means 1
	compression codec.Compression
	undecodable bool
	body        func(block, member int) []byte
	isStraggler func(member int) bool
}

// blockRig is a rig whose topic blocksTopic is sent in blocks.
type blockRig struct {
	*rig
	blockLoad
	blocks     int
	stragglers []straggler
}

type straggler struct {
	state.MessageName
	id   codec.MessageID
	body []byte
}

// newBlockRig fills about fillBytes of the first segment with blocks, and lets a group finish all but the stragglers.
func newBlockRig(t *testing.T, load blockLoad, fillBytes uint64) *blockRig {
	r := &blockRig{rig: newEmptyRig(t, retention.Policy{Age: age}, journaltest.SegmentBytes), blockLoad: load}
	r.queues = max(r.queues, 1)
	rules := protocol.GroupRules{}.WithDefaults()
	r.Write(func(tx *journal.Tx) {
		st := tx.State
		r.group, r.sub, r.session = st.Sessions.NextGroupID(), st.Leases.Subs.NextID(), st.Sessions.NextSessionID(st.Epoch)
		tx.Append(&codec.Topic{Op: codec.OpCreate, ID: blocksTopic, Queues: uint16(r.queues), Name: []byte("blocks")})
		tx.Append(heartbeat.GroupRecord(codec.OpCreate, r.group, "billing", &rules, (&protocol.GroupRules{}).Names()))
		tx.Append(&codec.SessionStart{Session: r.session, Group: r.group, ConsumerID: []byte("worker")})
		tx.Append(&codec.Subscribe{Sub: r.sub, Group: r.group, Topic: blocksTopic, Starts: make([]uint64, r.queues)})
	})
	grant := codec.Grant{Sub: r.sub, Number: 1, Session: r.session, DeadlineMs: 1 << 40}
	runs := make([][]codec.GrantRun, r.queues)
	for r.Journal.Log().Appended() < fillBytes {
		r.Write(func(tx *journal.Tx) {
			for range 8 {
				r.appendBlock(tx, runs)
			}
		})
	}
	grant.Runs = slices.Concat(runs...)
	r.Write(func(tx *journal.Tx) { tx.Append(&grant) })
	return r
}

// appendBlock appends a block, and adds runs that lease its stragglers and skip the other members.
func (r *blockRig) appendBlock(tx *journal.Tx, runs [][]codec.GrantRun) {
	var packer codec.Packer
	members := make([]journal.RunMessage, r.members)
	for i := range members {
		packer.Add(&codec.View{Body: r.body(r.blocks, i)})
		members[i].Message, members[i].Place.Queue = &journal.Message{}, uint16(i%r.queues)
	}
	bodies := packer.Bodies()
	if r.Must(bodies.Compress(r.compression)); r.undecodable {
		bodies = packer.UndecodableBodies()
	}
	var block codec.Block
	_, err := block.Parse(packer.Append(nil, &bodies))
	r.Must(err)
	h := tx.AppendBlock(tx.State.Topics.SlotOf(blocksTopic), &block, codec.Checksum(0, block.Packed), members)
	tx.Publish()
	for i := range members {
		p, kind := members[i].Place, codec.RunSkipped
		r.Index.Queue(blocksTopic, p.Queue).Append(state.MemberEntry(&h, &block, i))
		if r.isStraggler(i) {
			name := state.MessageName{Topic: blocksTopic, Queue: p.Queue, Offset: p.Offset}
			kind, r.stragglers = codec.RunNew, append(r.stragglers, straggler{name, p.ID, r.body(r.blocks, i)})
		}
		if own := runs[p.Queue]; len(own) > 0 && own[len(own)-1].Kind == kind {
			own[len(own)-1].Count++
		} else {
			runs[p.Queue] = append(own, codec.GrantRun{Queue: p.Queue, Kind: kind, Offset: p.Offset, Count: 1})
		}
	}
	r.blocks++
}

// expire lets the first segment expire on a full disk, whose log has slightly less than freeBytes left.
func (r *blockRig) expire(freeBytes int64) {
	r.fillDisk(6, freeBytes)
	r.Advance(2 * age)
}

// expectCopied deletes the first segment, and checks the copy of each straggler. It returns the new blocks.
func (r *blockRig) expectCopied() (blocks []*codec.BlockRecord, blockBytes int) {
	r.t.Helper()
	r.expectOnFullDisk(retention.Removed, uint64(len(r.stragglers)))
	reader := stored.NewReader(stored.Options{
		Journal: r.Journal, Index: r.Index, Mender: r.Mender, Hold: r.Hold, Logger: r.Logger, Clock: &r.Clock, CacheBytes: 1 << 20,
	})
	seen := map[uint64]bool{}
	for _, s := range r.stragglers {
		entry, _ := r.Copied(s.MessageName)
		read, err := reader.Record(s.MessageName, entry)
		r.Must(err)
		var v codec.View
		r.Must(v.Parse(read.Payload()))
		body, err := new(v.Message()).Decompress()
		if read.ID() != s.id || (err != nil) != r.undecodable || err == nil && !bytes.Equal(body, s.body) {
			r.t.Fatalf("the copy of %+v has the id %v instead of %v, or a wrong body (%v)", s.MessageName, read.ID(), s.id, err)
		}
		if position, n := state.RecordOf(entry); !seen[position] {
			seen[position], blocks, blockBytes = true, append(blocks, new(codec.BlockRecord)), blockBytes+n
			_, err := reader.RecordOrBlock(s.MessageName, entry, blocks[len(blocks)-1])
			r.Must(err)
		}
	}
	return blocks, blockBytes
}

// numberedBody returns bodies that zstd shrinks more than a hundred times.
func numberedBody(bodyBytes int) func(block, member int) []byte {
	return func(block, member int) []byte {
		return append(fmt.Appendf(nil, "%d.%d", block, member), bytes.Repeat([]byte{'x'}, bodyBytes)...)[:bodyBytes]
	}
}

// equalRandomBody gives all members of a block the same random body.
func equalRandomBody(bodyBytes int) func(block, member int) []byte {
	return func(block, _ int) []byte {
		var seed [32]byte
		binary.LittleEndian.PutUint64(seed[:], uint64(block))
		body := make([]byte, bodyBytes)
		_, _ = rand.NewChaCha8(seed).Read(body)
		return body
	}
}

func isFirst(member int) bool { return member == 0 }
func isAny(int) bool          { return true }

const nearlyASegment = journaltest.SegmentBytes * 9 / 10

// The expanded stragglers would fill two segments, and the index cannot show that their copies are smaller than their
// blocks.
func TestStragglersThatCompressWellAreCopiedIntoLittleRoom(t *testing.T) {
	r := newBlockRig(t, blockLoad{members: 32, compression: codec.Zstd, body: numberedBody(1000), isStraggler: isFirst}, nearlyASegment)
	if expanded := len(r.stragglers) * 1000; expanded < 3*journaltest.SegmentBytes/2 {
		t.Fatalf("the stragglers have only %d bytes", expanded)
	}
	r.expire(journaltest.SegmentBytes * 6 / 10)
	r.expectCopied()
}

// Each straggler has an eighth of its block as its share, but its copy takes nearly as much as the block.
func TestStragglersThatCompressBadlyAreCopiedOnlyIfAllFit(t *testing.T) {
	load := blockLoad{members: 8, compression: codec.Zstd, body: equalRandomBody(4000), isStraggler: isFirst}
	t.Run("half a segment", func(t *testing.T) {
		r := newBlockRig(t, load, nearlyASegment)
		r.expire(journaltest.SegmentBytes / 2)
		if r.expectOnFullDisk(retention.Stays, 0); !strings.Contains(r.ret.Held(), "no room for copies") {
			t.Errorf("the segment is held by %q", r.ret.Held())
		}
	})
	t.Run("the floor", func(t *testing.T) {
		r := newBlockRig(t, load, nearlyASegment)
		r.expire(journaltest.SegmentBytes)
		r.expectCopied()
	})
}

// The messages take several rounds of copying, each of which covers only some of the queues.
func TestBlockThatSpansQueuesIsCopiedOnce(t *testing.T) {
	const fillBytes = journaltest.SegmentBytes / 2
	r := newBlockRig(t, blockLoad{members: 128, queues: 8, compression: codec.Zstd, body: equalRandomBody(200), isStraggler: isAny}, fillBytes)
	if len(r.stragglers) < 24_000 {
		t.Fatalf("%d messages take only one round", len(r.stragglers))
	}
	r.expire(journaltest.SegmentBytes)
	r.diskFull.Store(false) // the snapshots need room too
	testwait.Until(t, "the log can grow", func() bool { return !r.Journal.Log().DiskFull() })
	if blocks, blockBytes := r.expectCopied(); len(blocks) != r.blocks || blockBytes > fillBytes*11/10 {
		t.Errorf("%d blocks of %d bytes became %d blocks of %d bytes", r.blocks, fillBytes, len(blocks), blockBytes)
	}
}

// The copies would take half of the free room, but their rows in the snapshots several segments.
func TestTinyMembersAreNotCopiedWithoutRoomForTheSnapshots(t *testing.T) {
	r := newBlockRig(t, blockLoad{members: 128, body: numberedBody(0), isStraggler: isAny}, journaltest.SegmentBytes/4)
	r.expire(journaltest.SegmentBytes * 6 / 10)
	if r.expectOnFullDisk(retention.Stays, 0); !strings.Contains(r.ret.Held(), "no room for copies") {
		t.Errorf("the segment is held by %q", r.ret.Held())
	}
}

func TestCopiesOfMembersAreCompressedOnlyIfTheirBlockWas(t *testing.T) {
	isOdd := func(member int) bool { return member%2 == 1 }
	for name, load := range map[string]blockLoad{
		"uncompressed":      {isStraggler: isOdd},
		"snappy":            {isStraggler: isOdd, compression: codec.S2},
		"zstd":              {isStraggler: isOdd, compression: codec.Zstd},
		"undecodable":       {isStraggler: isOdd, undecodable: true},
		"whole snappy":      {isStraggler: isAny, compression: codec.S2},
		"whole undecodable": {isStraggler: isAny, undecodable: true},
	} {
		t.Run(name, func(t *testing.T) {
			load.members, load.body = 30, numberedBody(1000)
			r := newBlockRig(t, load, 10_000)
			sentBytes := int(r.Journal.Log().Appended())
			r.expire(journaltest.SegmentBytes)
			blocks, blockBytes := r.expectCopied()
			if len(blocks) != r.blocks || blockBytes > sentBytes {
				t.Errorf("%d blocks of %d bytes became %d blocks of %d bytes", r.blocks, sentBytes, len(blocks), blockBytes)
			}
			if got := blocks[0].Compression; (got == codec.None) != (name == "uncompressed") {
				t.Errorf("the copy has the compression %d", got)
			}
		})
	}
}

// The change comes when the second block has been packed, just before it would be appended.
func TestMemberThatBecomesUnnecessaryWhileItIsPackedIsNotCopied(t *testing.T) {
	const members = 4
	for name, x := range map[string]struct {
		change     func(r *blockRig, tx *journal.Tx)
		wantCopied func(all int) int
	}{
		"ack": {func(r *blockRig, tx *journal.Tx) {
			run := codec.SettleRun{Offset: members + 1, Count: 1, Token: uint64(tx.State.Epoch)<<32 | 1}
			tx.Append(&codec.Settle{Sub: r.sub, Session: r.session, Runs: []codec.SettleRun{run}})
		}, func(all int) int { return all - 1 }},
		"deletion": {func(_ *blockRig, tx *journal.Tx) {
			tx.Append(&codec.Topic{Op: codec.OpDelete, ID: blocksTopic, Name: []byte("blocks")})
		}, func(int) int { return members }},
	} {
		t.Run(name, func(t *testing.T) {
			r := newBlockRig(t, blockLoad{members: members, compression: codec.S2, body: numberedBody(500), isStraggler: isAny}, 2000)
			r.expire(journaltest.SegmentBytes)
			isChanged := false
			r.ret.Hold = func(do func(*journal.Tx)) {
				if _, copied := r.ret.Counts(); copied == members && !isChanged {
					isChanged = true
					r.Write(func(tx *journal.Tx) { x.change(r, tx) })
				}
				r.Hold(do)
			}
			r.expectOnFullDisk(retention.Removed, uint64(x.wantCopied(len(r.stragglers))))
			if _, copied := r.Copied(state.MessageName{Topic: blocksTopic, Offset: members + 1}); copied {
				t.Error("the message has a copy")
			}
		})
	}
}
