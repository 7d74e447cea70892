package replica

import (
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/system/longlock"
	"github.com/leasemq/leasemq/mmaplog"
)

// directory is the subdirectory raft/ of a node's data directory. Its methods are safe for concurrent use.
type directory struct {
	fs      mmaplog.FS
	path    string // of the state file
	secret  []byte
	lock    io.Closer
	founded chan struct{}
	stored  atomic.Pointer[state]

	mu    longlock.Mutex
	file  mmaplog.File // nil until there is something to remember
	state state
	met   map[string]Identity // until the founding: this node and the peers that it has met
}

// openDirectory locks raft/ and loads or creates its state.
func openDirectory(o *Options) (_ *directory, err error) {
	b := &o.Broker
	d := &directory{fs: b.Internal.FS, path: filepath.Join(b.Dir, quorum.StateFile), secret: o.Secret, founded: make(chan struct{})}
	defer func() {
		if err != nil {
			d.close()
		} else {
			d.stored.Store(new(d.state))
		}
	}()
	if d.lock, err = lockDirectory(b.Internal.FS, b.Dir, b.LockWait); err != nil {
		return nil, err
	}
	segmentBytes, err := segmentBytesIn(b.Internal.FS, b.Dir)
	if err != nil {
		return nil, err
	}
	s := &d.state
	d.file, err = b.Internal.FS.OpenFile(d.path, os.O_RDWR, 0)
	if err == nil {
		*s, err = loadState(b.Internal.FS, d.file, d.path)
	}
	switch {
	case errors.Is(err, errStateDamaged):
		b.Logger.Error("this node has forgotten its votes, and joins its cluster as a new member", "error", err)
		*s = state{Identity: Identity{Name: o.Name, ID: newNodeID(), Phase: phaseJoining}}
	case errors.Is(err, fs.ErrNotExist):
		*s, d.file = state{Identity: Identity{Name: o.Name, ID: newNodeID()}}, nil
	case err != nil:
		return nil, err
	case s.Name != o.Name:
		return nil, fmt.Errorf("the data directory %s belongs to node %q, not to node %q: "+
			"give each node its own directory, and never a copy of another's", b.Dir, s.Name, o.Name)
	}
	s.Listed = slices.Sorted(slices.Values(o.Members))
	if s.Cluster != "" {
		close(d.founded)
		return d, nil
	}
	s.SegmentBytes, s.HasData = cmp.Or(segmentBytes, b.SegmentBytes), segmentBytes != 0 && s.Phase == ""
	d.met = map[string]Identity{s.Name: s.Identity}
	if s.HasData { // the directory stays a single broker's unless the founding succeeds
		return d, nil
	}
	return d, d.update(func(*state) {})
}

// lockDirectory locks raft/, and fails if a single broker uses the data directory.
func lockDirectory(disk mmaplog.FS, dir string, wait time.Duration) (io.Closer, error) {
	raftDir := filepath.Join(dir, filepath.Dir(quorum.StateFile))
	if err := disk.MkdirAll(raftDir); err != nil {
		return nil, err
	}
	for began := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		lock, err := disk.Lock(filepath.Join(raftDir, "LOCK"))
		if err == nil {
			var engine io.Closer
			if engine, err = disk.Lock(filepath.Join(dir, "LOCK")); err == nil {
				return lock, engine.Close()
			}
			lock.Close()
		}
		locked, ok := errors.AsType[*mmaplog.LockedError](err)
		if !ok {
			return nil, err
		}
		if locked.Dir = dir; time.Since(began) >= wait {
			return nil, err
		}
	}
}

// segmentBytesIn returns the segment size of the log in a data directory, or 0 if it has no log.
func segmentBytesIn(disk mmaplog.FS, dir string) (int64, error) {
	log, err := mmaplog.OpenReader(disk, dir)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	defer log.Close()
	if log.First() == 0 {
		return 0, nil
	}
	return log.SegmentBytes(), nil
}

// checkLogExists returns errLogMissing if a data directory has no segment file.
func checkLogExists(disk mmaplog.FS, dir string) error {
	names, err := disk.ReadDir(filepath.Join(dir, "log"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if !slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, ".log") }) {
		return errLogMissing
	}
	return nil
}

// newNodeID avoids 0 and the highest numbers, which the Raft library reserves.
func newNodeID() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return binary.LittleEndian.Uint64(b[:])>>1 | 1
}

func (d *directory) close() {
	if d.file != nil {
		d.file.Close()
	}
	if d.lock != nil {
		d.lock.Close()
	}
}

// load returns the state that is on the disk. It never waits for a write.
func (d *directory) load() state { return *d.stored.Load() }

// update changes the state and returns when the change is on the disk.
func (d *directory) update(change func(*state)) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.updateLocked(change)
}

func (d *directory) updateLocked(change func(*state)) (err error) {
	next := d.state
	change(&next)
	if d.file != nil {
		err = storeState(d.file, &next)
	} else if err = createStateFile(d.fs, d.path, &next); err == nil {
		d.file, err = d.fs.OpenFile(d.path, os.O_RDWR, 0)
	}
	if err != nil {
		return fmt.Errorf("%w: cannot write %s: %w", broker.ErrStoreFailed, d.path, err)
	}
	d.state = next
	d.stored.Store(&next)
	return nil
}

// startOver gives up the node's ID, and with it its vote. The node keeps its data until the cluster has removed that ID
// and added the new one.
func (d *directory) startOver() error {
	return d.update(func(s *state) {
		s.Former, s.ID, s.Phase, s.Term, s.Vote = s.ID, newNodeID(), phaseJoining, 0, 0
		s.Floor, s.Doubt = 0, 0
	})
}
