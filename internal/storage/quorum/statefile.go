package quorum

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
)

// StateFile names the file, relative to a data directory, that makes the directory a member of a cluster.
const StateFile = "raft/state"

// StateCopyBytes is the size of each of the two copies in the state file. A copy is a u32 CRC-32C of its remaining
// bytes, and JSON padded with spaces.
const StateCopyBytes = 8192

var (
	// ErrStateDamaged means that the state file has no whole copy.
	ErrStateDamaged = errors.New("both copies of the Raft state are damaged")
	// ErrMember is wrapped by the error of RefuseMember for a directory that belongs to a cluster.
	ErrMember = errors.New("belongs to a cluster")
)

// RefuseMember returns an error unless a data directory is known to belong to no cluster. Anything that changed the log
// of a node alone could make the cluster lose confirmed records.
func RefuseMember(disk mmaplog.FS, dir string) error {
	f, err := disk.OpenFile(filepath.Join(dir, StateFile), os.O_RDONLY, 0)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot read the data directory %s: %w", dir, err)
	}
	f.Close()
	return fmt.Errorf("the data directory %s %w and cannot be used alone: "+
		"start it with its --node, --cluster and --cluster-secret-file", dir, ErrMember)
}

// ReadState decodes the first whole copy of the state file at path into state. It returns that copy and its offset.
func ReadState(f io.ReaderAt, path string, state any) (whole []byte, at int64, err error) {
	b := make([]byte, StateCopyBytes)
	for _, at := range []int64{0, StateCopyBytes} {
		if n, err := f.ReadAt(b, at); n < len(b) && err != io.EOF {
			return nil, 0, fmt.Errorf("read %s: %w", path, err)
		} else if n < len(b) || binary.LittleEndian.Uint32(b) != codec.Checksum(0, b[4:]) {
			continue
		}
		if err := json.Unmarshal(b[4:], state); err != nil {
			return nil, 0, fmt.Errorf("%s: %w", path, err)
		}
		return b, at, nil
	}
	return nil, 0, ErrStateDamaged
}

// AwaitsCopy reports whether a data directory is known to belong to a node whose copy of the cluster's data is not
// complete. Such a node never opens the files that it has.
func AwaitsCopy(disk mmaplog.FS, dir string) bool {
	path := filepath.Join(dir, StateFile)
	f, err := disk.OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	var state struct {
		Phase string `json:"phase"`
	}
	_, _, err = ReadState(f, path, &state)
	return err == nil && state.Phase != ""
}
