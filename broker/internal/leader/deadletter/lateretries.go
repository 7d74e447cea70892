package deadletter

import (
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// blockerSlice is how many blockers are read between two holds of the lock.
	blockerSlice = 100
	// refusedPause is how long the loop waits when the log or the limit on dead letters has no room.
	refusedPause = time.Second
	// Of the blockers that are set aside, up to watchSlice are compared with their deadlines once in each watchInterval.
	watchSlice    = 4096
	watchInterval = time.Second
)

// tooLateNeed is what the death of one retrying message requires of the log.
var tooLateNeed = journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForState}

// LateRetries is the background loop that makes a blocker (lease/blockers.go) a dead letter if its back-off ends after
// its start deadline. It does not wait for the deadline, because the next jobs of the key often have the same one. A blocker
// that is set aside can start at any time, so the loop watches it until its deadline has passed.
//
// The deadline is in the message's record, which must be read without the lock. The list of blockers is not stored: a
// new leader scans the lease table for them. A blocker that the loop misses is found by a pop when its back-off ends.
type LateRetries struct {
	*node.Node
	Loop    background.Loop
	letters *Letters
	died    func(sub uint32, queue uint16)

	// Guarded by the journal lock.
	unread     []lease.Blocker
	watched    map[lease.Blocker]codec.StartDeadline
	scanning   bool   // the lease table may have blockers that were not reported
	scanFrom   uint32 // where the scan continues
	reviewAtMs int64  // lease clock before which the watched blockers are left alone
}

// NewLateRetries returns a loop that is not started. died is called with the subscription's slot and the queue of each
// new dead letter.
func NewLateRetries(letters *Letters, died func(sub uint32, queue uint16)) *LateRetries {
	return &LateRetries{Node: letters.Node, letters: letters, died: died, scanning: true, watched: map[lease.Blocker]codec.StartDeadline{}}
}

// Start starts the loop.
func (lr *LateRetries) Start() { lr.Loop.Start(nil, lr.Pass) }

// Note has the loop check a blocker. It needs the lock.
func (lr *LateRetries) Note(b lease.Blocker) {
	if lr.unread = append(lr.unread, b); len(lr.unread) == 1 {
		lr.Later(lr.Loop.Kick)
	}
}

// Rescan has the loop check all blockers, for example because a group has become ordered. It needs the lock.
func (lr *LateRetries) Rescan() {
	lr.startOver()
	lr.Later(lr.Loop.Kick)
}

// blocker is a lease.Blocker with what is needed to judge it.
type blocker struct {
	lease.Blocker
	topic   uint32
	look    lease.Look
	isAside bool
}

// Pass checks all noted blockers, and returns the time until the next pass. It takes the lock.
func (lr *LateRetries) Pass(run background.Run) (pause time.Duration) {
	lr.reviewWatched()
	for more := true; more && run.Current(); {
		var list, late []blocker
		list, more, pause = lr.next()
		for _, b := range list {
			if lr.isLate(&b) {
				late = append(late, b)
			}
		}
		if len(late) > 0 {
			refused := false
			lr.Hold(func(*journal.Tx) { refused = run.Current() && !lr.makeAllDead(late) })
			if refused {
				return refusedPause
			}
		}
	}
	return pause
}

// reviewWatched notes the watched blockers whose deadlines have passed, and forgets those that have stopped blocking. The order
// of a map differs in each pass, so all of them get their turn. It takes the lock.
func (lr *LateRetries) reviewWatched() {
	lr.Lock()
	defer lr.Unlock()
	now, n := lr.Now(), 0
	if now.LeaseMs < lr.reviewAtMs {
		return
	}
	lr.reviewAtMs = now.LeaseMs + watchInterval.Milliseconds()/2 // new blockers start passes too
	for b, deadline := range lr.watched {
		if n++; n > watchSlice {
			break
		}
		if _, blocks := lr.State.Leases.LookAtBlocker(b); !blocks || now.Misses(deadline, 0) {
			delete(lr.watched, b)
			lr.unread = append(lr.unread, b)
		}
	}
}

// next returns some of the noted messages that are still blockers. If more is false, the loop can sleep for pause. It
// takes the lock.
func (lr *LateRetries) next() (list []blocker, more bool, pause time.Duration) {
	lr.Lock()
	defer lr.Unlock()
	switch {
	case len(lr.unread) == 0 && !lr.scanning:
		lr.unread = nil
		if len(lr.watched) > 0 {
			return nil, false, watchInterval
		}
		return nil, false, background.Never
	case lr.Tx.Admit(tooLateNeed) != nil || !lr.letters.HasRoom():
		lr.startOver()
		return nil, false, refusedPause
	case len(lr.unread) == 0:
		lr.scanFrom = lr.State.Leases.ReportBlockers(lr.scanFrom, scanSlice)
		lr.scanning = lr.scanFrom != 0
	}
	n := min(len(lr.unread), blockerSlice)
	for _, b := range lr.unread[:n] {
		if look, ok := lr.State.Leases.LookAtBlocker(b); ok && !look.Retried && !look.HasWaited {
			slot, _ := lr.State.Leases.Subs.SlotOf(b.Sub)
			list = append(list, blocker{
				Blocker: b, topic: lr.State.Leases.At(slot).Topic, look: look, isAside: lr.State.Leases.IsAside(slot, b.Queue, b.Offset),
			})
		}
	}
	lr.unread = lr.unread[n:]
	return list, true, 0
}

// isLate reads the deadline of b, and reports whether b cannot meet it. Otherwise it has b watched, if b is set aside.
// It must be called without the lock.
func (lr *LateRetries) isLate(b *blocker) bool {
	job, ok := lr.ReadJob(state.MessageName{Topic: b.topic, Queue: b.Queue, Offset: b.Offset})
	if !ok {
		return false
	}
	if !lr.Now().Misses(job.Deadline, b.look.AtMs) {
		if b.isAside && job.Deadline.WithinMs != 0 {
			lr.Hold(func(*journal.Tx) { lr.watched[b.Blocker] = job.Deadline })
		}
		return false
	}
	h, err := lr.HistoryOf(history.Message{Sub: b.Sub, Queue: b.Queue, Offset: b.Offset})
	return err == nil && !WasRetried(b.look, h.Attempts)
}

// makeAllDead makes dead letters of the blockers that have not changed since they were read. It returns false if there
// is no room.
func (lr *LateRetries) makeAllDead(late []blocker) bool {
	for _, b := range late {
		if look, ok := lr.State.Leases.LookAtBlocker(b.Blocker); !ok || look != b.look {
			continue
		}
		if !lr.letters.HasRoom() || !lr.TryWrite(tooLateNeed, func(*journal.Tx) { lr.makeDead(b.Blocker) }) {
			lr.startOver()
			return false
		}
	}
	return true
}

// EndIfLate reports whether the open job m of a subscription has missed its start deadline, so that it will never start.
// It then makes the job a dead letter. If that must wait, the pop that reaches the job does it. EndIfLate takes the lock.
func (lr *LateRetries) EndIfLate(sub uint32, m state.MessageName, deadline codec.StartDeadline) (late bool) {
	if !lr.Now().Misses(deadline, 0) {
		return false
	}
	h, _ := lr.HistoryOf(history.Message{Sub: sub, Queue: m.Queue, Offset: m.Offset})
	lr.Hold(func(*journal.Tx) {
		late = lr.EndMissed(codec.JobPlace{Sub: sub, Queue: m.Queue, Offset: m.Offset}, h.Attempts)
	})
	return late
}

// EndMissed is EndIfLate for a caller that holds the lock, and knows that the deadline has passed. ended is as for
// WasRetried.
func (lr *LateRetries) EndMissed(m codec.JobPlace, ended []codec.Attempt) (late bool) {
	slot, ok := lr.State.Leases.Subs.SlotOf(m.Sub)
	if !ok {
		return false
	}
	l := lr.State.Leases.Look(slot, m.Queue, m.Offset)
	late = l.Ending == protocol.EndingNone && l.Progress != lease.Leased && !WasRetried(l, ended) && lr.letters.HasRoom()
	need := tooLateNeed
	need.Extra = true
	// A dead letter that blocks its key must not do so before the key's earlier jobs have run.
	if late && (l.Token != 0 || !lr.State.Leases.Keys.HoldsDead(lr.State.Leases.At(slot).Group)) {
		b := lease.Blocker{Sub: m.Sub, HeldMessage: codec.HeldMessage{Queue: m.Queue, Offset: m.Offset, Token: l.Token}}
		lr.TryWrite(need, func(*journal.Tx) { lr.makeDead(b) })
	}
	return late
}

func (lr *LateRetries) makeDead(b lease.Blocker) {
	slot, _ := lr.State.Leases.Subs.SlotOf(b.Sub)
	m := codec.Attempted{Sub: b.Sub, Queue: b.Queue, Offset: b.Offset, Token: b.Token}
	lr.letters.CountDead(lr.State.Leases.At(slot).Group, &m)
	lr.letters.NoteAttemptEnd(Attempt{End: codec.AttemptTooLate, Message: m})
	lr.Tx.Append(&codec.TooLate{Sub: b.Sub, Messages: []codec.HeldMessage{b.HeldMessage}})
	lr.letters.WriteAttempts()
	lr.died(slot, b.Queue)
}

// startOver replaces the list of blockers by a new scan, so that the list does not grow while there is no room.
func (lr *LateRetries) startOver() { lr.unread, lr.scanning, lr.scanFrom = nil, true, 0 }
