package journal_test

import (
	"io/fs"
	"os"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/mmaplog"
)

type unreadableDisk struct{ mmaplog.FS }

func (unreadableDisk) OpenFile(string, int, fs.FileMode) (mmaplog.File, error) {
	return nil, syscall.EIO
}

func TestUnreadableSnapshotsStayUntilTheyAreReplaced(t *testing.T) {
	s := startWithTopic(t)
	s.Send(topic, 4, 10)
	older := s.Snapshot()
	s.Send(topic, 2, 10)
	newest := s.Snapshot()
	exists := func(position uint64) bool {
		_, err := os.Stat(s.Journal.SnapshotPath(position))
		return err == nil
	}
	if damaged, err := s.Journal.CheckSnapshots(unreadableDisk{mmaplog.OS}); damaged != 2 || err != nil {
		t.Fatalf("the check has found %d damaged snapshots, and returned %v", damaged, err)
	}
	if !exists(older) || !exists(newest) {
		t.Fatal("a start would find no snapshot, although the disk may recover")
	}
	_, err := s.Journal.Snapshot(t.Context()) // at the same position
	if s.Must(err); !exists(newest) || exists(older) {
		t.Errorf("after the replacement, the newest snapshot exists: %t, and the older one: %t", exists(newest), exists(older))
	}
}
