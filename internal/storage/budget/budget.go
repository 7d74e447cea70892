// Package budget divides the space of a nearly full disk. It only calculates, and needs no disk, lock or clock.
//
// Delivering a job writes to the log, and so does deleting a segment, whose needed records are copied first. The rule is
// that clients cannot use the space that the deletion of the oldest segment needs, which is called the floor. The space
// above the floor goes first to work that frees space. As the disk fills up, writes stop in this order:
//
//  1. Messages stop at the watermark, and results soon after. Both leave the log at least two segments.
//  2. Groups whose attempts keep failing get only a trickle of jobs ([Waste]), and new jobs with steps wait.
//  3. Children that outweigh their parents stop shortly before the floor. Grants, renewals, checkpoints, steps and
//     sessions stop at the floor.
//  4. The results that parents wait for stop when the log is nearly used up, and then drops do.
//
// Acks, releases and ends of sessions are never refused, and every other write leaves room for them.
//
// The log grows only by whole segments, so the budget distinguishes space, which is on the disk, from room, which is in
// the log. The scenarios in testdata show each rule.
package budget

import (
	"math"

	"github.com/leasemq/leasemq/internal/storage/journal"
)

// Unlimited is more bytes than any disk has.
const Unlimited = math.MaxInt64 / 4

// IndexEntryBytes is the space that a message takes in the queue index, with its checksum.
const IndexEntryBytes = 36

// Disk is the input of every decision. All sizes are in bytes.
type Disk struct {
	Segment int64 // the size of a segment
	// Measured says that Free is known and the watermark is on. Otherwise only a failed allocation limits writes.
	Measured      bool
	CopiesOnWrite bool  // the file system needs free space even to write to an allocated segment
	Free          int64 // on the file system
	Reserved      int64 // held in the log's reserve, where other programs cannot take it
	Margin        int64 // the free space at the watermark

	LogUsed int64 // from the start of the oldest segment to the end of the log
	OwnLeft int64 // unused in this node's allocated segments
	// Left and Full are the results of journal.Journal.DiskRoom, which cover a majority of a cluster.
	Left int64
	Full bool
	// FollowersRoom is the Room of enough followers for a majority, or Unlimited.
	FollowersRoom int64

	Acks      int64 // the records that would settle all unfinished jobs
	Drops     int64 // the records that would drop all dead letters
	Snapshots int64 // the two snapshots that must precede a deletion, and the index files that they flush
	Delayed   int64 // what the delayed messages will write, beyond their part of Snapshots
	Index     int64 // the index entries of blocks that Free does not take into account yet
	Floor     int64 // see Terms
}

// keptShare gives the fraction 1/n of a segment that each class of writes must leave to later classes.
var keptShare = [...]int64{
	journal.ForMessages: 4, journal.ForResults: 4, journal.ForChildren: 6, journal.ForState: 8,
	journal.ForAwaitedResults: 16, journal.ForDrops: 64,
}

// kept returns the room that a class of writes must leave, apart from the floor.
func (d *Disk) kept(class journal.DiskClass) int64 {
	if class == journal.ForDrops {
		return d.Segment/keptShare[class] + d.Acks
	}
	return d.Segment/keptShare[class] + d.Acks + d.Drops
}

// KeptFromSends returns the room that sends leave in the last allocated segment.
func KeptFromSends(segmentBytes int64) int64 { return segmentBytes / keptShare[journal.ForMessages] }

// Limit names what refuses a write.
type Limit uint8

// The values of Limit.
const (
	None      Limit = iota
	Watermark       // the disk's usage is above the watermark
	Space           // the remaining space is kept for later classes
	Floor           // the remaining room is kept for retention
	LogEnd          // the next segment cannot be allocated, and the rest of the log is kept for later classes
)

// Lack returns how many bytes are missing for a write, and which limit refuses it. It returns 0 and None if the write is
// allowed.
func (d *Disk) Lack(class journal.DiskClass, bytes int64) (int64, Limit) {
	if class == journal.ForSettling {
		return 0, None
	}
	if left, limit := d.spare(class, bytes); left < 0 {
		return -left, limit
	}
	if d.Full && d.Left <= d.kept(class)+bytes {
		return d.kept(class) + bytes + 1 - d.Left, LogEnd
	}
	return 0, None
}

// Spare returns how many more bytes can be used before a class of writes is refused, provided that no allocation fails.
// It is negative if that much is missing.
func (d *Disk) Spare(class journal.DiskClass) int64 {
	left, _ := d.spare(class, 0)
	return left
}

func (d *Disk) spare(class journal.DiskClass, bytes int64) (int64, Limit) {
	switch {
	case !d.Measured || class <= journal.ForDrops:
		return Unlimited, None
	case class == journal.ForMessages:
		// The spare segment counts as free, so that holding it does not lower the disk's capacity.
		if left := d.Free - d.Index + d.spareSegment() - d.Margin; left <= d.spaceFor(class) {
			return left, Watermark
		}
		return d.spaceFor(class), Space
	case class == journal.ForResults:
		return d.spaceFor(class), Space
	}
	// Without space, work goes on in the allocated segments, if they need none and an older one can be deleted.
	space := d.spaceFor(class)
	if space < 0 && (d.CopiesOnWrite || d.LogUsed <= d.Segment) {
		return space, Space
	}
	// bytes is an upper bound, which can exceed a small segment.
	room := d.Room() - d.kept(class) - min(bytes, d.Segment/16)
	if class == journal.ForChildren { // even if retention needs no room, the deliveries of the children do
		return room - max(d.Floor, d.Segment/2), Floor
	}
	if d.Floor > 0 && class != journal.ForAwaitedResults {
		return room - d.Floor, Floor
	}
	return max(room, space), Space
}

// minFreeBytes is the free space below which a disk counts as completely full.
const minFreeBytes = 32 << 10

// spaceFor returns how much space a class of writes may still use. Writes that store data leave space for a segment. The
// disk is measured after each allocation, so the log has nearly two empty segments when they are first refused.
func (d *Disk) spaceFor(class journal.DiskClass) int64 {
	if class == journal.ForState {
		return d.Free + d.Reserved - d.kept(class)
	}
	space := d.Free + d.Reserved - d.baseReserve() - d.Segment - d.Delayed - d.Index
	if d.Full || d.Free < minFreeBytes { // the log is about to take the spare segment, or consumers will need it
		space -= d.Segment
	}
	return space
}

// Room returns how many bytes a majority can still append, including the segments that it has yet to allocate.
func (d *Disk) Room() int64 { return min(d.OwnLeft+d.Growth(), d.FollowersRoom) }

// Growth returns the total size of the segments that this node can still allocate.
func (d *Disk) Growth() int64 {
	if !d.Measured {
		return Unlimited
	}
	return max(max(d.SpaceForLog(), d.Free)-allocationSlackBytes, 0) / d.Segment * d.Segment
}

// SpaceForLog returns the space that new segments can take.
func (d *Disk) SpaceForLog() int64 { return max(d.Free+d.Reserved-d.leastReserve(), 0) }

// workRoom returns the room that grants have above a floor.
func (d *Disk) workRoom(floor int64) int64 { return d.Room() - d.kept(journal.ForState) - floor }
