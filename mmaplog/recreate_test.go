package mmaplog

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"syscall"
	"testing"
)

func TestDeletedSegmentsAreWrittenAgainWhileTheLogGrows(t *testing.T) {
	eachIO(t, func(t *testing.T, mode IOMode) {
		o := smallOptions(OS, mode)
		o.Dir = t.TempDir()
		r, _ := open(t, o)
		added := 0
		for round := range 8 {
			for range 10 {
				r.add(3000)
				added++
			}
			r.commitAll()
			base := r.geo.base(r.geo.segment(r.Appended()) * uint64(round%2))
			if _, err := r.ReadHeader(base + FirstPosition); err != nil && r.Appended() > base+FirstPosition {
				t.Fatal(err)
			}
			if err := OS.Remove(SegmentPath(o.Dir, base)); err != nil {
				t.Fatal(err)
			}
			if missing, err := r.MissingSegments(); err != nil || !slices.Equal(missing, []uint64{base}) {
				t.Fatalf("the missing segments are %v, want %d (%v)", missing, base, err)
			}
			recreated := make(chan error)
			go func() { recreated <- r.RecreateSegment(t.Context(), base) }()
			for range 5 {
				r.add(3000)
				r.Kick()
				added++
			}
			if err := wait(t, recreated); err != nil {
				t.Fatal(err)
			}
		}
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		if _, replayed := open(t, o); len(replayed.own()) != added {
			t.Errorf("the log has %d records, want %d", len(replayed.own()), added)
		}
	})
}

func TestCopiesInMemoryAreBoundedAndReplaceOnlyTheirRecords(t *testing.T) {
	var m memoryCopies
	for i := range uint64(maxCopies + 1) {
		m.add(100*i, bytes.Repeat([]byte{'c'}, 8))
	}
	got := make([]byte, 112)
	err := m.read(got, 0, func(dst []byte, _ uint64) error { copy(dst, bytes.Repeat([]byte{'f'}, len(dst))); return nil })
	if want := string(bytes.Repeat([]byte{'f'}, 100)) + "ccccccccffff"; err != nil || string(got) != want {
		t.Errorf("the read yields %q, want the file except for the second copy (%v)", got, err)
	}
	large := make([]byte, MaxRecordBytes)
	for i := range uint64(5) {
		m.add((i+1)<<30, large)
	}
	if n := len(*m.list.Load()); n != 4 {
		t.Errorf("%d copies of the largest size are kept, want 4", n)
	}
	if err := m.read(got, 1<<30, func([]byte, uint64) error { return ErrClosed }); !errors.Is(err, ErrClosed) {
		t.Errorf("the oldest copy is still served: %v", err)
	}
}

// The writer would otherwise go on confirming records in a file that no start can find.
func TestCurrentSegmentIsWrittenAgainAlthoughNothingWasReadSinceTheStart(t *testing.T) {
	o := smallOptions(OS, IOStaged)
	o.Dir = t.TempDir()
	r, _ := open(t, o)
	r.add(100)
	noError(t, r.Close())
	r, _ = open(t, o)
	noError(t, OS.Remove(SegmentPath(o.Dir, 0)))
	r.add(100)
	r.commitAll()
	noError(t, r.RecreateSegment(t.Context(), 0))
	noError(t, r.Close())
	if _, replayed := open(t, o); len(replayed.own()) != 2 {
		t.Errorf("the log has %d records, want 2", len(replayed.own()))
	}
}

func TestCopyInMemoryIsNotedAndEndsWithItsSegment(t *testing.T) {
	disk := newMemFS()
	o := smallOptions(disk, IOStaged)
	var first kept
	o.Fetch = func(uint64) ([]byte, error) { return slices.Clone(first.raw), nil }
	r, _ := open(t, o)
	for first = r.add(100); r.geo.segment(r.Appended()) == 0; r.commitAll() {
		r.add(30_000)
	}
	noError(t, r.Sync())
	disk.SetFault(func(op, name string) error {
		if op == "read" && strings.Contains(name, segmentName(0)) {
			return syscall.ETIMEDOUT
		}
		return nil
	})
	position := first.header.Position
	noError(t, r.Restore(position))
	if _, ok := r.copies.first(position, 1); !ok || r.LastDamage() != position {
		t.Errorf("the copy is in memory: %v, and LastDamage is %d, want %d", ok, r.LastDamage(), position)
	}
	if n, _, err := r.RemoveBefore(r.Appended()); n != 1 || err != nil {
		t.Fatalf("%d segments were removed: %v", n, err)
	}
	if _, ok := r.copies.first(position, 1); ok {
		t.Error("the copy has outlived its segment")
	}
}
