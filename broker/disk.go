package broker

import (
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/retention"
)

// A full disk. Requests are refused (STORE_FULL) in this order: sends, then what makes state (grants, renewals,
// pulls, registrations, topics), last commits of offsets, whose number has no bound. Acks, releases and ends of sessions
// never are, since they are what lets old log be deleted.
//
//	what is short                        looked at                 refused
//	free space, by the watermark         each second               sends
//	the reserve (reserveLack)            each second, and with     grants and renewals; sends while there is still
//	                                     each new segment          a segment more than that
//	the next segment cannot be made      when it is made, one      sends in the last quarter of the segment that is
//	                                     ahead                     there, grants and renewals in the last eighth
//
// What the log holds in reserve/ counts as free for the second line, so that a disk that others have filled can be
// drained (docs/decisions/010).

// diskSpace is what the file system of the data directory had free when it was looked at last.
type diskSpace struct {
	free, total atomic.Int64 // total 0: not known
	looking     sync.Mutex   // so that what is seen last stays
}

func (d *diskSpace) look(l *mmaplog.Log) error {
	d.looking.Lock()
	defer d.looking.Unlock()
	free, total, err := l.Space()
	if err != nil {
		return err
	}
	d.free.Store(free)
	d.total.Store(total)
	return nil
}

// Shares of the disk, in fractions of a segment, that are kept for what must never be refused when the next segment
// cannot be allocated. What is refused as space shrinks is refused in this order; acks, releases and session ends never are.
const (
	sendReserve  = 4 // a quarter: sends go first
	grantReserve = 8 // an eighth: then grants and renewals
	dropReserve  = 64
)

// diskFor tells whether need bytes may be appended.
func (e *section) diskFor(need int, share int64) bool { return e.diskLack(need, share) == 0 }

// diskLack is how many bytes must become free before need bytes may be appended; 0: they may be.
func (e *section) diskLack(need int, share int64) int64 {
	if lack := e.reserveLack(share); lack > 0 {
		return lack
	}
	if !e.log.DiskFull() {
		return 0
	}
	keep := e.log.Recovery().SegmentBytes/share + e.owed()
	return max(keep+int64(need)+1-e.log.DiskFree(), 0)
}

// owed is what settling everything that is unsettled would take, and dropping all dead letters.
func (e *section) owed() int64 {
	return int64(e.State.Leases.Unsettled())*perSettle/2 + int64(e.State.Leases.Dead())*codec.HeldMessageBytes
}

// mayDrop tells whether messages may be ended that nobody holds, by records of so many bytes. That is owed to dead
// letters, so it is refused only where something else has used the room up. What is written beyond it would keep
// every answer waiting until there is some.
func (e *section) mayDrop(need int) bool {
	return !e.log.DiskFull() || e.log.DiskFree()-int64(need) > e.log.Recovery().SegmentBytes/dropReserve+int64(e.State.Leases.Unsettled())*perSettle/2
}

// perFire is what it takes to make a delayed message visible: its part of a FIRE, and an entry of its queue's index.
const perFire = codec.FireEntryBytes + consumequeue.EntryBytes

// reserveNeed is the disk space without which nothing more is given out: what settling everything takes, and the copies
// of one segment. Snapshots are no part of it: grants take nothing from them, and what nobody consumes never goes.
func (e *section) reserveNeed() int64 {
	return e.owed() + e.log.Recovery().SegmentBytes/retention.CopyShare
}

// reserveHold is the disk space that the log is to hold, so that nobody else takes it: reserveNeed, the snapshots
// without which no log can go, and as much as consumers that come on a full disk may add to these. Where overwriting
// takes new blocks, it is also what the rest of a segment takes in which sends are refused.
func (e *section) reserveHold() int64 {
	segment := e.log.Recovery().SegmentBytes
	hold := e.reserveNeed() + e.SnapshotRoom() + segment/retention.CopyShare
	if e.log.Traits().CopiesOnWrite {
		hold += segment / sendReserve
	}
	step := max(segment/(2*retention.CopyShare), 64<<10) // so that it does not change with each lease
	return (hold + step - 1) / step * step
}

// keepReserve has the log hold more when there is room, and less when much less is needed. What lacks room takes it
// from there: see mmaplog.Log.Reserve, and snapshotWithin.
func (e *Engine) keepReserve() {
	total, free, held := e.disk.total.Load(), e.disk.free.Load(), e.log.Reserved()
	if total == 0 || e.watermark.Load() <= 0 {
		return
	}
	hold := func() int64 {
		sec := e.enter()
		defer sec.leave()
		return sec.reserveHold()
	}()
	if held <= 2*hold && (held >= hold || free-(hold-held) < hold/4) { // the rest is to work with
		return
	}
	err := e.log.Reserve(hold)
	if failed := err != nil; failed != e.unheld.Swap(failed) && failed {
		e.logger.Warn("less disk space is held than a full disk may need",
			"held", e.log.Reserved(), "wanted", hold, "error", err)
	}
	_ = e.disk.look(e.log) // it was there a moment ago
}

// reserveLack is how many bytes the file system lacks of the reserve. Grants and renewals need it; sends the segment
// after the next, too, what delivering all that is delayed takes, and the watermark.
//
// So senders alone never bring it about that grants are refused, which would keep a full disk full: consuming is what
// removes old log. They go beyond their mark by one segment at most, since the disk is looked at with each that is
// made.
func (e *section) reserveLack(share int64) int64 { return max(-e.reserveLeft(share), 0) }

// reserveLeft is how many bytes of the file system can still be used up before there is a lack; 0: that is not known.
func (e *section) reserveLeft(share int64) int64 {
	total, free := e.disk.total.Load(), e.disk.free.Load()
	if total == 0 || e.watermark.Load() <= 0 {
		return 0
	}
	room := free + e.log.Reserved()
	if share != sendReserve {
		return room - e.reserveNeed()
	}
	more := e.log.Recovery().SegmentBytes + int64(e.State.Delayed.Len())*perFire
	return min(room-e.reserveHold()-more, free-total/100*(100-e.watermark.Load()))
}

// segmentAdvice says what helps where the disk is too small for the segments of the log, however empty it is: it has to
// have room for the one in use, the next one, and as much again.
func (e *Engine) segmentAdvice() string {
	total, segment := e.disk.total.Load(), e.log.Recovery().SegmentBytes
	if total == 0 || total > 13*segment/4 {
		return ""
	}
	fits := int64(1 << 20)
	for fits <= total/32 {
		fits *= 2
	}
	return fmt.Sprintf("the disk is too small for log files of %d MiB each: it has %d MiB. A new data directory gets smaller ones with the broker's "+
		"--segment-size %dMiB", segment>>20, total>>20, fits>>20)
}

// noSpace is the refusal of what there is no room for.
func (e *section) noSpace(what string, need int, share int64) protocol.ErrorBody {
	free, lack := e.disk.free.Load(), e.reserveLack(share)
	switch {
	case lack == 0: // what is allocated is what is short
		free, lack = e.log.DiskFree(), e.diskLack(need, share)
	case !e.reserveShort.Load():
		e.Later(e.cleaner.Kick) // what is to be held is taken before others take it
	}
	advice := e.segmentAdvice()
	if advice == "" {
		advice = "It goes on by itself when there is room: free some, or have settled messages go earlier than after the broker's --retention"
	}
	return protocol.ErrorBody{
		Message: fmt.Sprintf("no disk space for %s: %d bytes are free, %d more are needed on the broker's disk. %s", what, free, lack, advice),
		Detail:  uint64(lack),
	}
}

// noteClocks has the log say how the clocks stand. On a full disk acks need the room more.
func (e *section) noteClocks() {
	if e.diskFor(journal.ClocksBytes, grantReserve) {
		e.NoteClocks()
	}
}

// SendsRefused says why no messages are taken: the disk is too full. Empty: they are.
func (e *Engine) SendsRefused() string {
	sec := e.enter()
	defer sec.leave()
	if sec.diskFor(worstSmall, sendReserve) {
		return ""
	}
	return sec.noSpace("messages", worstSmall, sendReserve).Message
}
