package standby

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/system/durable"
	"github.com/leasemq/leasemq/mmaplog"
)

// Mark is the content of the file that makes a directory a standby's. Brokers refuse the directory while the file exists.
type Mark struct {
	ID       uint64 `json:"id"`              // protocol.FollowLogRequest.Standby
	Inode    uint64 `json:"inode,omitempty"` // of the file LOCK; a copy of the directory has another, and takes a new ID
	Source   string `json:"source"`          // the addresses at which the standby last followed its source
	Identity string `json:"identity"`        // of the source
	Copied   bool   `json:"copied"`          // the first copy is finished
	// CompleteAt is a time on this machine's clock. The directory has all that the source had made durable by then.
	CompleteAt time.Time `json:"complete_at,omitzero"`
	// Final is not 0 if the source had handed over when it last answered, and the directory has all its changes.
	Final uint64 `json:"final,omitempty"`
	// Moved says that Final comes from a move, which only force calls off without this standby's consent.
	// A source of 0.10 also hands over with HAND_OVER, which its next restart calls off.
	Moved bool `json:"moved,omitempty"`
	// Claim is the protocol.RetireSiteRequest.Claim of a promotion that has begun, or 0.
	Claim uint64 `json:"claim,omitempty"`
	// Stored is the highest position up to which the log has been flushed.
	Stored uint64 `json:"stored,omitempty"`
	// Last names a record that the standby has received.
	Last Anchor `json:"last,omitzero"`
	// Damaged has a position in each segment that is known to need a repair.
	Damaged []uint64 `json:"damaged,omitempty"`
	// SourceAheadMs is by how much the source's clock was at least ahead of this machine's.
	SourceAheadMs int64 `json:"source_ahead_ms,omitempty"`
}

// Anchor names a record. Two logs that both have it agree in all earlier records.
type Anchor struct {
	Position uint64 `json:"position"`
	Epoch    uint32 `json:"epoch"`
}

func lockPath(dir string) string { return filepath.Join(dir, "LOCK") }

func markPath(dir string) string { return filepath.Join(dir, quorum.StandbyFile) }

// readMark returns an error that wraps fs.ErrNotExist if dir does not belong to a standby.
func readMark(dir string) (m Mark, err error) {
	b, err := os.ReadFile(markPath(dir))
	if err != nil {
		return m, err
	}
	if err := json.Unmarshal(b, &m); err != nil {
		return m, fmt.Errorf("%s is damaged: %w. If the first copy had finished, removing that file promotes the standby",
			markPath(dir), err)
	}
	return m, nil
}

func (m Mark) write(dir string) error {
	b, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return durable.WriteFile(markPath(dir), append(b, '\n'))
}

// lockDirectory takes the lock that an engine takes too.
func lockDirectory(dir string) (io.Closer, error) {
	lock, err := mmaplog.OS.Lock(lockPath(dir))
	if held, ok := errors.AsType[*mmaplog.LockedError](err); ok {
		return nil, fmt.Errorf("%s is in use by process %d: stop that standby first", dir, held.PID)
	}
	return lock, err
}
