package mmaplog

import (
	"bytes"
	"errors"
	"log/slog"
	"math/rand/v2"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/crashfs"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// lastFlush is a replicated log whose records from begin to end were written by one flush, which nothing promises.
type lastFlush struct {
	disk       *crashfs.FS[File, Mapping]
	begin, end int
}

func replicatedOptions(disk FS) Options {
	return Options{
		Dir: "data", FS: disk, IO: IOStaged, SegmentBytes: minSegmentBytes, RingBytes: minRingBytes, Replicated: true,
		Logger: slog.New(slog.DiscardHandler),
	}
}

// writeLastFlush writes two entries, each with one record that has the payload.
func writeLastFlush(t *testing.T, payload []byte) lastFlush {
	return writeLastFlushOf(t, payload, codec.TypeClock, codec.TypeClock)
}

// writeLastFlushOf writes one entry for each type, with one record that has the type and the payload.
func writeLastFlushOf(t *testing.T, payload []byte, types ...codec.Type) lastFlush {
	f := lastFlush{disk: crashfs.New[File, Mapping]()}
	l, err := Open(replicatedOptions(f.disk), ignoreRecord)
	if err == nil {
		err = l.Resume()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer l.Abort()
	f.begin = int(l.Appended())
	var members uint64
	for i, recordType := range types {
		if recordType == codec.TypeMembers {
			members = l.Appended()
		}
		e := (&codec.Entry{Index: 7 + uint64(i), Begin: l.Appended(), Commit: 6, Members: members}).Append(nil)
		l.Append(&codec.Header{Type: recordType}, nil, payload, codec.Checksum(0, payload))
		l.Append(&codec.Header{Type: codec.TypeEntry, Term: 1}, nil, e, codec.Checksum(0, e))
	}
	f.end = int(l.Appended())
	if l.Kick(); l.Sync() != nil {
		t.Fatal("the flush has failed")
	}
	return f
}

// doubts reports whether recovery raises a doubt after change was applied to the segment. It must not have cut anything
// by then.
func (f lastFlush) doubts(t *testing.T, change func(segment []byte)) bool {
	disk, path, errDoubt := f.disk.Clone(), SegmentPath("data", 0), errors.New("doubt")
	disk.Poke(path, change)
	before := bytes.Clone(disk.Files()[path])
	o := replicatedOptions(disk)
	o.OnDoubt = func(uint64) error { return errDoubt }
	l, err := Open(o, ignoreRecord)
	if err == nil {
		l.Abort()
		return false
	}
	if !errors.Is(err, errDoubt) || !bytes.Equal(disk.Files()[path], before) {
		t.Fatalf("recovery has failed with %v, or has changed the segment first", err)
	}
	return true
}

func TestFlippedBitInTheLastFlushRaisesDoubt(t *testing.T) {
	for name, payload := range map[string][]byte{"text": bytes.Repeat([]byte("x"), 600), "zeros": make([]byte, 1200)} {
		f := writeLastFlush(t, payload)
		// The default step is less than 16 bits, so it meets the length, the checksum and the type of every record.
		for bit := 8 * f.begin; bit < 8*f.end; bit += testsize.Choose(101, 13, 1) {
			if !f.doubts(t, func(b []byte) { b[bit/8] ^= 1 << (bit % 8) }) {
				t.Fatalf("with a body of %s, bit %d of byte %d counts as a torn write", name, bit%8, bit/8)
			}
		}
	}
}

func TestGarbageInTheLastFlushRaisesDoubt(t *testing.T) {
	f := writeLastFlush(t, bytes.Repeat([]byte("x"), 600))
	for at := f.begin; at < f.end-16; at += 24 {
		if !f.doubts(t, func(b []byte) { copy(b[at:], "some other bytes") }) {
			t.Errorf("garbage at byte %d counts as a torn write", at)
		}
	}
}

func TestMissingSectorsRaiseNoDoubt(t *testing.T) {
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	rnd := rand.New(rand.NewPCG(seed, 0))
	for range testsize.Choose(20, 200, 2000) {
		f := writeLastFlush(t, bytes.Repeat([]byte("x"), 8*rnd.IntN(300)))
		lost := rnd.Uint64()
		if f.doubts(t, func(b []byte) {
			for sector := range f.end/sectorBytes + 1 {
				if lost>>sector&1 == 1 {
					clear(b[max(sector*sectorBytes, f.begin) : (sector+1)*sectorBytes])
				}
			}
		}) {
			t.Errorf("the loss of the sectors %b of a flush that ends at byte %d raises a doubt", uint16(lost), f.end)
		}
	}
}

// Many records end with a count or a flag, so an interrupted write often lacks only one bit.
func TestUnclosedRecordThatLacksOneBitRaisesNoDoubt(t *testing.T) {
	for _, textBytes := range []int{0, 56, sectorBytes - FirstPosition%sectorBytes - codec.HeaderBytes, 5000} {
		f := writeLastFlush(t, append(bytes.Repeat([]byte("x"), textBytes), 1, 0, 0, 0, 0, 0, 0, 0))
		lastBit := f.begin + codec.HeaderBytes + textBytes
		if f.doubts(t, func(b []byte) { clear(b[lastBit:]) }) {
			t.Errorf("a write that stopped at byte %d, before any ENTRY record, raises a doubt", lastBit)
		}
		if !f.doubts(t, func(b []byte) { b[lastBit] = 0 }) {
			t.Errorf("the loss of a bit at byte %d counts as a torn write, although an ENTRY record follows", lastBit)
		}
	}
}

// The ENTRY records of this flush lie before, at and after the first change of members.
func TestWriteThatStopsInsideASectorRaisesNoDoubt(t *testing.T) {
	f := writeLastFlushOf(t, []byte("12345678"), codec.TypeClock, codec.TypeMembers, codec.TypeClock)
	for at := f.begin; at < f.end; at += 4 {
		if f.doubts(t, func(b []byte) { clear(b[at:]) }) {
			t.Errorf("a write that stopped at byte %d raises a doubt", at)
		}
	}
}

func TestDamageToTheLastEntryRaisesDoubt(t *testing.T) {
	for _, firstType := range []codec.Type{codec.TypeClock, codec.TypeMembers} {
		f := writeLastFlushOf(t, nil, firstType, codec.TypeClock)
		for at := f.end - codec.EntryBytes; at < f.end; at++ {
			for _, mask := range []byte{0x01, 0x40, 0x30} {
				if !f.doubts(t, func(b []byte) { b[at] ^= mask }) {
					t.Errorf("after a record of type %d, the bits %#x of byte %d count as a torn write", firstType, mask, at)
				}
			}
		}
	}
}

// The last field of this ENTRY record is zero and begins a sector, which therefore looks as if it had not been written.
func TestDamagedTypeOfAnEntryThatEndsInASectorOfZerosRaisesDoubt(t *testing.T) {
	f := writeLastFlushOf(t, make([]byte, sectorBytes+8-FirstPosition-codec.HeaderBytes-codec.EntryBytes), codec.TypeClock)
	if !f.doubts(t, func(b []byte) { b[f.end-codec.EntryBytes+layoutBytes-1] ^= 0x30 }) {
		t.Error("the damage counts as a torn write")
	}
}

// fillTwoSegments appends to a replicated log until it has ended its second segment, while the allocation of the third
// one returns the result of allocate. It returns the position of that SEGMENT_END record.
func fillTwoSegments(t *testing.T, disk *crashfs.FS[File, Mapping], mode IOMode, allocate func() error) (*Log, uint64) {
	disk.SetFault(func(op, name string) error {
		if op == "allocate" && strings.HasPrefix(name, segmentName(2*minSegmentBytes)) {
			return allocate()
		}
		return nil
	})
	o := replicatedOptions(disk)
	o.IO = mode
	l, err := Open(o, ignoreRecord)
	if err == nil {
		err = l.Resume()
	}
	if err != nil {
		t.Fatal(err)
	}
	payload := bytes.Repeat([]byte("x"), 5000)
	for {
		end := l.Appended()
		l.Append(&codec.Header{Type: codec.TypeClock}, nil, payload, codec.Checksum(0, payload))
		if l.geo.segment(l.Appended()) == 2 {
			l.Kick()
			l.WantSync(l.Appended())
			return l, end
		}
		if l.Kick(); l.Sync() != nil {
			t.Fatal("the flush has failed")
		}
	}
}

// recoverReplicated returns where the log on disk ends, and whether its recovery raises a doubt.
func recoverReplicated(t *testing.T, disk FS) (end uint64, doubted bool) {
	o := replicatedOptions(disk)
	o.OnDoubt = func(uint64) error { doubted = true; return nil }
	l, err := Open(o, ignoreRecord)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Abort()
	return l.Recovery().End, doubted
}

func TestPowerCutBeforeTheNextSegmentExistsRaisesNoDoubt(t *testing.T) {
	eachIO(t, func(t *testing.T, mode IOMode) {
		synctest.Test(t, func(t *testing.T) {
			disk, slow := crashfs.New[File, Mapping](), make(chan struct{})
			l, end := fillTwoSegments(t, disk, mode, func() error { <-slow; return nil })
			synctest.Wait()
			if got, doubted := recoverReplicated(t, disk.Crash(newRand(t))); doubted || got != end {
				t.Errorf("the log ends at %d, want %d; in doubt: %v", got, end, doubted)
			}
			close(slow)
			if err := l.Close(); err != nil {
				t.Fatal(err)
			}
			if got, doubted := recoverReplicated(t, disk); doubted || got != l.Appended() {
				t.Errorf("after the allocation, the log ends at %d, want %d; in doubt: %v", got, l.Appended(), doubted)
			}
		})
	})
}

func TestShutdownOnAFullDiskRaisesNoDoubt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := crashfs.New[File, Mapping]()
		l, end := fillTwoSegments(t, disk, IOStaged, func() error { return syscall.ENOSPC })
		if err := l.Close(); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("Close returns %v", err)
		}
		if got, doubted := recoverReplicated(t, disk.Crash(newRand(t))); doubted || got != end {
			t.Errorf("the log ends at %d, want %d; in doubt: %v", got, end, doubted)
		}
	})
}

func TestMissingLastSegmentRaisesDoubt(t *testing.T) {
	disk := crashfs.New[File, Mapping]()
	l, segmentEnd := fillTwoSegments(t, disk, IOStaged, func() error { return nil })
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	disk.Remove(SegmentPath("data", 3*minSegmentBytes)) // the spare segment may not exist yet
	if err := disk.Remove(SegmentPath("data", 2*minSegmentBytes)); err != nil {
		t.Fatal(err)
	}
	if _, doubted := recoverReplicated(t, disk.Clone()); !doubted {
		t.Error("the loss of a segment with records raises no doubt")
	}
	disk.Poke(SegmentPath("data", minSegmentBytes), func(b []byte) { b[segmentEnd-minSegmentBytes+24] ^= 1 })
	if _, doubted := recoverReplicated(t, disk); !doubted {
		t.Error("the loss of a segment after a damaged SEGMENT_END record raises no doubt")
	}
}

// The disk stops at each operation in turn, while the log fills segments faster than they are allocated.
func TestNoPowerCutLeavesACompleteLastSegment(t *testing.T) {
	rng := newRand(t)
	for _, policy := range []Policy{SyncAlways, SyncInterval} {
		for n, cut := 1, true; cut; n++ {
			synctest.Test(t, func(t *testing.T) {
				disk := newMemFS()
				o := smallOptions(disk, IOStaged)
				o.Policy = policy
				r, _ := open(t, o)
				disk.SetFault(func(op, _ string) error {
					if op == "allocate" {
						time.Sleep(time.Second)
					}
					return nil
				})
				disk.FreezeAt(n)
				for r.geo.segment(r.Appended()) < 4 && r.Err() == nil {
					r.add(20_000)
					r.commitAll()
				}
				r.Abort()
				cut = disk.Frozen()
				o.FS = disk.Crash(rng)
				after, _, err := openOnly(t, o)
				if err != nil {
					t.Fatal(err)
				}
				defer after.Abort()
				if after.Recovery().NextMissing {
					t.Errorf("policy %v, operation %d: the segment after a complete one is missing", policy, n)
				}
			})
		}
	}
}
