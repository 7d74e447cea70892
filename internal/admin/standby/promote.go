package standby

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/system/durable"
)

// MaxClockLead is the largest lead of the source's clock that Promote waits out.
const MaxClockLead = 5 * time.Second

// Stopped is the locked directory of a standby that is not running.
type Stopped struct {
	Mark
	dir  string
	lock io.Closer
}

// OpenStopped locks the directory of a standby. It fails if the standby runs, or has not finished its first copy.
func OpenStopped(dir string) (*Stopped, error) {
	if _, err := readMark(dir); errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s is not the directory of a standby. If it has been promoted, start a broker on it", dir)
	} else if err != nil {
		return nil, err
	}
	lock, err := lockDirectory(dir)
	if err != nil {
		return nil, err
	}
	m, err := readMark(dir) // the standby may have changed it while it stopped
	if err == nil && !m.Copied {
		err = fmt.Errorf("the standby in %s has not finished its first copy, so no broker can start on it: "+
			"let the standby finish, or restore a backup to another directory", dir)
	}
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return &Stopped{m, dir, lock}, nil
}

// Close unlocks the directory.
func (s *Stopped) Close() error { return s.lock.Close() }

// Promote turns the directory into that of a single broker. The source must not have started after goneSince. Promote
// waits until a new broker's fencing tokens exceed even those of a start that the standby has not seen.
func (s *Stopped) Promote(ctx context.Context, goneSince time.Time, newIdentity bool) error {
	lead := min(time.Duration(s.SourceAheadMs)*time.Millisecond, MaxClockLead)
	if err := backup.AwaitEpoch(ctx, goneSince.Add(lead)); err != nil {
		return err
	}
	if err := backup.PlaceSeed(s.dir); err != nil {
		return err
	}
	if newIdentity {
		if err := backup.ReplaceKey(s.dir); err != nil {
			return err
		}
	}
	if err := os.Remove(markPath(s.dir)); err != nil {
		return err
	}
	return durable.SyncDir(s.dir)
}
