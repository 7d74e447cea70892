package broker

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/protocol"
)

// newDamagedFireRig returns a stopped broker with five messages in one queue. The record of the message "damaged" and
// the FIRE record of "a", "b" and "c" are damaged in the second segment. The third segment has unrelated damage.
func newDamagedFireRig(t *testing.T) *mendRig {
	m := newMendRig(t, nil)
	c := m.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	segmentBytes := m.e.node.Journal.SegmentBytes()
	fillSegment := func() {
		for end := m.e.node.Log.SegmentEnd(m.e.node.Log.Appended()); m.e.node.Log.Appended() < end; {
			c.sendBodies("other", strings.Repeat("x", 100_000))
		}
	}
	for _, body := range []string{"a", "b", "c"} {
		message := after(time.Second, body)
		message.Tag = "tag"
		c.send("jobs", message)
	}
	fillSegment()
	damaged := []uint64{m.e.node.Log.Appended()}
	c.sendBodies("jobs", "damaged")
	m.pass(time.Second)
	m.advance(time.Millisecond)
	fillSegment()
	damaged = append(damaged, m.e.node.State.Delayed.LastFire(), m.e.node.Log.Appended())
	c.sendBodies("other", "damaged")
	c.sendBodies("jobs", "last")
	m.down()
	for _, position := range damaged {
		segment := fmt.Sprintf("log/%020d.log", position/segmentBytes*segmentBytes)
		m.harm(segment, func(b []byte) { b[position%segmentBytes+codec.HeaderBytes] ^= 1 })
	}
	return m
}

// Only the index knows the offsets that a damaged FIRE record has assigned.
func TestRebuildKeepsDelayedMessagesWhoseFireRecordIsDamaged(t *testing.T) {
	t.Parallel()
	dropChecksums := func(m *mendRig) {
		m.harm(indexOfFirstTopic, func(b []byte) { clear(b[consumequeue.FileBytes:]) })
	}
	changeEntryOfB := func(change func(entry []byte)) func(*mendRig) {
		return func(m *mendRig) {
			dropChecksums(m)
			m.harm(indexOfFirstTopic, func(b []byte) { change(b[2*consumequeue.EntryBytes:]) })
		}
	}
	all, withoutB := []string{"a", "b", "c", "last"}, []string{"a", "c", "last"}
	for name, tc := range map[string]struct {
		harm func(*mendRig)
		want []string
	}{
		"the index has no checksums": {dropChecksums, all},
		"another topic has lost its index": {func(m *mendRig) {
			if err := os.RemoveAll(filepath.Join(m.o.Dir, "queues", "2")); err != nil {
				m.t.Fatal(err)
			}
		}, all},
		"an entry has a wrong position": {changeEntryOfB(func(e []byte) { e[0] ^= 8 }), withoutB},
		"an entry has a wrong size":     {changeEntryOfB(func(e []byte) { binary.LittleEndian.PutUint32(e[8:], 1<<31) }), withoutB},
		"an entry has a wrong distance": {changeEntryOfB(func(e []byte) { e[14] ^= 1 }), withoutB},
		"an entry has a wrong tag":      {changeEntryOfB(func(e []byte) { e[16] ^= 1 }), all},
	} {
		t.Run(name, func(t *testing.T) {
			m := newDamagedFireRig(t)
			tc.harm(m)
			m.open()
			entries := make([]consumequeue.Entry, 5)
			if _, err := m.e.node.Index.Read(1, 0, 0, entries); err != nil || !m.e.node.Reindexed {
				t.Fatalf("the index was rebuilt: %t (%v)", m.e.node.Reindexed, err)
			}
			var segments []uint64
			for _, entry := range entries {
				if entry.Flags&delay.QueueEntryFlag != 0 && entry.TagHash != codec.TagHash([]byte("tag")) {
					t.Errorf("the entry %+v has a wrong tag", entry)
				}
				segments = append(segments, delay.PlaceOf(entry, m.e.node.Journal.SegmentBytes())/m.e.node.Journal.SegmentBytes())
			}
			if !slices.IsSorted(segments) {
				t.Errorf("the entries are out of order, in the segments %v", segments)
			}
			m.want(m.dial().bodies("jobs"), tc.want...)
			m.quiet()
			if got, want := m.e.node.Stats.Unreadable.Load(), len(entries)-len(tc.want); int(got) != want {
				t.Errorf("%d messages were reported as unreadable, want %d", got, want)
			}
		})
	}
}

// Retention searches a queue by position, so an entry that sorts too early lets it remove messages before their time.
func TestCopiedMessageKeepsItsPlaceIfItsFireRecordIsDamaged(t *testing.T) {
	t.Parallel()
	for _, rebuild := range []bool{false, true} {
		for _, wrong := range [][]uint64{{3}, {0}, {1}, {2}, {0, 1}, {0, 2}, {1, 2}, {0, 1, 2}} {
			t.Run(fmt.Sprintf("rebuild %t, wrong entries %v", rebuild, wrong), func(t *testing.T) {
				m, fire := newCopiedFireRig(t)
				for offset, entry := range m.openWithWrongEntries(wrong, rebuild) {
					if offset == 0 && wrong[0] == 0 {
						continue // nothing shows that its FIRE record was not deleted with an earlier segment
					}
					if got, want := delay.PlaceOf(entry, lateSegment)/lateSegment, fire/lateSegment; got != want {
						t.Errorf("offset %d sorts into segment %d, want %d", offset, got, want)
					}
				}
				want := []string{"copied1", "intact", "copied2", "plain", "last"}
				if slices.Contains(wrong, 1) {
					want = slices.Delete(want, 1, 2)
				}
				m.want(strings.Fields(strings.Join(m.dial().bodies("jobs"), " ")), want...)

				m.fill(m.dial(), "other", 2)
				m.cover()
				m.rig.pass(80 * time.Hour)
				if first := m.e.Log().First(); first < fire {
					t.Errorf("retention has stopped at position %d, before the damage at %d", first, fire)
				}
			})
		}
	}
}

// openWithWrongEntries opens the broker, and returns the first five entries of its first queue after those at the offsets
// in wrong were damaged. The index is rebuilt at startup if rebuild is set, and is otherwise repaired while the broker runs.
func (m *mendRig) openWithWrongEntries(wrong []uint64, rebuild bool) []consumequeue.Entry {
	if rebuild {
		for _, offset := range wrong {
			m.harm(indexOfFirstTopic, func(b []byte) { clear(b[offset*consumequeue.EntryBytes:][:consumequeue.EntryBytes]) })
		}
	}
	m.open()
	if !rebuild {
		for _, offset := range wrong {
			if err := m.e.node.Index.Repair(1, 0, offset, []consumequeue.Entry{{Position: 1 << 40, Size: 200}}); err != nil {
				m.t.Fatal(err)
			}
		}
		m.e.Tick()
		m.e.node.Mender.Wrong(1, 0)
		m.quiet()
	}
	entries := make([]consumequeue.Entry, 5)
	if _, err := m.e.node.Index.Read(1, 0, 0, entries); err != nil || m.e.node.Reindexed != rebuild {
		m.t.Fatalf("the index was rebuilt: %t (%v)", m.e.node.Reindexed, err)
	}
	return entries
}

// newCopiedFireRig returns a stopped broker, and the position of the damaged FIRE record of the first three messages of
// its queue. Retention has copied the first and the third, and has deleted their segment. The third is larger than what
// follows the FIRE record in its segment.
func newCopiedFireRig(t *testing.T) (m *mendRig, fire uint64) {
	m = &mendRig{rig: newRig(t, func(o *Options) { o.SegmentBytes = lateSegment })}
	c := m.dial()
	c.createTopic("jobs", 1)
	c.send("jobs", after(41*time.Hour, "copied1"), after(41*time.Hour+2*time.Millisecond, "copied2"+strings.Repeat(" ", 20_000)))
	m.fill(c, "other", 1)
	m.rig.pass(40 * time.Hour)
	c = m.dial()
	c.send("jobs", after(time.Hour+time.Millisecond, "intact"))
	m.fill(c, "other", 2)
	for lateSegment-m.e.Log().Appended()%lateSegment > 15_000 {
		c.sendBodies("other", strings.Repeat("x", 8000))
	}
	m.rig.pass(2 * time.Hour)
	fire = m.e.node.State.Delayed.LastFire()
	m.dial().sendBodies("jobs", "plain", "last")
	m.cover()
	m.rig.pass(40 * time.Hour)
	if m.copied() != 2 || m.e.Log().First()/lateSegment != 1 {
		t.Fatalf("retention has copied %d messages, and the log begins at %d", m.copied(), m.e.Log().First())
	}
	m.down()
	m.harm(fmt.Sprintf("log/%020d.log", fire/lateSegment*lateSegment), func(b []byte) { b[fire%lateSegment+codec.HeaderBytes] ^= 1 })
	return m, fire
}

// The lost entry before the copied message points into the last segment, which holds fewer bytes than that message.
func TestRebuildDeliversACopiedMessageDespiteDamageAtTheEndOfTheLog(t *testing.T) {
	t.Parallel()
	m := &mendRig{rig: newRig(t, func(o *Options) { o.SegmentBytes = lateSegment })}
	stopAndDamage := func(position uint64) {
		m.cover()
		m.down()
		m.harm(fmt.Sprintf("log/%020d.log", position/lateSegment*lateSegment), func(b []byte) {
			b[position%lateSegment+codec.HeaderBytes+codec.MessageAssignedBytes] ^= 1
		})
	}
	c := m.dial()
	c.createTopic("jobs", 1)
	position := m.e.Log().Appended()
	c.sendBodies("jobs", "damaged", "copied"+strings.Repeat(" ", 6000))
	m.fill(c, "deleted", 3)
	stopAndDamage(position)
	m.open()
	m.dial().ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "deleted"}, nil)
	m.cover()
	m.rig.pass(time.Minute)
	m.rig.pass(time.Minute)
	if m.copied() != 1 {
		t.Fatalf("retention has copied %d messages, want 1", m.copied())
	}

	c = m.dial()
	for end := m.e.Log().SegmentEnd(m.e.Log().Appended()); m.e.Log().Appended() < end; {
		c.sendBodies("other", strings.Repeat("x", 500))
	}
	position = m.e.Log().Appended()
	c.sendBodies("other", "damaged")
	c.sendBodies("jobs", "last")
	stopAndDamage(position)
	if err := os.RemoveAll(filepath.Join(m.o.Dir, "queues")); err != nil {
		t.Fatal(err)
	}
	m.open()
	m.want(strings.Fields(strings.Join(m.dial().bodies("jobs"), " ")), "copied", "last")
}
