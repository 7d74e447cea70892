package journal

import (
	"errors"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/internal/system/readfault"
	"github.com/leasemq/leasemq/mmaplog"
)

// CheckSnapshots reads the kept snapshots through disk, which may be slow, and gives up those that are damaged or
// unreadable. It returns their number, and the caller should then take a new snapshot. Any goroutine may call it.
func (j *Journal) CheckSnapshots(disk mmaplog.FS) (damaged int, failed error) {
	s := &j.snaps
	s.mu.Lock()
	kept := slices.Clone(s.kept)
	s.mu.Unlock()
	for _, k := range kept {
		err := snapshot.NewStore(disk, filepath.Dir(s.store.Path(k.position))).Verify(k.position)
		if !isUnusable(err) && !readfault.IsMedium(err) && !errors.Is(err, fs.ErrNotExist) {
			failed = errors.Join(failed, err)
			continue
		}
		s.mu.Lock()
		if i := slices.Index(s.kept, k); i >= 0 { // otherwise a newer snapshot has replaced it
			j.logger.Error("a snapshot is damaged, and is being replaced: check this machine's disk", "error", err)
			if readfault.IsMedium(err) { // the disk may recover, and a start would then need the file
				s.unreadable = append(s.unreadable, k.position)
				s.forget(i)
			} else {
				j.dropKept(i)
			}
			damaged++
		}
		s.mu.Unlock()
	}
	return damaged, failed
}

// dropKept sets a kept snapshot aside, and asks for a new one. The caller must hold snapshots.mu.
func (j *Journal) dropKept(i int) {
	j.setAside(j.snaps.kept[i].position)
	j.snaps.forget(i)
}

// forget is dropKept without moving the file.
func (s *snapshots) forget(i int) {
	s.kept = slices.Delete(s.kept, i, i+1)
	s.updateOldestBytes()
	s.newest.Store(0)
}
