package backups

import (
	"fmt"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/protocol"
)

// A move makes the leader refuse all changes, and stores the final position of the log in the log itself, where every
// later leader finds it.
//
// A standby that has reached the final position of a move must be right that its copy is complete. The log therefore
// names each standby before it is told that position, and the move is called off only after all of them have withdrawn.

const (
	// withdrawWait is how long the cancellation of a move waits for the standbys.
	withdrawWait = 3 * time.Second
	// epochLead puts a new number above that of a standby that was promoted a moment ago, and has not told this site.
	epochLead = 2
)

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
	if sb.HandedOver.Swap(handedOver) != handedOver {
		sb.OnHandOver()
	}
}

// enforce puts facts into force that the log has. It needs the lock.
func (sb *Standbys) enforce(f sites.Facts) {
	wasMoved, wasReplaced := sb.final.Swap(f.Final) != 0, sb.replaced.Swap(f.Successor != 0)
	sb.Site.Store(f.Number)
	sb.HandOver.Store(&node.HandOver{Text: f.WhyStopped(), PromisesGrace: f.Final != 0})
	if f.GraceEndMs > sb.Lease.Now() {
		sb.State.Sessions.DelayTimeouts(f.GraceEndMs)
	}
	sb.setHandedOver(f.HasMoved())
	switch {
	case f.Successor != 0 && !wasReplaced:
		sb.Later(func() {
			sb.Logger.Warn("a newer site has replaced this site, which refuses all changes", "why", f.WhyStopped())
		})
	case f.Final != 0 && !wasMoved:
		sb.Later(func() {
			sb.Logger.Warn("the broker has moved to its standby, and refuses all changes until an operator calls the move off")
		})
	}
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
	if sb.replaced.Load() {
		return errReplaced
	} else if sb.final.Load() != 0 {
		return nil
	}
	if err := sb.checkStandbys(); err != nil {
		return err
	}
	return sb.handOver(func(f *sites.Facts) {
		f.Final = sb.Log.Appended() + 1 // a standby that gets this far has the record too
	})
}

// handOver refuses all changes, waits for those that have begun, and then stores the reason with change.
func (sb *Standbys) handOver(change func(*sites.Facts)) error {
	sb.Hold(func(*journal.Tx) { sb.setHandedOver(true) })
	for sb.DeferredWrites.Load() > 0 && sb.Ctx.Err() == nil {
		time.Sleep(tailPoll)
	}
	return sb.storeAndEnforce(change)
}

// storeAndEnforce is storeFacts, but waits for room in the log's buffer, and puts the facts into force.
func (sb *Standbys) storeAndEnforce(change func(*sites.Facts)) error {
	for ; sb.Ctx.Err() == nil; time.Sleep(tailPoll) {
		err := sb.storeFacts(change)
		if err == nil {
			sb.Hold(func(*journal.Tx) { sb.enforce(sb.State.Site()) })
		}
		if err != journal.ErrBufferFull {
			return err
		}
	}
	return node.ErrStopping
}

// callOff makes the broker accept changes again. With force, it also overrules a promotion.
func (sb *Standbys) callOff(force bool) error {
	switch {
	case force:
		if err := sb.checkReturn(); err != nil {
			return err
		}
	case sb.replaced.Load():
		return errReplaced
	case !sb.HandedOver.Load():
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
	err := sb.storeAndEnforce(func(f *sites.Facts) {
		if force && !isOnlyMoved(f) {
			f.Renumber(uint32(journal.EpochAt(sb.Clock.Wall())) + epochLead)
		}
		f.Resume(sb.Lease.Now())
	})
	if err != nil {
		return err
	}
	sb.Logger.Warn("the move is called off, and the broker accepts changes again", "forced", force)
	return nil
}

// isOnlyMoved reports whether a site is in a planned move, and knows of no promotion. It keeps its number when it gives the
// move up, so it still yields if the standby was promoted.
func isOnlyMoved(f *sites.Facts) bool { return f.Final != 0 && f.Successor == 0 }

// checkReturn returns a refusal if a higher number would stop a site that is in use. It takes the lock.
func (sb *Standbys) checkReturn() error {
	var f sites.Facts
	var epoch uint32
	sb.Hold(func(*journal.Tx) { f, epoch = sb.State.Site(), sb.State.Epoch })
	if sb.Options.CheckReturn == nil || isOnlyMoved(&f) {
		return nil
	}
	switch err := sb.Options.CheckReturn(sb.Ctx, f, epoch); {
	case sb.Ctx.Err() != nil:
		return node.ErrStopping
	case err != nil:
		return request.Refusal(protocol.Invalid, 0, err.Error())
	}
	return nil
}

func (sb *Standbys) countTold() int { return len(sb.currentFacts().Told) }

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
