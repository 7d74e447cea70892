package replica

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/mmaplog"
)

// The two copies in the state file are overwritten and flushed one after the other, so one is always whole, and a vote
// needs no free space.
const stateCopyBytes = quorum.StateCopyBytes

var errStateDamaged = quorum.ErrStateDamaged

// state is what a node must remember besides its log.
type state struct {
	Identity
	// Former is the ID that a joining node had before it started over, or 0.
	Former uint64 `json:"former,omitempty"`
	// Base is the log position at which the cluster's entries begin. It is 0 until the founder has opened its log.
	Base uint64 `json:"base"`
	// Members is the newest membership that the node has applied.
	Members    membership `json:"members"`
	ReceiptKey []byte     `json:"receipt_key,omitempty"`
	Term       uint64     `json:"term"`
	Vote       uint64     `json:"vote"`
	// Cut is the position at which the log must be cut when it is next opened, or 0. Without it, a crash in the middle
	// of a cut would look like damage.
	Cut uint64 `json:"cut"`
	// Flushed is where the log ended at a graceful shutdown or after a copy, or 0. A log that ends earlier is damaged, not torn.
	Flushed uint64 `json:"flushed,omitempty"`
	// Floor is the entry that the node's copy must reach while Phase is set. The copy then contains or supersedes every
	// entry that the node has ever confirmed.
	Floor uint64 `json:"floor,omitempty"`
	// CopyEnd is where the newest attempt at a copy ends. The segment with that position is incomplete.
	CopyEnd uint64 `json:"copy_end,omitempty"`
	// Doubt is 0 unless the node may have forgotten entries that it has confirmed. Their terms are all below Doubt.
	Doubt uint64 `json:"doubt,omitempty"`
	// WallAheadMs is an upper bound of how far this machine's wall clock was ahead of the cluster's delay clock.
	WallAheadMs *int64 `json:"wall_ahead_ms,omitempty"`
}

// awaitsAdmission reports whether the node has an ID that is not known to be a member's yet.
func (s *state) awaitsAdmission() bool {
	_, admitted := s.Members.withID(s.ID)
	return s.Phase != "" && !admitted
}

func (s *state) encode() ([]byte, error) {
	text, err := json.Marshal(s)
	if err != nil {
		return nil, err
	}
	b := bytes.Repeat([]byte{' '}, stateCopyBytes)
	if copy(b[4:], text) < len(text) {
		return nil, errors.New("the cluster has too many members, or their names are too long")
	}
	binary.LittleEndian.PutUint32(b, codec.Checksum(0, b[4:]))
	return b, nil
}

// createStateFile creates the file atomically.
func createStateFile(fs mmaplog.FS, path string, s *state) error {
	b, err := s.encode()
	if err != nil {
		return err
	}
	f, err := fs.OpenFile(path+".tmp", os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if _, err = f.WriteAt(append(b, b...), 0); err == nil {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := fs.Rename(path+".tmp", path); err != nil {
		return err
	}
	return syncNames(fs, path)
}

// syncNames makes the name of a file and that of its directory durable.
func syncNames(fs mmaplog.FS, path string) error {
	dir := filepath.Dir(path)
	return errors.Join(fs.SyncDir(dir), fs.SyncDir(filepath.Dir(dir)))
}

// loadState reads the first whole copy. It also makes both copies and the file's name durable, because the process that
// wrote them may have been killed before it flushed them.
func loadState(fs mmaplog.FS, f mmaplog.File, path string) (s state, err error) {
	b, at, err := quorum.ReadState(f, path, &s)
	if err != nil {
		return s, err
	}
	if err := errors.Join(f.Datasync(), writeCopy(f, b, stateCopyBytes-at)); err != nil {
		return s, err
	}
	return s, syncNames(fs, path)
}

func storeState(f mmaplog.File, s *state) error {
	b, err := s.encode()
	if err != nil {
		return err
	}
	if err := writeCopy(f, b, 0); err != nil {
		return err
	}
	return writeCopy(f, b, stateCopyBytes)
}

func writeCopy(f mmaplog.File, b []byte, at int64) error {
	if _, err := f.WriteAt(b, at); err != nil {
		return err
	}
	return f.Datasync()
}
