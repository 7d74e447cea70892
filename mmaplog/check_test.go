package mmaplog

import (
	"errors"
	"io/fs"
	"strings"
	"syscall"
	"testing"
)

func TestCheckSegmentFindsDamageOnTheDisk(t *testing.T) {
	cache := newMemFS()
	r, _ := open(t, smallOptions(cache, IOStaged))
	for r.geo.segment(r.Appended()) == 0 {
		r.add(4000)
		r.commitAll()
	}
	var positions []uint64
	if err := r.CheckSegment(cache, FirstPosition, r.Appended(), func(x Record) { positions = append(positions, x.Header.Position) }); err != nil {
		t.Fatal(err)
	}
	last := positions[len(positions)-1]
	for at, want := range map[uint64]uint64{20: 0, positions[2]: positions[2], positions[3] + 100: positions[3], last + 5: last} {
		disk := cache.Clone()
		disk.Poke(SegmentPath("/data", 0), func(b []byte) { b[at] ^= 1 })
		err := r.CheckSegment(disk, FirstPosition, r.Appended(), func(Record) {})
		if bad, ok := errors.AsType[*RecordError](err); !ok || bad.Position != want {
			t.Errorf("damage at byte %d yields %v, want position %d", at, err, want)
		}
	}

	writes := 0
	cache.SetFault(func(op, name string) error {
		if op == "write" && strings.Contains(name, segmentName(0)) {
			writes++
		}
		return nil
	})
	if err := r.Rewrite(positions[3]); err != nil || writes < 1 || writes > 3 { // whole pages, and the parts before and after them
		t.Errorf("a record that still reads correctly was written %d times: %v", writes, err)
	}
	if got := r.LastDamage(); got != positions[3] { // the disk may not keep the repair
		t.Errorf("LastDamage is %d, want %d", got, positions[3])
	}
	cache.Poke(SegmentPath("/data", 0), func(b []byte) { b[positions[3]+100] ^= 1 })
	if err := r.Rewrite(positions[3]); !errors.Is(err, ErrNoGoodCopy) {
		t.Errorf("the rewrite of a damaged record returns %v", err)
	}
}

// badSectorFS fails every read that includes one offset.
type badSectorFS struct {
	FS
	at int64
}

type badSectorFile struct {
	File
	at int64
}

func (d badSectorFS) OpenFile(name string, flag int, perm fs.FileMode) (File, error) {
	f, err := d.FS.OpenFile(name, flag, perm)
	return badSectorFile{f, d.at}, err
}

func (f badSectorFile) ReadAt(b []byte, off int64) (int, error) {
	if off <= f.at && f.at < off+int64(len(b)) {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(b, off)
}

func TestCheckLosesOnlyTheRecordOfABadSector(t *testing.T) {
	cache := newMemFS()
	r, _ := open(t, smallOptions(cache, IOStaged))
	var positions []uint64
	for range 3 {
		positions = append(positions, r.Appended())
		r.add(16_000)
		r.commitAll()
	}
	disk := badSectorFS{cache, int64(positions[1]) + 8000}
	err := r.CheckSegment(disk, FirstPosition, r.Appended(), func(Record) {})
	if bad, ok := errors.AsType[*RecordError](err); !ok || bad.Position != positions[1] {
		t.Errorf("the check returns %v, want position %d", err, positions[1])
	}
	if next, err := r.NextRecord(disk, positions[1], r.Appended()); err != nil || next != positions[2] {
		t.Errorf("the next record is at %d, want %d (%v)", next, positions[2], err)
	}
}
