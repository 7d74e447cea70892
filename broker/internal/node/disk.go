package node

import (
	"cmp"
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/retention"
)

// As the disk fills up, writes are refused with STORE_FULL in the order of journal.DiskClass. Acks, releases and ends
// of sessions are never refused, because they allow old segments to be deleted. There are three checks:
//
// Free space is compared with the watermark every second. Only sends are refused.
//
// Free space is compared with the reserve every second and for each new segment. Sends are refused at least a segment
// earlier than grants and renewals. The space that the log holds in reserve/ counts as free here, so that consumers can
// drain a disk that other programs have filled (docs/decisions/010).
//
// If the next segment cannot be allocated, each class of writes must leave a part of the current one free (keptShare).
// While the allocation is pending, a send that would use that part waits for the outcome (SegmentReady). Small pops must
// leave more than large ones (CheckRoomForPop).
//
// In a cluster, a write needs room on the leader and on enough followers for a majority, so all three checks also cover
// their disks (quorum.Quorum).

// diskSpace is the latest measurement of the file system that holds the data directory.
type diskSpace struct {
	free, total atomic.Int64 // in bytes; total is 0 if unknown
	foreign     atomic.Int64 // the bytes that are neither free nor the broker's, at the last CheckDisk
	looking     sync.Mutex   // keeps an older measurement from overwriting a newer one
	short       atomic.Bool  // the disk lacks some of its reserve
	unknown     atomic.Bool  // the free space could not be read
	unheld      atomic.Bool  // the log could not hold what keepReserve asked for
	backlog     backlogCount
}

func (d *diskSpace) refresh(l *mmaplog.Log) error {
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

// keptShare gives the fraction 1/n of a segment that each class of writes must leave free when the next segment cannot
// be allocated.
var keptShare = [...]int64{journal.ForMessages: 4, journal.ForResults: 4, journal.ForState: 8, journal.ForDrops: 64}

// checkDiskFor returns the refusal of a write for which the disk has no room, or nil. Only the journal calls it.
func (nd *Node) checkDiskFor(need journal.Need) error {
	if q := nd.Options.Quorum; q != nil &&
		(need.Disk == journal.ForMessages && q.MajorityIsFull() || need.Disk == journal.ForResults && q.MajorityRefusesResults()) {
		return nd.majorityLacksSpace(need, 0)
	}
	free, lack := nd.disk.free.Load(), int64(0)
	if need.Disk != journal.ForDrops {
		lack = nd.reserveLack(need.Disk)
	}
	switch left, full := nd.Journal.DiskRoom(); {
	case lack > 0 && !nd.disk.short.Load():
		nd.Later(nd.leader.Load().DiskChanged) // take the reserve before other programs use the space
	case lack == 0 && full:
		keep := nd.Log.Recovery().SegmentBytes/keptShare[need.Disk] + nd.owed()
		if need.Disk == journal.ForDrops { // drops may use the space that is kept for dropping dead letters
			keep -= int64(nd.State.Leases.Dead()) * codec.HeldMessageBytes
		}
		if free, lack = left, keep+int64(need.Bytes)+1-left; lack > 0 && !nd.Log.DiskFull() {
			return nd.majorityLacksSpace(need, lack)
		}
	}
	if lack <= 0 {
		return nil
	}
	purpose, atWatermark := "", need.Disk == journal.ForMessages && free+lack == nd.freeAtWatermark()
	if atWatermark {
		purpose = nd.watermarkPurpose()
	}
	advice := cmp.Or(nd.segmentAdvice(), nd.localSpaceAdvice(lack, atWatermark && nd.reserveLack(journal.ForResults) == 0))
	return &protocol.RequestError{Status: protocol.StoreFull, Detail: uint64(lack), Message: fmt.Sprintf(
		"no disk space for %s: the broker's disk has %d MiB free and needs %d MiB more%s. %s",
		need.What, free>>20, (lack+1<<20-1)>>20, purpose, advice)}
}

func (nd *Node) freeSpaceAdvice() string {
	if nd.Policy.Load().Bytes > 0 {
		return "Free some space, enlarge the disk, or purge a topic"
	}
	return "Free some space, or set the broker's --retention-size so that finished messages are deleted sooner"
}

func (nd *Node) majorityLacksSpace(need journal.Need, lackBytes int64) error {
	advice := nd.freeSpaceAdvice()
	if nd.deletableBytes() <= 0 {
		advice = "The log is nearly empty, so other programs have filled those disks, or the disks are too small. " +
			"Free some space, or raise the nodes' --watermark"
	}
	return &protocol.RequestError{Status: protocol.StoreFull, Detail: uint64(lackBytes), Message: fmt.Sprintf(
		"no disk space for %s on a majority of the cluster's nodes, which 'leasemq cluster list' shows. %s", need.What, advice)}
}

// AnyDiskIsShort is like DiskIsShort, but includes the followers, which delete only the segments that the leader deletes.
func (nd *Node) AnyDiskIsShort() bool {
	q := nd.Options.Quorum
	return nd.DiskIsShort() || q != nil && q.Followers().AnyShort
}

// DiskIsShort reports whether sends are refused because the disk lacks some of its reserve. It needs no lock.
func (nd *Node) DiskIsShort() bool { return nd.disk.short.Load() }

// owed estimates the log bytes needed to settle all unsettled messages and to drop all dead letters.
func (nd *Node) owed() int64 {
	perAck := int64(SettleBytes / 2)
	if nd.Options.Quorum != nil {
		perAck += codec.EntryBytes // an ack may be committed alone
	}
	return int64(nd.State.Leases.Unsettled()+nd.State.Leases.Suspended())*perAck + int64(nd.State.Leases.Dead())*codec.HeldMessageBytes
}

// fireBytes is the disk space that a delayed message takes when it becomes due: an entry in a FIRE record and one in
// the queue index.
const fireBytes = codec.FireEntryBytes + consumequeue.EntryBytes

// ReserveNeed returns the free bytes below which grants are refused: enough to settle every message and to copy the
// live messages of one segment. Snapshots are not counted, because refusing grants would only keep the disk full.
func (nd *Node) ReserveNeed() int64 {
	return nd.owed() + nd.Log.Recovery().SegmentBytes/retention.CopyShare
}

// reserveHold returns the bytes that the log should hold so that other programs cannot take them: ReserveNeed, room for
// the snapshots that must precede the deletion of a segment, and a margin for consumers that start on a full disk.
func (nd *Node) reserveHold() int64 {
	segment := nd.Log.Recovery().SegmentBytes
	hold := nd.ReserveNeed() + nd.Tx.SnapshotRoom() + segment/retention.CopyShare + nd.overwriteRoom()
	step := max(segment/(2*retention.CopyShare), 64<<10) // rounding keeps the result from changing with each lease
	return (hold + step - 1) / step * step
}

// overwriteRoom returns the bytes that a copy-on-write file system needs for the part of a segment in which sends are
// refused, and 0 for any other.
func (nd *Node) overwriteRoom() int64 {
	if !nd.Log.Traits().CopiesOnWrite {
		return 0
	}
	return nd.Log.Recovery().SegmentBytes / keptShare[journal.ForMessages]
}

// allocationSlackBytes covers the directory entry and the other metadata of a new segment.
const allocationSlackBytes = 16 << 10

// keepReserve grows the log's reserve if the disk has room, and shrinks it if much less is needed. Writes that run out
// of space draw on it (see mmaplog.Log.Reserve). It takes the lock.
func (nd *Node) keepReserve() {
	free, held := nd.disk.free.Load(), nd.Log.Reserved()
	if !nd.checksDisk() {
		return
	}
	hold, need := func() (int64, int64) {
		nd.Lock()
		defer nd.Unlock()
		return nd.reserveHold(), nd.ReserveNeed() + nd.Tx.SnapshotRoom() + nd.overwriteRoom()
	}()
	// Deleting a segment frees exactly the space of the next one, so any growth of other files would stop all grants for
	// good. The next segment therefore comes before the part of the reserve that grants and snapshots do not need.
	next := nd.Log.Recovery().SegmentBytes + allocationSlackBytes
	if spare := free + held - next; nd.Log.DiskFull() && need <= spare && spare < hold {
		nd.Log.GiveReserve(next - free)
		_ = nd.disk.refresh(nd.Log)
		return
	}
	if held <= 2*hold && (held >= hold || free-(hold-held) < hold/4) { // leave some space to work with
		return
	}
	err := nd.Log.Reserve(hold)
	if failed := err != nil; failed != nd.disk.unheld.Swap(failed) && failed {
		nd.Logger.Warn("cannot reserve enough space for a full disk",
			"held", nd.Log.Reserved(), "wanted", hold, "error", err)
	}
	_ = nd.disk.refresh(nd.Log) // CheckDisk reports errors
}

// reserveLack returns how many bytes of free space a class of writes lacks. Grants and renewals need ReserveNeed. Sends
// need reserveHold, one more segment and room to deliver all delayed messages, and must stay below the watermark.
// Results need the same, but may exceed the watermark.
//
// Producers alone therefore never cause grants to be refused, which would keep a full disk full. They overshoot by at
// most one segment, because the disk is measured whenever a segment is allocated.
func (nd *Node) reserveLack(class journal.DiskClass) int64 { return max(-nd.reserveLeft(class), 0) }

// reserveLeft returns how many more bytes can be used before a class of writes is refused, or 0 if that is unknown.
func (nd *Node) reserveLeft(class journal.DiskClass) int64 {
	free := nd.disk.free.Load()
	if !nd.checksDisk() {
		return 0
	}
	room := free + nd.Log.Reserved()
	if class < journal.ForMessages {
		return room - nd.ReserveNeed()
	}
	left := room - nd.reserveHold() - nd.Log.Recovery().SegmentBytes - int64(nd.State.Delayed.Len())*fireBytes
	if class == journal.ForResults {
		return left
	}
	return min(left, free-nd.freeAtWatermark())
}

// segmentAdvice returns advice for the operator if even an empty disk would be too small for the segment size. The disk
// must hold the current segment, the next one and the reserve. It needs no lock.
func (nd *Node) segmentAdvice() string {
	total, segment := nd.disk.total.Load(), nd.Log.Recovery().SegmentBytes
	if total == 0 || total > 13*segment/4 {
		return ""
	}
	fits := int64(1 << 20)
	for fits <= total/32 {
		fits *= 2
	}
	return fmt.Sprintf("The disk is too small for log files of %d MiB each: it has %d MiB. A new data directory gets smaller ones with the broker's "+
		"--segment-size %dMiB", segment>>20, total>>20, fits>>20)
}

// SendsRefused returns the reason if sends are refused for lack of disk space, or "". It takes the lock.
func (nd *Node) SendsRefused() string {
	nd.Lock()
	defer nd.Unlock()
	if err := nd.Tx.Admit(journal.Need{Bytes: SmallRecordBytes, Disk: journal.ForMessages, What: "messages"}); err != nil {
		if status, why := protocol.Refusal(err); status == protocol.StoreFull {
			return why.Message
		}
	}
	return ""
}

// onAllocate is called by the log, without the lock, after it has allocated a segment and before it uses it. Producers
// can fill several segments between two calls of CheckDisk.
func (nd *Node) onAllocate() {
	_ = nd.disk.refresh(nd.Log) // CheckDisk reports errors
}

// onSegment is called by the log, without the lock, when a new segment is ready or could not be allocated.
func (nd *Node) onSegment() {
	if nd.Log.DiskFull() {
		_ = nd.disk.refresh(nd.Log)
	}
	if q := nd.Options.Quorum; q != nil {
		q.RoomChanged()
	}
	nd.front.RoomFreed()
	nd.leader.Load().DiskChanged() // the state has grown, so the reserve may have to grow
}

// CheckDisk measures the disk and adjusts the reserve. If a shortage has ended, it has waiting requests retried and
// returns true. It takes the lock.
func (nd *Node) CheckDisk() (healed bool) {
	short := nd.disk.short.Load()
	err := nd.disk.refresh(nd.Log)
	if unknown := err != nil; unknown != nd.disk.unknown.Swap(unknown) && unknown {
		nd.Logger.Warn("cannot measure the free disk space: the last value is used", "error", err)
	}
	nd.keepReserve()
	lack := func() int64 {
		nd.Lock()
		defer nd.Unlock()
		nd.disk.foreign.Store(max(nd.disk.total.Load()-nd.disk.free.Load()-nd.storedBytes(), 0))
		return nd.reserveLack(journal.ForMessages)
	}()
	nd.disk.short.Store(lack > 0)
	switch {
	case lack > 0 && !short:
		what := "the disk is nearly full: sends are refused until there is room"
		if advice := nd.segmentAdvice(); advice != "" {
			what = "sends are refused: " + advice
		}
		nd.Logger.Error(what, "free", nd.disk.free.Load(), "more needed", lack, "not available to the broker", nd.disk.foreign.Load())
	case lack == 0 && short:
		nd.Logger.Info("the disk has room again: sends are served", "free", nd.disk.free.Load())
		nd.front.IndexLoaded() // retries all waiting pops
		return true
	}
	return false
}

// SegmentReady reports whether a send of this many bytes can be decided now, after requests that may append othersBytes.
// If the next segment is late, the send waits rather than use the space that acks need should the allocation fail. If
// the allocation has failed, the send does not wait, and checkDiskFor decides. SegmentReady needs no lock.
func (nd *Node) SegmentReady(bytes, othersBytes int64) bool {
	// The log allocates only one segment ahead, so a send that waited for more space than that would wait forever.
	segment := int64(nd.Journal.SegmentBytes())
	keep := max(min(segment/keptShare[journal.ForMessages], segment-SmallRecordBytes-bytes), 0)
	free, full := nd.Journal.DiskRoom()
	return full || free > othersBytes+bytes+keep
}

// CopyRoom returns how many bytes retention may use for copies of old messages without taking the space that acks and
// snapshots need. It takes the lock.
func (nd *Node) CopyRoom() int64 {
	nd.Lock()
	defer nd.Unlock()
	if q := nd.Options.Quorum; q != nil && q.MajorityRefusesResults() {
		return 0
	}
	if nd.disk.total.Load() == 0 {
		return math.MaxInt64 / 2 // not known
	}
	return max(nd.disk.free.Load()+nd.Log.Reserved()-nd.ReserveNeed()-nd.Tx.SnapshotRoom(), 0)
}
