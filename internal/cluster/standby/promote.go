package standby

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"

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

// The errors with which a source disproves that a copy is complete.
var (
	ErrResumed    = errors.New("the move was called off by force, and the copy is no longer complete: start the standby again")
	ErrSuperseded = errors.New("another standby has been promoted, and has newer data than this copy. " +
		"If that site is lost too, stop the source, and run this command again")
)

// ErrUnconfirmed means that no answer of the source proves a copy complete.
var ErrUnconfirmed = errors.New("the source does not confirm its move")

// ConfirmMove asks the source whether the copy is still complete, which the copy alone cannot know. With claim, the source
// also records this promotion, so that its answer stays true.
func (s *Stopped) ConfirmMove(ctx context.Context, via Route, addrs []string, claim bool) error {
	r := protocol.RetireSiteRequest{Final: s.Final}
	if claim {
		s.Claim = cmp.Or(s.Claim, rand.Uint64()|1) // stored first, so that an interrupted promotion can be repeated
		if err := errors.Join(s.write(s.dir), fileowner.Inherit(markPath(s.dir))); err != nil {
			return err
		}
		r.Claim = s.Claim
	}
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := make(chan *protocol.RetireSiteAnswer, len(addrs))
	for _, addr := range addrs {
		asking.Go(func() {
			var answer *protocol.RetireSiteAnswer
			_ = via.call(ctx, s.dir, addr, func(c siteConn) error { // no failure proves anything
				a, err := c.retire(r)
				if err == nil {
					answer = &a
				}
				return err
			})
			answers <- answer
		})
	}
	for range addrs {
		switch a := <-answers; {
		case a == nil:
		case a.Successor != 0 && (a.Claim == 0 || a.Claim != s.Claim):
			return ErrSuperseded
		case a.Final != s.Final:
			return ErrResumed
		default:
			return nil
		}
	}
	return ErrUnconfirmed
}

// Promotion says how the promoted broker relates to its source.
type Promotion struct {
	NewIdentity bool    // it is another cluster, and leaves the source alone
	Source      OldSite // otherwise, where it tells the source that it has been replaced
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
	old, origin := p.Source, sites.PromotedIn(uint32(journal.EpochAt(time.Now())))
	old.Standby = &s.Mark
	if p.NewIdentity {
		old, origin = OldSite{}, sites.NewIdentity
		if err := backup.ReplaceKey(s.dir); err != nil {
			return err
		}
	}
	if err := old.write(s.dir); err != nil {
		return err
	}
	cutFile := journal.CutFile(s.dir)
	if err := errors.Join(durable.WriteFile(cutFile, []byte(origin)), fileowner.Inherit(cutFile)); err != nil {
		return err
	}
	if err := os.Remove(markPath(s.dir)); err != nil {
		return err
	}
	return durable.SyncDir(s.dir)
}
