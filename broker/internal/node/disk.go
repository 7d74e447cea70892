package node

import (
	"cmp"
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/storage/budget"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// This file measures the disk, and carries out the decisions of package budget. The disk is measured every second and for
// each new segment. In a cluster, a write needs room on the leader and on enough followers for a majority.

// diskSpace is the latest measurement of the file system that holds the data directory.
type diskSpace struct {
	free, total atomic.Int64                // in bytes; total is 0 if unknown
	foreign     atomic.Int64                // the bytes that are neither free nor the broker's, at the last CheckDisk
	looking     sync.Mutex                  // keeps an older measurement from overwriting a newer one
	releasing   sync.Mutex                  // keeps two goroutines from freeing space for the same segment
	short       atomic.Bool                 // the disk lacks some of its reserve
	unknown     atomic.Bool                 // the free space could not be read
	unheld      atomic.Bool                 // the log could not hold what keepReserve asked for
	floor       atomic.Int64                // see KeepFloor
	checked     atomic.Pointer[budget.Disk] // at the last CheckDisk, for callers that cannot take the lock
	backlog     backlogCount
	// measuredMembers is the part of Node.members whose index entries free takes into account.
	measuredMembers atomic.Int64
}

// measureDisk updates the free and the total space. It needs no lock.
func (nd *Node) measureDisk() error {
	d := &nd.disk
	d.looking.Lock()
	defer d.looking.Unlock()
	members := nd.members.Load()
	if members > 0 { // otherwise the index may not be open yet
		members -= int64(nd.Index.Stats().DirtyBytes / consumequeue.EntryBytes)
	}
	free, total, err := nd.Log.Space()
	if err != nil {
		return err
	}
	d.free.Store(free)
	d.measuredMembers.Store(max(members, d.measuredMembers.Load()))
	d.total.Store(total)
	return nil
}

const (
	// fireBytes is the disk space that a delayed message takes when it becomes due: an entry in a FIRE record and one in
	// the queue index.
	fireBytes = codec.FireEntryBytes + consumequeue.EntryBytes
	// delayEntryBytes is the size of an entry in the index of delayed messages.
	delayEntryBytes = 56
)

// Disk returns the input of the budget. It needs the lock.
func (nd *Node) Disk() (d budget.Disk) {
	nd.describeDisk(&d)
	// The index also holds the entries of fired messages, but only until their FIRE record is durable.
	index := min(int64(nd.Delays.Index.Glance().Memory), int64(nd.State.Delayed.Len())) * delayEntryBytes
	d.Snapshots, d.Delayed = nd.Tx.SnapshotRoom()+index, max(int64(nd.State.Delayed.Len())*fireBytes-index, 0)
	return d
}

// describeDisk sets all fields of d except those that take long to compute, which are Snapshots and Delayed.
func (nd *Node) describeDisk(d *budget.Disk) {
	end, leases, perAck := nd.Log.Appended(), nd.State.Leases, int64(SettleBytes/2)
	d.Segment, d.Measured, d.CopiesOnWrite = int64(nd.Journal.SegmentBytes()), nd.checksDisk(), nd.Log.Traits().CopiesOnWrite
	d.Free, d.Reserved, d.Margin = nd.disk.free.Load(), nd.Log.Reserved(), nd.freeAtWatermark()
	d.Index = (nd.members.Load() - nd.disk.measuredMembers.Load()) * budget.IndexEntryBytes
	d.LogUsed, d.Floor, d.FollowersRoom = int64(end-nd.Log.First()), nd.disk.floor.Load(), budget.Unlimited
	d.Left, d.Full = nd.Journal.DiskRoom()
	d.OwnLeft = d.Left
	if q := nd.Options.Quorum; q != nil {
		d.OwnLeft = nd.Log.DiskFree()
		perAck += codec.EntryBytes // an ack may be committed alone
		if reach := q.Followers().Reach; reach != 0 {
			d.FollowersRoom = int64(reach - min(end, reach))
		}
	}
	d.Acks, d.Drops = int64(leases.Unsettled()+leases.Suspended())*perAck, int64(leases.Dead())*codec.HeldMessageBytes
}

// lockedDisk is Disk for a caller without the lock.
func (nd *Node) lockedDisk() *budget.Disk {
	nd.Lock()
	defer nd.Unlock()
	return new(nd.Disk())
}

// KeepFloor sets the room that clients must leave to retention. It needs no lock.
func (nd *Node) KeepFloor(bytes int64) { nd.disk.floor.Store(bytes) }

// PeersSpare implements budget.Keeper.
func (nd *Node) PeersSpare() (spare []int64) {
	if q := nd.Options.Quorum; q != nil {
		first, end := nd.Log.First()-mmaplog.FirstPosition, nd.Log.AllocatedEnd()
		for _, d := range q.Peers().Disks {
			toDelete, toStore := first-min(d.First, first), end-min(d.End, end)
			spare = append(spare, min(d.SpareBytes, budget.Unlimited)+int64(toDelete)-int64(toStore))
		}
	}
	return spare
}

// keepWholeFloor protects the floor until retention has examined the oldest segment. It takes the lock.
func (nd *Node) keepWholeFloor() {
	if d := nd.lockedDisk(); !d.HasLostFloor(d.Segment) {
		nd.KeepFloor(d.Segment)
	} else {
		nd.Logger.Warn("the disk is too full to keep room for deleting old segments: free some space if pops are refused",
			"free", d.Free, "segment", d.Segment)
	}
}

// checkDiskFor returns the refusal of a write for which the disk has no room, or nil. Only the journal calls it.
func (nd *Node) checkDiskFor(need journal.Need) error {
	if q := nd.Options.Quorum; q != nil &&
		(need.Disk == journal.ForMessages && q.MajorityIsFull() || need.Disk == journal.ForResults && q.MajorityRefusesResults()) {
		return nd.majorityLacksSpace(need, 0)
	}
	var d budget.Disk
	if last := nd.disk.checked.Load(); last != nil && need.Disk < journal.ForMessages { // keeps small pops fast
		nd.describeDisk(&d)
		d.Snapshots = last.Snapshots
	} else {
		d = nd.Disk()
	}
	lack, limit := d.Lack(need.Disk, int64(need.Bytes))
	if limit == budget.None {
		return nil
	}
	if limit == budget.LogEnd && !nd.Log.DiskFull() || limit == budget.Floor && d.FollowersRoom < d.OwnLeft+d.Growth() {
		return nd.majorityLacksSpace(need, lack)
	}
	if limit != budget.LogEnd && !nd.disk.short.Load() {
		nd.Later(nd.leader.Load().DiskChanged) // take the reserve before other programs use the space
	}
	free, purpose := d.Free, ""
	switch limit {
	case budget.Watermark:
		purpose = nd.watermarkPurpose()
	case budget.Floor:
		purpose = " to keep room for deleting old segments"
	case budget.LogEnd:
		free = d.Left
	}
	onlyWatermark := limit == budget.Watermark && d.Spare(journal.ForResults) >= 0
	advice := cmp.Or(nd.segmentAdvice(), nd.localSpaceAdvice(lack, onlyWatermark))
	return &protocol.RequestError{Status: protocol.StoreFull, Detail: uint64(lack), Message: fmt.Sprintf(
		"no disk space for %s: the broker's disk has %d MiB free and needs %d MiB more%s. %s",
		need.What, free>>20, (lack+1<<20-1)>>20, purpose, advice)}
}

func (nd *Node) freeSpaceAdvice() string {
	if nd.Policy.Load().DeletesEarly() {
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

// keepReserve gives the log's reserve the size that the budget asks for. Writes that run out of space draw on it (see
// mmaplog.Log.Reserve). It takes the lock.
func (nd *Node) keepReserve() {
	d := nd.lockedDisk()
	nd.disk.checked.Store(d)
	want := d.Reserve()
	if nd.releaseForSegment() || want == d.Reserved {
		return
	}
	err := nd.Log.Reserve(want)
	if failed := err != nil; failed != nd.disk.unheld.Swap(failed) && failed {
		nd.Logger.Warn("cannot reserve enough space for a full disk",
			"held", nd.Log.Reserved(), "wanted", want, "error", err)
	}
	_ = nd.measureDisk() // CheckDisk reports errors
}

// releaseForSegment frees a part of the reserve if the log needs it for its next segment. It reports whether the log is
// now about to take that space. It needs no lock.
func (nd *Node) releaseForSegment() bool {
	last := nd.disk.checked.Load()
	if last == nil || !nd.Log.DiskFull() {
		return false
	}
	nd.disk.releasing.Lock()
	defer nd.disk.releasing.Unlock()
	d := *last
	d.Free, d.Reserved, d.OwnLeft = nd.disk.free.Load(), nd.Log.Reserved(), nd.Log.DiskFree()
	bytes, ok := d.Release()
	if nd.Log.GiveReserve(bytes) > 0 {
		_ = nd.measureDisk()
		nd.Log.RetryAllocation() // before another program takes the space
	}
	return ok
}

// SpareBytes returns how much more of the disk can be used before sends are refused. It is negative if that much is
// missing. It takes the lock.
func (nd *Node) SpareBytes() int64 {
	if !nd.checksDisk() {
		return math.MaxInt64
	}
	return nd.lockedDisk().Spare(journal.ForMessages)
}

// spareFor is budget.Disk.Spare, but returns 0 instead of a negative or unknown result. It needs the lock.
func (nd *Node) spareFor(class journal.DiskClass) int64 {
	if d := nd.Disk(); d.Measured {
		return max(d.Spare(class), 0)
	}
	return 0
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
	_ = nd.measureDisk() // CheckDisk reports errors
}

// onSegment is called by the log, without the lock, when a new segment is ready or could not be allocated.
func (nd *Node) onSegment() {
	allocating := false
	if nd.Log.DiskFull() {
		_ = nd.measureDisk()
		allocating = nd.releaseForSegment()
	}
	if q := nd.Options.Quorum; q != nil {
		q.RoomChanged()
	}
	nd.front.RoomFreed()
	// The state has grown, so the reserve may have to grow. A measurement during an allocation would count the new segment
	// neither as free space nor as room.
	if !allocating {
		nd.leader.Load().DiskChanged()
	}
}

// CheckDisk measures the disk and adjusts the reserve. If a shortage has ended, it has waiting requests retried and
// returns true. It takes the lock.
func (nd *Node) CheckDisk() (healed bool) {
	short := nd.disk.short.Load()
	err := nd.measureDisk()
	if unknown := err != nil; unknown != nd.disk.unknown.Swap(unknown) && unknown {
		nd.Logger.Warn("cannot measure the free disk space: the last value is used", "error", err)
	}
	nd.keepReserve()
	lack := func() int64 {
		nd.Lock()
		defer nd.Unlock()
		nd.noteForeignBytes()
		d := nd.Disk()
		if short && d.OwnLeft < d.Segment-SmallRecordBytes { // the next segment is about to take the space of a deleted one
			d.Free -= d.Segment
		}
		return max(-d.Spare(journal.ForMessages), 0)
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

// noteForeignBytes updates the space that other programs use, on which the automatic watermark depends. It needs the lock.
func (nd *Node) noteForeignBytes() {
	nd.disk.foreign.Store(max(nd.disk.total.Load()-nd.disk.free.Load()-nd.storedBytes(), 0))
}

// SegmentReady reports whether a send of this many bytes can be decided now, after requests that may append othersBytes.
// If the next segment is late, the send waits rather than use the space that acks need should the allocation fail. If
// the allocation has failed, the send does not wait, and checkDiskFor decides. SegmentReady needs no lock.
func (nd *Node) SegmentReady(bytes, othersBytes int64) bool {
	// The log allocates only one segment ahead, so a send that waited for more space than that would wait forever.
	segment := int64(nd.Journal.SegmentBytes())
	keep := max(min(budget.KeptFromSends(segment), segment-SmallRecordBytes-bytes), 0)
	free, full := nd.Journal.DiskRoom()
	return full || free > othersBytes+bytes+keep
}

// CopyRoom returns how many bytes retention may use for copies of old messages without taking the space that acks and
// snapshots need. It takes the lock.
func (nd *Node) CopyRoom() int64 {
	if q := nd.Options.Quorum; q != nil && q.MajorityRefusesResults() {
		return 0
	}
	if nd.disk.total.Load() == 0 {
		return budget.Unlimited
	}
	return nd.lockedDisk().SpaceForLog()
}
