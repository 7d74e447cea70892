package budget

import (
	"time"

	"github.com/leasemq/leasemq/internal/storage/journal"
)

// This file decides when finished messages have to make room for sends. Deleting a segment takes time, and may need
// two snapshots first, so it begins while sends still have some space, which is called the headroom.

const (
	// The headroom is 1/headroomShare of the space that the log can have, within these numbers of segments.
	headroomShare         = 8
	leastHeadroomSegments = 3
	mostHeadroomSegments  = 32
)

// Headroom tells whether the disks keep their headroom. The zero value is ready for use.
type Headroom struct {
	// capacity is the space that the log could have before the latest deletions. It applies until the file system has
	// surely reported their space, so that a late report does not cause more deletions.
	capacity int64
	until    time.Duration
}

// Lack reports whether a node is short of its headroom at a monotonic time. peers has the results of Disk.Spare for the
// sends of the other nodes. bytes is the least that must be freed for one such node to accept sends, or 0 if it still
// accepts them.
func (h *Headroom) Lack(d *Disk, peers []int64, now time.Duration) (bytes int64, short bool) {
	logBytes, spare := d.LogUsed+d.OwnLeft, d.Spare(journal.ForMessages)
	if d.Full { // a quota can refuse a segment although the file system reports free space
		spare = min(spare, 0)
	}
	if now < h.until {
		spare = max(spare, h.capacity-logBytes)
	} else if d.lacksHeadroom(spare) {
		h.capacity, h.until = logBytes+spare, now+freeingTime
	}
	bytes = Unlimited
	for _, spare := range append([]int64{spare}, peers...) {
		if d.lacksHeadroom(spare) {
			bytes, short = min(bytes, max(-spare, 0)), true
		}
	}
	if !short {
		return 0, false
	}
	return bytes, true
}

// lacksHeadroom reports whether a node with this log and so much spare space is short of its headroom. On a very small
// disk, the headroom is half of the log's space, but at least a segment.
func (d *Disk) lacksHeadroom(spare int64) bool {
	capacity := d.LogUsed + d.OwnLeft + min(spare, Unlimited)
	headroom := min(max(capacity/headroomShare, leastHeadroomSegments*d.Segment), mostHeadroomSegments*d.Segment)
	return spare < max(min(headroom, capacity/2), d.Segment)
}
