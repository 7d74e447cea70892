package backup

import (
	"maps"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func TestASnapshotIsCopiedWithTheSegmentOfItsLastRecord(t *testing.T) {
	const segment = 64 << 10
	for _, x := range []struct {
		name                                string
		continues, otherLeader, hasSnapshot bool
		snapshot                            uint64
		wantSegments                        []uint64 // those that are copied, by their numbers
	}{
		{"the same snapshot of the same leader", true, false, true, segment + 1000, []uint64{4}},
		{"a snapshot that was finished after the last backup", true, false, false, segment + 1000, []uint64{1, 4}},
		{"another leader", false, true, true, segment + 1000, []uint64{1, 4}},
		{"a snapshot at the start of a segment", false, true, false, 2*segment + mmaplog.FirstPosition, []uint64{1, 2, 4}},
		{"an unrelated log", false, false, true, segment + 1000, []uint64{0, 1, 2, 3, 4}},
	} {
		s := &source{Backup: new(plumbing.Backup), otherLeader: x.otherLeader}
		s.SegmentBytes, s.Position, s.Continues = segment, 4*segment+1000, x.continues
		s.Snapshots = []protocol.SnapshotFile{{Position: x.snapshot, Bytes: 100}}
		parts, dir := s.parts(), &target{have: map[string]entry{}}
		for _, p := range parts {
			if p.of != protocol.BackupSnapshot || x.hasSnapshot {
				dir.have[p.Name] = entry{File: p.File}
			}
		}
		kept := dir.reusable(s, parts)
		var copied []uint64
		for _, p := range parts {
			if _, ok := kept[p.Name]; !ok && p.of == protocol.BackupLog {
				copied = append(copied, p.position/segment)
			}
		}
		_, keepsSnapshot := kept[parts[1].Name]
		if !slices.Equal(copied, x.wantSegments) || keepsSnapshot != (x.continues && x.hasSnapshot) {
			t.Errorf("%s: kept %v", x.name, slices.Sorted(maps.Keys(kept)))
		}
	}
}
