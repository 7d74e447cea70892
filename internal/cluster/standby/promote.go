package standby

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/durable"
	"github.com/leasemq/leasemq/internal/system/fileowner"
	"github.com/leasemq/leasemq/protocol"
)

// MaxClockLead is the largest lead of the source's clock that Promote waits out.
const MaxClockLead = 5 * time.Second

// examineTime is how long Examine reads log that a broker does not need for its start.
const examineTime = 2 * time.Second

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

// Examine looks for damage. It reads all that a broker needs for its start, and the rest of the log for a limited time.
// It notes the damage in the mark, so that the standby repairs it if it is started again.
func (s *Stopped) Examine(ctx context.Context) (*Examination, error) {
	if err := backup.PlaceSeed(s.dir); err != nil {
		return nil, err
	}
	e, err := examine(ctx, s.dir, &s.Mark, examineTime)
	if err != nil {
		return nil, err
	}
	known := len(s.Damaged)
	for _, f := range e.Faults {
		if f.isInLog && !slices.Contains(s.Damaged, f.position) {
			s.Damaged = append(s.Damaged, f.position)
		}
	}
	if len(s.Damaged) > known {
		err = errors.Join(s.write(s.dir), fileowner.Inherit(markPath(s.dir)))
	}
	return e, err
}

// SourceHasResumed reports whether the broker behind c is the source of a move that was called off by force.
func (s *Stopped) SourceHasResumed(ctx context.Context, c *client.Client) bool {
	a := new(protocol.FollowLogAnswer)
	err := roundTrip(ctx, c, protocol.OpFollowLog, &protocol.FollowLogRequest{}, a)
	return err == nil && a.Identity == s.Identity && a.Final != s.Final
}

// Promotion says how clients treat the promoted broker. By default, they take it for the source, and can return there.
type Promotion struct {
	NewIdentity  bool // they take it for another cluster
	RetireSource bool // they refuse the source once they have used it; a complete move implies that
}

// Promote turns the directory into that of a single broker. The source must not have started after goneSince. Promote
// waits until a new broker's fencing tokens exceed even those of a start that the standby has not seen.
func (s *Stopped) Promote(ctx context.Context, goneSince time.Time, p Promotion) error {
	lead := min(time.Duration(s.SourceAheadMs)*time.Millisecond, MaxClockLead)
	if err := backup.AwaitEpoch(ctx, goneSince.Add(lead)); err != nil {
		return err
	}
	if err := backup.PlaceSeed(s.dir); err != nil {
		return err
	}
	if p.NewIdentity {
		if err := backup.ReplaceKey(s.dir); err != nil {
			return err
		}
	}
	cutFile, origin := journal.CutFile(s.dir), sites.Promoted
	if p.RetireSource || s.Moved {
		origin = sites.Replaced
	}
	if err := errors.Join(durable.WriteFile(cutFile, []byte(origin)), fileowner.Inherit(cutFile)); err != nil {
		return err
	}
	if err := os.Remove(markPath(s.dir)); err != nil {
		return err
	}
	return durable.SyncDir(s.dir)
}
