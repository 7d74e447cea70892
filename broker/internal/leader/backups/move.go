package backups

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/system/durable"
	"github.com/leasemq/leasemq/protocol"
)

// A move makes the leader refuse all changes, and stores the final position of the log in the log itself, where every
// later leader finds it.
//
// A standby that has reached the final position of a move must be right that its copy is complete. The log therefore
// names each standby before it is told that position, and the move is called off only after all of them have withdrawn.

const (
	// movedFile tells the directory of a single broker that has moved from its standby's and from its backups, which
	// have the same log. A cluster has an id for that.
	movedFile = "moved"
	// withdrawWait is how long the cancellation of a move waits for the standbys.
	withdrawWait = 3 * time.Second
)

func (sb *Standbys) movedPath() string { return filepath.Join(sb.Options.Dir, movedFile) }

// FindPlace must precede TakeOver. It runs without the lock.
func (sb *Standbys) FindPlace() error {
	if q := sb.Options.Quorum; q != nil {
		sb.place = q.Peers().Cluster
		return nil
	}
	_, err := os.Stat(sb.movedPath())
	if sb.place, sb.hasMark = "single", err == nil; errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// checkStandbys returns a refusal unless a standby is nearly complete already.
func (sb *Standbys) checkStandbys() error {
	switch s := sb.summarize(); {
	case s.known == 0:
		return request.Refusal(protocol.Invalid, 0, "no standby follows this broker")
	case s.current == 0:
		return request.Refusal(protocol.Invalid, 0, "no intact standby is within "+quorum.MaxReadyLag.String()+" of this broker")
	}
	return nil
}

// setHandedOver begins or ends the refusal of changes. No lease or session expires meanwhile, so running jobs can end
// at the other site. It needs the lock.
func (sb *Standbys) setHandedOver(handedOver bool) {
	sb.HandedOver.Store(handedOver)
	if !handedOver {
		sb.final.Store(0)
	}
	sb.OnHandOver()
}

// setMoved publishes a move that the log has. It needs the lock.
func (sb *Standbys) setMoved(final uint64) {
	sb.final.Store(final)
	sb.Later(func() {
		sb.Logger.Warn("the broker has moved to its standby, and refuses all changes until an operator calls the move off")
	})
}

// Move begins or cancels a move, and answers when the log has stored that.
func (sb *Standbys) Move(o *request.Request, r *protocol.MoveRequest) {
	asked := *r
	o.Lookup(&sb.workers, func() (protocol.Body, error) {
		sb.moving.Lock()
		defer sb.moving.Unlock()
		if asked.Cancel {
			return nil, sb.callOff(asked.Force)
		}
		return nil, sb.move()
	})
}

func (sb *Standbys) move() error {
	if sb.final.Load() != 0 {
		return nil
	}
	if err := sb.prepareMove(); err != nil {
		return err
	}
	sb.Hold(func(*journal.Tx) { sb.setHandedOver(true) })
	for sb.DeferredWrites.Load() > 0 && sb.Ctx.Err() == nil {
		time.Sleep(tailPoll)
	}
	var final uint64
	err := sb.retryStoreFacts(func(f *sites.Facts) {
		final = sb.Log.Appended() + 1 // a standby that gets this far has the record too
		f.Final, f.Place = final, sb.place
	})
	if err == nil {
		sb.Hold(func(*journal.Tx) { sb.setMoved(final) })
	}
	return err
}

// prepareMove does what may fail before the broker refuses any change.
func (sb *Standbys) prepareMove() error {
	if err := sb.checkStandbys(); err != nil {
		return err
	}
	if sb.Options.Quorum == nil {
		return durable.WriteFile(sb.movedPath(), nil)
	}
	return nil
}

// retryStoreFacts is storeFacts, but waits for room in the log's buffer.
func (sb *Standbys) retryStoreFacts(change func(*sites.Facts)) error {
	for ; sb.Ctx.Err() == nil; time.Sleep(tailPoll) {
		if err := sb.storeFacts(change); err != journal.ErrBufferFull {
			return err
		}
	}
	return node.ErrStopping
}

// callOff makes the broker accept changes again.
func (sb *Standbys) callOff(force bool) error {
	if !sb.HandedOver.Load() {
		return nil
	}
	sb.callingOff.Store(true)
	defer sb.callingOff.Store(false)
	for began := time.Now(); !force && sb.countTold() > 0; time.Sleep(tailPoll) {
		if time.Since(began) >= withdrawWait || sb.Ctx.Err() != nil {
			return request.Refusal(protocol.Invalid, 0, fmt.Sprintf("%d of the standbys may take their copies for complete, "+
				"and do not answer", sb.countTold()))
		}
	}
	if err := sb.retryStoreFacts(func(f *sites.Facts) { f.Final, f.Told = 0, nil }); err != nil {
		return err
	}
	sb.Hold(func(*journal.Tx) { sb.setHandedOver(false) })
	sb.Logger.Warn("the move is called off, and the broker accepts changes again", "forced", force)
	_ = os.Remove(sb.movedPath()) // the file alone means nothing
	return nil
}

func (sb *Standbys) countTold() (n int) {
	sb.Hold(func(*journal.Tx) { n = len(sb.facts().Told) })
	return n
}

// finalPosition returns the end of the changes that clients have made, or 0 while they can still make some. Later
// records come from timers, which the promoted standby runs again.
func (sb *Standbys) finalPosition() uint64 {
	if sb.callingOff.Load() {
		return 0
	}
	return sb.final.Load()
}

// finalFor returns the durable final position for an answer, or 0. continues says that the request comes from a standby
// of this log. It takes the lock.
func (sb *Standbys) finalFor(r *protocol.FollowLogRequest, continues bool) (final uint64, err error) {
	if sb.final.Load() == 0 {
		return 0, nil
	}
	err = sb.storeFacts(func(f *sites.Facts) {
		switch final = f.Final; {
		case !continues:
		case final != 0 && !sb.callingOff.Load() && (f.Told[r.Standby] || len(f.Told) < maxReports):
			f.Told[r.Standby] = true
		default:
			if final = 0; r.Final == 0 { // it has stored that, and this answer will not change it
				delete(f.Told, r.Standby)
			}
		}
	})
	return final, err
}
