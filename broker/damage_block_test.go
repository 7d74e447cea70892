package broker

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/indexsum"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

const (
	membersPerBlock = 10
	blockedJobs     = 3 * membersPerBlock
)

// threeBlocks is a broker whose topic jobs has three blocks in one queue, none of which is in memory. The faults hit
// the second block.
type threeBlocks struct {
	readCase
	sent  []protocol.SendResult
	lines *logtest.Buffer
}

func numberedJobs(from, to int) (messages []codec.Message) {
	for offset := from; offset < to; offset++ {
		messages = append(messages, codec.Message{Body: []byte(bodyAt("jobs", uint64(offset)))})
	}
	return messages
}

func secondBlock() (offsets []uint64) {
	for i := range uint64(membersPerBlock) {
		offsets = append(offsets, membersPerBlock+i)
	}
	return offsets
}

func newThreeBlocks(t *testing.T, prepare func(*conn)) *threeBlocks {
	x := &threeBlocks{lines: new(logtest.Buffer)}
	x.mendRig = newMendRig(t, func(o *Options) {
		x.sick = &sickFS{FS: unsyncedFS{mmaplog.OS}}
		o.Internal.FS, o.SegmentBytes, o.Logger = x.sick, sickSegmentBytes, slog.New(slog.NewTextHandler(x.lines, nil))
	})
	t.Cleanup(x.sick.heal)
	x.dial().createTopic("jobs", 1)
	x.sent = x.sendBlocks("jobs", packing{members: membersPerBlock, uncompressed: true}, numberedJobs(0, blockedJobs)...)
	x.wantInBlocks(blockedJobs, 0)
	x.position = uint64(positionOf(x.sent[membersPerBlock])) - uint64(codec.MemberRowAt(0))
	if prepare != nil {
		prepare(x.greeted())
	}
	x.leaveOnDisk()
	return x
}

var blockFaults = map[string]func(*threeBlocks){
	"flipped bit in a body": func(x *threeBlocks) { x.damage(bodyAt("jobs", 14), 0, 1) },
	"flipped bit in a row":  func(x *threeBlocks) { x.harmRecord(func(b []byte) { b[codec.MemberRowAt(4)+6] ^= 1 }) },
	"zeroed header":         func(x *threeBlocks) { x.harmRecord(func(b []byte) { clear(b[:codec.HeaderBytes]) }) },
	"bad sector":            func(x *threeBlocks) { x.position += uint64(codec.MemberRowAt(4)); x.failRecord(syscall.EIO) },
}

func TestDamagedBlockCostsPopsExactlyItsMembers(t *testing.T) {
	t.Parallel()
	for fault, inject := range blockFaults {
		for _, index := range []string{"intact", "zeroed", "deleted"} {
			for _, most := range []int{blockedJobs, 3} {
				if index != "intact" && (fault == "bad sector" || most != blockedJobs) { // a scan loses the whole page of a bad sector
					continue
				}
				t.Run(fmt.Sprintf("%s, index %s, pops of %d", fault, index, most), func(t *testing.T) {
					x := newThreeBlocks(t, nil)
					x.down()
					inject(x)
					switch index {
					case "zeroed":
						x.harm(indexOfFirstTopic, func(b []byte) { clear(b[5*consumequeue.EntryBytes : 25*consumequeue.EntryBytes]) })
					case "deleted":
						if err := os.RemoveAll(filepath.Join(x.o.Dir, "queues")); err != nil {
							t.Fatal(err)
						}
					}
					x.open()
					c := x.greeted()
					worker := &taker{m: x.mendRig, c: c, session: c.register("g", "a").Session, topic: "jobs", got: map[uint64]bool{}}
					x.takers = append(x.takers, worker)
					for round := 0; round < 120 && len(worker.got)+int(x.e.node.Stats.Unreadable.Load()) < blockedJobs; round++ {
						if worker.step(most) == 0 {
							x.quiet()
							x.pass(250 * time.Millisecond)
						}
					}
					worker.wantAllBut(blockedJobs, secondBlock()...)
					// After a failed read of several blocks, the broker reads their members one by one.
					if index == "intact" && fault != "bad sector" && (x.receivedInBlocks > 0) != (most == blockedJobs) {
						t.Errorf("%d jobs came in whole blocks", x.receivedInBlocks)
					}
				})
			}
		}
	}
}

func TestDamagedBlockCostsOtherReadersExactlyItsMembers(t *testing.T) {
	t.Parallel()
	intact := bodiesOfMessages(append(numberedJobs(0, membersPerBlock), numberedJobs(2*membersPerBlock, blockedJobs)...))
	for _, fault := range []string{"flipped bit in a body", "flipped bit in a row", "bad sector"} {
		t.Run(fault, func(t *testing.T) {
			x := newThreeBlocks(t, func(c *conn) {
				s := c.limited("dying", protocol.GroupRules{MaxFailures: 1})
				for range blockedJobs {
					c.failOnce(s, "jobs", "no")
				}
				c.createGroup("g", protocol.GroupRules{Assigned: true})
			})
			blockFaults[fault](x)
			c := x.greeted()
			x.want(c.pullAll(), intact...)

			var dead protocol.ListDeadAnswer
			c.ok(protocol.OpListDead, 0, &protocol.ListDeadRequest{Group: "dying", Max: blockedJobs, Bodies: true}, &dead)
			if len(dead.Rows) != blockedJobs {
				t.Errorf("%d dead letters are listed", len(dead.Rows))
			}
			for _, row := range dead.Rows {
				isDamaged := slices.Contains(secondBlock(), row.Offset)
				if isDamaged != (len(row.Record) == 0) || !isDamaged && !bytes.HasSuffix(row.Record, []byte(bodyAt("jobs", row.Offset))) {
					t.Errorf("the dead letter at offset %d has the record %q", row.Offset, row.Record)
				}
			}

			for offset := range uint64(blockedJobs) {
				isDamaged := slices.Contains(secondBlock(), offset)
				peek := c.call(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "jobs", Offset: offset, Max: 1})
				if bodies := bytes.Count(peek.body, []byte("<jobs ")); isDamaged != (peek.Status == protocol.Unreadable) || isDamaged != (bodies == 0) || bodies > 1 {
					t.Errorf("a peek at offset %d gives %s, %q", offset, peek.Status, peek.body)
				}
				var found protocol.FindMessageAnswer
				got := c.outcome(protocol.OpFindMessage, &protocol.FindMessageRequest{MessageID: x.sent[offset].MessageID}, &found, func() bool {
					return found.State == protocol.MessageQueued && found.Offset == offset
				})
				want := "read" // a lookup does not need the bodies
				if isDamaged && fault == "flipped bit in a row" {
					want = "absent"
				} else if isDamaged && fault == "bad sector" {
					want = "lost"
				}
				if got != want {
					t.Errorf("the lookup of offset %d is %s, want %s", offset, got, want)
				}
			}
		})
	}
}

func TestBackgroundCheckNamesTheJobsOfADamagedBlock(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"flipped bit in a row", "zeroed header"} {
		x := newThreeBlocks(t, nil)
		blockFaults[fault](x)
		end := x.e.Log().Appended()
		if _, lasting, err := x.e.node.Scrubber.Repair(t.Context(), mmaplog.FirstPosition, sickSegmentBytes/2, end); err != nil || lasting != x.position {
			t.Fatalf("%s: the damage is at %d, want %d: %v", fault, lasting, x.position, err)
		}
		lines := logged(x.lines, "could not be repaired")
		if len(lines) != 1 || !strings.Contains(lines[0], `messages=10 offsets="jobs 0:10-19"`) {
			t.Errorf("%s: the log has %q", fault, lines)
		}
	}
}

func TestWrongIndexEntryOfAMemberLosesNothing(t *testing.T) {
	t.Parallel()
	const offset, sizeAt, flagsAt = 14, 8, 12
	addTo := func(at int, n uint32) func([]byte) {
		return func(entry []byte) {
			binary.LittleEndian.PutUint32(entry[at:], binary.LittleEndian.Uint32(entry[at:])+n)
		}
	}
	for name, change := range map[string]func(entry []byte){
		"zeroed":          func(entry []byte) { clear(entry[:consumequeue.EntryBytes]) },
		"of its neighbor": func(entry []byte) { copy(entry, entry[consumequeue.EntryBytes:][:consumequeue.EntryBytes]) },
		"of another block": func(entry []byte) {
			copy(entry, entry[membersPerBlock*consumequeue.EntryBytes:][:consumequeue.EntryBytes])
		},
		"next row":           addTo(0, codec.MemberRowBytes),
		"larger size":        addTo(sizeAt, 1),
		"next index":         addTo(flagsAt, 1<<4),
		"longer block":       addTo(flagsAt, 1<<11),
		"flags of no member": func(entry []byte) { clear(entry[flagsAt:][:4]) },
	} {
		t.Run(name, func(t *testing.T) {
			x := newThreeBlocks(t, nil)
			x.down()
			x.harm(indexOfFirstTopic, func(b []byte) {
				entry := b[offset*consumequeue.EntryBytes:]
				change(entry)
				binary.LittleEndian.PutUint32(b[indexsum.At(offset):], indexsum.For(1, 0).Sum(offset, entry[:consumequeue.EntryBytes]))
			})
			x.open()
			c := x.greeted()
			worker := &taker{m: x.mendRig, c: c, session: c.register("g", "a").Session, topic: "jobs", got: map[uint64]bool{}}
			x.takers = append(x.takers, worker)
			worker.takeFor(30*time.Second, blockedJobs)
			worker.wantAllBut(blockedJobs)
		})
	}
}

func TestCopiedMembersSurviveTheRebuildingOfTheIndex(t *testing.T) {
	t.Parallel()
	x, _ := newSickRig(t, nil)
	c := x.greeted()
	c.createTopic("jobs", 1)
	x.sendBlocks("jobs", packing{members: membersPerBlock}, numberedJobs(0, blockedJobs)...)
	s := c.limited("g", protocol.GroupRules{MaxFailures: 1})
	for range blockedJobs {
		c.failOnce(s, "jobs", "no")
	}
	x.fillAndRetire(4)
	members := 0
	for base := x.e.Log().First(); base < x.e.Log().Appended(); base += sickSegmentBytes {
		found, _ := x.e.node.Messages.Locate(base, x.e.Log().SegmentEnd(base))
		members += len(slices.DeleteFunc(found, func(m stored.Located) bool { return !state.IsMember(m.Entry.Flags) }))
	}
	if members != blockedJobs {
		t.Fatalf("%d copies are in blocks", members)
	}
	x.take()
	x.e.Abort()
	if err := os.RemoveAll(filepath.Join(x.o.Dir, "queues")); err != nil {
		t.Fatal(err)
	}
	x.open()
	var dead protocol.ListDeadAnswer
	x.greeted().ok(protocol.OpListDead, 0, &protocol.ListDeadRequest{Group: "g", Max: blockedJobs, Bodies: true}, &dead)
	intact := slices.DeleteFunc(dead.Rows, func(row protocol.DeadLetter) bool {
		return !bytes.HasSuffix(row.Record, []byte(bodyAt("jobs", row.Offset)))
	})
	if len(intact) != blockedJobs {
		t.Errorf("%d dead letters have their bodies", len(intact))
	}
}

func TestUndecodableBlockCostsOnlyItsMembersHoweverItTravels(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	for block := range 3 {
		r.sendBlocks("jobs", packing{undecodable: block == 1}, numberedJobs(block*membersPerBlock, (block+1)*membersPerBlock)...)
	}
	take := func(group string, most int) (records []string) {
		for s := c.register(group, "a").Session; len(records) < blockedJobs; {
			p := c.pop(popRequest(s, "jobs", most))
			if len(p.Rows) == 0 {
				t.Fatalf("group %s gets only %d jobs", group, len(records))
			}
			for i := range p.Rows {
				records = append(records, string(p.Record(i)))
			}
		}
		return records
	}
	whole, single := take("whole", blockedJobs), take("single", 1)
	r.wantInBlocks(blockedJobs, blockedJobs)
	r.want(single, whole...)
	for offset, record := range single {
		var v codec.View
		if err := v.Parse([]byte(record[codec.HeaderBytes+codec.MessageAssignedBytes:])); err != nil {
			t.Fatal(err)
		}
		m := v.Message()
		body, err := m.Decompress()
		if isDamaged := offset/membersPerBlock == 1; isDamaged != (err != nil) || !isDamaged && string(body) != bodyAt("jobs", uint64(offset)) {
			t.Errorf("offset %d has the body %q: %v", offset, body, err)
		}
	}
}

// blockOf returns an uncompressed block without ranks.
func blockOf(t *testing.T, messages ...codec.Message) []byte {
	var p codec.Packer
	for _, m := range messages {
		payload, err := m.Append(nil)
		v, ok := packableView(payload)
		if err != nil || !ok {
			t.Fatalf("the message cannot be packed: %v", err)
		}
		p.Add(&v)
	}
	bodies := p.Bodies()
	return p.Append(nil, &bodies)
}

func TestSendWithABlockThatLiesStoresNothing(t *testing.T) {
	t.Parallel()
	const compressionAt, membersAt, storedBytesAt, bodyBytesAt = 1, 2, 4, 24 + 6
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	r.commit()
	entry := func(ranks ...uint16) []byte { return codec.AppendRanks(blockOf(t, numberedJobs(0, 2)...), ranks) }
	changed := func(change func(b []byte)) []byte {
		b := entry(2, 3)
		change(b)
		return b
	}
	send := func(second []byte) answer {
		return c.call(protocol.OpSend, 0, &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{entry(0, 1), second}})
	}
	for name, bad := range map[string][]byte{
		"one member more":       changed(func(b []byte) { b[membersAt]++ }),
		"more stored bytes":     changed(func(b []byte) { b[storedBytesAt]++ }),
		"longer body":           changed(func(b []byte) { b[bodyBytesAt]++ }),
		"expands too far":       changed(func(b []byte) { b[compressionAt], b[bodyBytesAt+1] = byte(codec.S2), 0xff }),
		"other expanded length": changed(func(b []byte) { b[compressionAt] = byte(codec.S2) }),
		"taken rank":            entry(1, 2),
		"descending ranks":      entry(3, 2),
		"rank past the end":     entry(2, 4),
		"missing rank":          entry(2),
	} {
		before := r.e.Log().Appended()
		if a := send(bad); a.Status != protocol.Invalid || r.e.Log().Appended() != before {
			t.Errorf("%s: the answer is %s, and the log has grown by %d bytes", name, a.Status, r.e.Log().Appended()-before)
		}
	}
	if a := send(entry(2, 3)); a.Status != protocol.OK {
		t.Errorf("the honest request gets %s", a.Status)
	}
	r.wantInBlocks(4, 0)
}

func TestForgedIDsAroundBlocksFindNothing(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	sent := r.sendBlocks("jobs", packing{uncompressed: true}, numberedJobs(0, 3)...)
	epoch, serial := codec.MessageID(sent[0].MessageID).Parts()
	idAt := func(position uint64) codec.MessageID { return codec.NewSaltedMessageID(epoch, position, serial) }

	// The body of a member is a valid record of a block, which knows its position and claims the offsets of the real jobs.
	host := r.e.Log().Appended()
	h := codec.Header{Type: codec.TypeBlock, Epoch: epoch, Position: host + uint64(codec.MemberRowAt(1))}
	const payloadAt = codec.HeaderBytes + codec.MessageAssignedBytes
	forged := append(make([]byte, payloadAt), blockOf(t, numberedJobs(0, 3)...)...)
	(&codec.MessagePlace{Topic: 1, ID: idAt(h.Position + uint64(codec.MemberRowAt(0)))}).Put(forged[codec.HeaderBytes:])
	codec.Seal(forged, &h, codec.MessageAssignedBytes, codec.Checksum(0, forged[payloadAt:]))
	sent = append(sent, r.sendBlocks("jobs", packing{uncompressed: true}, codec.Message{Body: forged})...)
	if record, err := r.e.node.Messages.MemberAt(h.Position + uint64(codec.MemberRowAt(1))); record == nil {
		t.Fatalf("the forged block is not where it claims to be: %v", err)
	}

	found := 0
	for position := uint64(0); position < r.e.Log().Appended(); position += codec.Align / 2 {
		var a protocol.FindMessageAnswer
		c.ok(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{MessageID: idAt(position)}, &a)
		offset := slices.IndexFunc(sent, func(x protocol.SendResult) bool { return x.MessageID == idAt(position) })
		if offset >= 0 && a.State == protocol.MessageQueued && a.Offset == uint64(offset) {
			found++
		} else if a.State != protocol.MessageUnknown {
			t.Errorf("the id of position %d finds %+v", position, a)
		}
	}
	if found != len(sent) {
		t.Errorf("%d of %d real ids are found", found, len(sent))
	}
}
