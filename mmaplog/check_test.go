package mmaplog

import (
	"errors"
	"strings"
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
	if err := r.Rewrite(positions[3]); err != nil || writes != 1 {
		t.Errorf("a record that still reads correctly was written %d times: %v", writes, err)
	}
	cache.Poke(SegmentPath("/data", 0), func(b []byte) { b[positions[3]+100] ^= 1 })
	if err := r.Rewrite(positions[3]); !errors.Is(err, ErrNoGoodCopy) {
		t.Errorf("the rewrite of a damaged record returns %v", err)
	}
}
