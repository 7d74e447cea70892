package backups

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/system/durable"
	"github.com/leasemq/leasemq/protocol"
)

// A hand-over makes the leader refuse all changes, and tells the standbys the final position of the log. HAND_OVER does
// only that, so it ends with the leader. MOVE also stores the final position in the log, where every later leader finds
// it.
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

// HandOver makes the broker refuse all changes until it restarts.
func (sb *Standbys) HandOver(o *request.Request) {
	if sb.HandedOver.Load() || o.Refused(sb.checkStandbys()) {
		return
	}
	sb.setHandedOver(true)
	sb.Later(func() {
		sb.Logger.Warn("the broker has handed over to its standby, and refuses all changes until it restarts")
	})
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
		sb.Moved.Store(false)
		sb.final.Store(0)
	}
	sb.OnHandOver()
}

// setMoved publishes a move that the log has. It needs the lock.
func (sb *Standbys) setMoved(final uint64) {
	sb.Moved.Store(true) // first, so that finalFor does not take the position for that of a HAND_OVER
	sb.final.Store(final)
	sb.OnHandOver()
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
	if sb.Moved.Load() {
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
	q := sb.Options.Quorum
	if q == nil {
		return durable.WriteFile(sb.movedPath(), nil)
	}
	if names := q.Peers().WithoutMoves; len(names) > 0 {
		return request.Refusal(protocol.Invalid, 0, "a node of 0.9 would accept changes again as the leader: "+
			"upgrade, start or remove these nodes first: "+strings.Join(names, ", "))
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
	if sb.HandedOver.Load() && sb.final.Load() == 0 && sb.moving.TryLock() { // a move sets the position itself
		defer sb.moving.Unlock()
		sb.Hold(func(*journal.Tx) {
			if sb.HandedOver.Load() && sb.DeferredWrites.Load() == 0 {
				sb.final.CompareAndSwap(0, sb.Log.Appended())
			}
		})
	}
	return sb.final.Load()
}

// finalFor returns the durable final position for an answer, and whether it is that of a move. continues says that the
// request comes from a standby of this log. It takes the lock.
func (sb *Standbys) finalFor(r *protocol.FollowLogRequest, continues bool) (final uint64, moved bool, err error) {
	if final = sb.finalPosition(); !sb.Moved.Load() {
		if final > sb.Journal.Durable() && sb.Journal.Await(sb.Ctx, final) != nil {
			return 0, false, node.ErrStopping
		}
		return final, false, nil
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
	return final, final != 0, err
}
