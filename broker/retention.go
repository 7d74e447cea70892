package broker

import (
	"errors"
	"math"

	"github.com/leasemq/leasemq/background"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/retention"
)

// Retention says how long the log is kept. The zero value: 72 h, whatever size that comes to.
type Retention = retention.Policy

// mostKept is how many messages may be copied forward before a group was given them: 200 MB of memory.
const mostKept = 1 << 20

func (e *Engine) newRetention() *retention.Retention {
	return retention.New(retention.Options{
		Policy: *e.policy.Load(), MostKept: min(mostKept, e.limits.Unsettled/8), Context: e.ctx, Journal: e.journal, Clock: e.clock, Index: e.index, Mender: e.mender, Delayed: e.delays,
		Logger: e.logger, Hold: e.hold, Failed: e.failed.Load, Retained: e.locked.retained, DiskRoom: e.copyRoom,
		MayAppend: e.locked.mayDrop,
	})
}

// copyRoom is how many bytes copies of old messages may take of the disk: the rest is what acks and consumers need.
func (e *Engine) copyRoom() int64 {
	sec := e.enter()
	defer sec.leave()
	if e.disk.total.Load() == 0 {
		return math.MaxInt64 / 2 // not known
	}
	return max(e.disk.free.Load()+e.log.Reserved()-sec.reserveNeed()-sec.SnapshotRoom(), 0)
}

// retain removes what is beyond the limits of topics, and deletes the old segments that may go. What fails of one does not
// keep the other.
func (e *Engine) retain(run background.Run) error {
	e.retention.SetPolicy(*e.policy.Load())
	return errors.Join(e.retention.LimitTopics(run), e.removeOld(run))
}

// removeOld deletes the old segments that may go.
func (e *Engine) removeOld(run background.Run) error {
	for run.Current() && e.ctx.Err() == nil {
		outcome, err := e.retention.Review(run, e.reserveShort.Load())
		if err != nil {
			return err
		}
		switch outcome {
		case retention.Removed:
			e.lookAtDisk() // who waits for room need not wait for the rest
			continue
		case retention.Uncovered:
			if nowMs := e.lease.Now(); nowMs >= e.cleaner.coveredMs {
				if e.cleaner.coveredMs = nowMs; !e.reserveShort.Load() { // else senders wait for it
					e.cleaner.coveredMs += retention.ReviewEveryMs
				}
				e.moveOn()
				_, err = e.Snapshot() // so that it can go when the next one has been taken, too
			}
		}
		return err
	}
	return nil
}

// moveOn appends a record if there was none since the newest snapshot: another one of the same position would stand for nothing
// more.
func (e *Engine) moveOn() {
	sec := e.enter()
	defer sec.leave()
	if position, _ := e.journal.Newest(); !e.failed.Load() && e.log.Appended() == position && sec.Claim(worstSmall) {
		sec.AppendClock()
		sec.Release(worstSmall)
	}
}

// retained follows a RETAIN or TOPIC_RULES record that moved the beginnings of queues, and took lost unsettled messages
// from groups.
func (e *section) retained(queues []codec.QueueBegin, lost uint64) {
	e.stats.dropped.Add(lost)
	for i, q := range queues {
		if slot, ok := e.State.Topics.QueueSlot(q.Topic, q.Queue); ok {
			e.removeEntries(slot, q.Begin)
			for _, sub := range e.State.Leases.SubsOf(q.Topic) {
				e.markActive(sub, q.Queue)
				if lost > 0 {
					e.tellPassed(sub, q)
				}
			}
			if lost > 0 && (i == 0 || queues[i-1].Topic != q.Topic) {
				e.freedGroups(e.groupsOf(q.Topic))
			}
		}
	}
}
