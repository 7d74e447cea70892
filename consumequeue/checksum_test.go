package consumequeue

import (
	"errors"
	"os"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/internal/storage/indexsum"
	"github.com/leasemq/leasemq/mmaplog"
)

// stored returns a closed index whose queues have n entries each.
func stored(t *testing.T, o Options, n int, queues ...queueKey) *harness {
	s := newHarness(t, o)
	s.start(fromStart)
	for _, k := range queues {
		s.append(k, n)
	}
	must(t, s.x.Close())
	return s
}

func (s *harness) startWithoutReplay() { s.start(func(k queueKey) uint64 { return s.ends[k] }) }

// wantHoles reads queueA, and checks that exactly the given offsets are missing and reported.
func (s *harness) wantHoles(want ...uint64) {
	s.t.Helper()
	entries := make([]Entry, s.ends[queueA])
	_, err := s.x.Read(queueA.topic, queueA.queue, 0, entries)
	must(s.t, err)
	for i, e := range entries {
		if hole := slices.Contains(want, uint64(i)); hole && e != (Entry{}) || !hole && e != entryOf(queueA, uint64(i)) {
			s.t.Fatalf("offset %d is %+v; the holes should be %v", i, e, want)
		}
	}
	if got := s.takeHoles(queueA); !slices.Equal(got, want) {
		s.t.Fatalf("the holes %v were reported, want %v", got, want)
	}
}

func readBytes(t *testing.T, path string, off int64, n int) []byte {
	content, err := os.ReadFile(path)
	must(t, err)
	return content[off:][:n]
}

func flip(t *testing.T, path string, off int64, bit int) {
	overwrite(t, path, off, []byte{readBytes(t, path, off, 1)[0] ^ 1<<bit})
}

func TestEveryFlippedBitMakesAHole(t *testing.T) {
	const bits = 8 * (EntryBytes + indexsum.Bytes)
	s := stored(t, Options{}, bits+10, queueA)
	path := file(s.o.Dir, queueA, 0)
	content, err := os.ReadFile(path)
	must(t, err)
	for offset := range uint64(bits) { // each entry loses another bit
		at := int64(offset*EntryBytes + offset/8)
		if offset/8 >= EntryBytes {
			at = indexsum.At(offset) + int64(offset/8-EntryBytes)
		}
		content[at] ^= 1 << (offset % 8)
	}
	overwrite(t, path, 0, content)
	s.startWithoutReplay()
	s.wantHoles(offsets(0, bits)...)
	if e := s.peek(queueA, 130); e.Written() {
		t.Errorf("a lookup returns %+v", e)
	}
	s.takeHoles(queueA)
	s.repair(queueA, 0, bits)
	must(t, s.x.Close())
	s.startWithoutReplay()
	s.wantHoles()
}

func TestEntryWithItsChecksumFailsInAnotherPlace(t *testing.T) {
	other := queueKey{1, 1}
	s := stored(t, Options{}, 10, queueA, other)
	path := file(s.o.Dir, queueA, 0)
	move := func(source string, from, to uint64) {
		overwrite(t, path, int64(to)*EntryBytes, readBytes(t, source, int64(from)*EntryBytes, EntryBytes))
		overwrite(t, path, indexsum.At(to), readBytes(t, source, indexsum.At(from), indexsum.Bytes))
	}
	move(path, 1, 2)
	move(file(s.o.Dir, other, 0), 5, 5)
	s.startWithoutReplay()
	s.wantHoles(2, 5)
}

// clearSums removes the checksums of the entries [from, to) of queueA.
func (s *harness) clearSums(t *testing.T, from, to uint64) {
	overwrite(t, file(s.o.Dir, queueA, 0), indexsum.At(from), make([]byte, (to-from)*indexsum.Bytes))
}

func TestRecoveryAsksToRebuildEntriesWithoutChecksums(t *testing.T) {
	for name, c := range map[string]struct{ from, to, missing uint64 }{
		"an earlier release wrote all entries":  {0, 300, 0},
		"an earlier release wrote the old ones": {0, 100, 0},
		"a rebuild was interrupted":             {128, 300, 249},
	} {
		t.Run(name, func(t *testing.T) {
			s := stored(t, Options{}, 300, queueA)
			s.clearSums(t, c.from, c.to)
			s.open()
			err := s.recover(func(queueKey) uint64 { return 250 })
			if incomplete, ok := errors.AsType[*IncompleteError](err); !ok || incomplete.Offset != c.missing {
				t.Fatalf("got %v, want offset %d to be missing", err, c.missing)
			}
			s.x.Abort()
			s.start(fromStart)
			must(t, s.x.Close())
			s.startWithoutReplay()
			s.wantHoles()
		})
	}
}

func TestEntryWithoutAChecksumIsAHole(t *testing.T) {
	s := stored(t, Options{}, 300, queueA)
	s.clearSums(t, 100, 102)
	s.startWithoutReplay()
	s.wantHoles(100, 101)
}

func TestRebuildOnAFullDiskVerifiesEntriesWithoutChecksums(t *testing.T) {
	disk := &faulty{}
	o := Options{OpenFile: disk.open, DirtyBytes: 2 * BlockBytes, CacheBytes: 4 * BlockBytes}
	s := stored(t, o, 20*BlockEntries, queueA)
	path := file(s.o.Dir, queueA, 0)
	must(t, os.Truncate(path, FileBytes))
	flip(t, path, 7*EntryBytes+16, 0) // the log corrects this entry
	disk.full.Store(true)
	s.start(fromStart)
	s.wantHoles()
	var one [1]Entry
	if _, err := s.x.Read(queueA.topic, queueA.queue, 200, one[:]); err != nil || one[0] != entryOf(queueA, 200) {
		t.Fatalf("a read within a block returns %+v, %v", one[0], err)
	}
	flip(t, path, 200*EntryBytes+16, 0)
	s.wantHoles(offsets(BlockEntries, 2*BlockEntries)...)
	disk.full.Store(false)
	s.repair(queueA, BlockEntries, 2*BlockEntries)
	s.wantHoles()
}

// A rebuild changes the entries of messages that were copied forward. Snapshots, and thus retention, wait for Sync.
func TestRebuildOnAFullDiskOverwritesEntriesThatDiffer(t *testing.T) {
	disk := &faulty{}
	s := stored(t, Options{OpenFile: disk.open, DirtyBytes: 2 * BlockBytes}, 5*BlockEntries, queueA)
	path := file(s.o.Dir, queueA, 0)
	must(t, os.Truncate(path, FileBytes))
	for block := range int64(5) {
		flip(t, path, block*BlockBytes, 0)
	}
	disk.noSums.Store(true)
	s.start(fromStart)
	must(t, s.x.Sync())
	s.wantHoles()
}

func TestRepairNeedsNoSpaceForChecksums(t *testing.T) {
	disk := &faulty{}
	s := stored(t, Options{OpenFile: disk.open}, 300, queueA)
	s.clearSums(t, 100, 102)
	flip(t, file(s.o.Dir, queueA, 0), 100*EntryBytes, 0)
	disk.noSums.Store(true)
	s.startWithoutReplay()
	s.repair(queueA, 100, 102)
	s.wantHoles()
}

func TestRepairOnAFullDiskDoesNotWaitForOtherBlocks(t *testing.T) {
	disk := &faulty{}
	s := stored(t, Options{OpenFile: disk.open}, 300, queueA)
	flip(t, file(s.o.Dir, queueA, 0), 100*EntryBytes, 0)
	s.startWithoutReplay()
	disk.noSums.Store(true)
	s.append(queueA, BlockEntries)
	s.repair(queueA, 100, 101)
	s.wantHoles()
	if err := s.x.Repair(queueA.topic, queueA.queue, 200, entriesOf(queueA, 200, 310)); !mmaplog.IsFull(err) {
		t.Errorf("the repair of a block that the writer may be reading returned %v", err)
	}
}

func TestCutOnAFullDiskStillVerifiesTheRemainingEntries(t *testing.T) {
	disk := &faulty{}
	s := stored(t, Options{OpenFile: disk.open}, 400, queueA)
	flip(t, file(s.o.Dir, queueA, 0), 7*EntryBytes+16, 0)
	s.ends[queueA] = 300
	disk.full.Store(true)
	s.start(func(queueKey) uint64 { return 200 })
	s.wantHoles(offsets(0, BlockEntries)...)
}

func TestCutKeepsTheChecksumsOfTheRemainingEntries(t *testing.T) {
	s := stored(t, Options{}, 300, queueA)
	flip(t, file(s.o.Dir, queueA, 0), 7*EntryBytes+16, 0)
	s.ends[queueA] = 200
	s.startWithoutReplay()
	s.wantHoles(7)
}

func TestCutFlushesTheChecksumsThatItHasRewritten(t *testing.T) {
	disk := &faulty{}
	s := stored(t, Options{OpenFile: disk.open}, 300, queueA)
	s.ends[queueA] = 200
	var flushedBytes int64
	disk.onFlush = func() { flushedBytes = disk.written.Load() }
	s.startWithoutReplay()
	if written := disk.written.Load(); flushedBytes != written {
		t.Errorf("recovery has flushed %d of the %d bytes that were written", flushedBytes, written)
	}
}

func TestRecreatedFileVouchesForNoDamagedEntry(t *testing.T) {
	b := &badPages{}
	s := b.grown(t, 200)
	flip(t, file(s.o.Dir, queueA, 0), 7*EntryBytes+16, 0)
	b.spoil(t, s, queueA, 100)
	s.append(queueA, 1)
	must(t, s.x.Sync())
	if s.x.files.recreations.Load() != 1 {
		t.Fatal("the file was not recreated")
	}
	s.wantHoles(7)
}

// After a failed flush, the page cache shows entries that the disk does not have. Only a write makes them dirty again.
func TestRecoveryWritesEntriesThatTheFileSeemsToHave(t *testing.T) {
	disk := &faulty{}
	s := stored(t, Options{OpenFile: disk.open}, 300, queueA)
	disk.written.Store(0)
	s.start(func(queueKey) uint64 { return 100 })
	if got, want := disk.written.Load(), int64(200*(EntryBytes+indexsum.Bytes)); got != want {
		t.Errorf("recovery wrote %d bytes, want %d", got, want)
	}
}

func TestRecoveryNeedsNoSpaceForEntriesThatTheFileHas(t *testing.T) {
	disk := &faulty{}
	s := stored(t, Options{OpenFile: disk.open, DirtyBytes: 2 * BlockBytes}, 9*BlockEntries, queueA)
	disk.full.Store(true)
	s.start(fromStart)
	s.wantHoles()
}
