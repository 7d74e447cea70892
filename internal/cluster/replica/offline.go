package replica

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/mmaplog"
)

// DirectoryStatus describes the data directory of a node. Of several, the one with the highest LastTerm, and then the
// highest LastIndex, has the most of the cluster's log.
type DirectoryStatus struct {
	Node    string   `json:"node"`
	Cluster string   `json:"cluster"` // empty before the founding
	Joining bool     `json:"joining"` // the node waits for a copy, and its data may be incomplete
	Voters  []string `json:"voters"`
	Term    uint64   `json:"term"`
	// These describe the last entry in the log. LastTimeMs is by the cluster's clock, in ms since 1970.
	LastTerm   uint64 `json:"last_term"`
	LastIndex  uint64 `json:"last_index"`
	LastTimeMs int64  `json:"last_time_ms"`
	Position   uint64 `json:"position"`
	Damage     string `json:"damage,omitempty"` // of the last segments
}

// Inspect reads the data directory of a node that is not running.
func Inspect(disk mmaplog.FS, dir string) (status DirectoryStatus, err error) {
	err = withStoppedNode(disk, dir, func(s *state) error {
		status = DirectoryStatus{Node: s.Name, Cluster: s.Cluster, Joining: s.Phase != "", Term: s.Term}
		status.Voters = append([]string{}, s.Members.voters()...)
		return status.findLastEntry(disk, dir, s)
	})
	return status, err
}

// findLastEntry scans the segments, the newest first, until one has an entry.
func (d *DirectoryStatus) findLastEntry(disk mmaplog.FS, dir string, s *state) error {
	log, err := mmaplog.OpenReader(disk, dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer log.Close()
	segments := log.Segments()
	for i := len(segments) - 1; i >= 0 && d.LastIndex == 0; i-- {
		tail, err := log.Scan(segments[i].Base+mmaplog.FirstPosition, func(r mmaplog.Record) error {
			if h := &r.Header; h.Type == codec.TypeEntry && h.Position >= s.Base && (s.Cut == 0 || h.Position < s.Cut) {
				e, err := parseEntry(r.Raw)
				d.LastTerm, d.LastIndex, d.LastTimeMs, d.Position = e.term, e.Index, h.WallMs, e.end()
				return err
			}
			return nil
		})
		if err != nil {
			return err
		}
		if tail.Damage != nil {
			d.Damage = tail.Damage.Error()
		}
	}
	return nil
}

// Force turns the data directory of a node that is not running into that of a single broker, which can run alone or
// found a new cluster. Whatever the old cluster has confirmed and this node lacks is lost.
func Force(disk mmaplog.FS, dir string) error {
	return withStoppedNode(disk, dir, func(s *state) error {
		if err := checkHasData(disk, dir, s); err != nil {
			return err
		}
		if err := markTailLost(dir); err != nil {
			return err
		}
		path := filepath.Join(dir, quorum.StateFile)
		if err := disk.Remove(path); err != nil {
			return err
		}
		return syncNames(disk, path)
	})
}

// CheckForce returns the error with which Force would refuse the directory. It changes nothing.
func CheckForce(disk mmaplog.FS, dir string) error {
	return withStoppedNode(disk, dir, func(s *state) error { return checkHasData(disk, dir, s) })
}

func checkHasData(disk mmaplog.FS, dir string, s *state) error {
	if s.Phase == phaseCopying {
		return fmt.Errorf("node %q has only a part of the cluster's data: use another node's directory", s.Name)
	}
	log, err := mmaplog.OpenReader(disk, dir)
	if err == nil {
		defer log.Close()
	}
	if errors.Is(err, fs.ErrNotExist) || err == nil && len(log.Segments()) == 0 {
		return fmt.Errorf("node %q has no data: use another node's directory", s.Name)
	}
	return err
}

func withStoppedNode(disk mmaplog.FS, dir string, do func(*state) error) error {
	path := filepath.Join(dir, quorum.StateFile)
	f, err := disk.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s is not the data directory of a cluster node", dir)
	} else if err != nil {
		return err
	}
	defer f.Close()
	lock, err := lockDirectory(disk, dir, 0)
	if err != nil {
		return err
	}
	defer lock.Close()
	s, err := loadState(disk, f, path)
	if err != nil && !errors.Is(err, errStateDamaged) {
		return err
	}
	return do(&s)
}
