package budget

import "github.com/leasemq/leasemq/internal/storage/journal"

// The reserve is space that the broker holds in files, so that other programs cannot take it (docs/decisions/010). It
// consists of a base, for snapshots and other files, and a spare segment. When the log cannot allocate a segment, it gets
// the spare one. Consumers therefore have a segment above the floor, even if another program has filled the disk.

// allocationSlackBytes covers the directory entry and the other metadata of a new segment.
const allocationSlackBytes = 16 << 10

// files returns the space without which no segment can be deleted.
func (d *Disk) files() int64 {
	if d.CopiesOnWrite {
		return d.Snapshots + KeptFromSends(d.Segment)
	}
	return d.Snapshots
}

// leastReserve returns the part of the reserve that new segments leave. It allows for some growth of the state.
func (d *Disk) leastReserve() int64 { return d.files() + d.kept(journal.ForState) }

// baseReserve returns the size of the reserve without the spare segment.
func (d *Disk) baseReserve() int64 {
	step := max(d.Segment/16, 64<<10) // rounding keeps the result from changing with each lease
	return (d.leastReserve() + d.Segment/8 + step - 1) / step * step
}

// spareSegment returns how much of the spare segment the reserve holds.
func (d *Disk) spareSegment() int64 { return min(max(d.Reserved-d.baseReserve(), 0), d.Segment) }

// Release returns how much of the reserve to free after this node has failed to allocate a segment. ok is false if the
// segment must wait for more space.
func (d *Disk) Release() (bytes int64, ok bool) {
	// This is less than Growth assumes, so that a segment on which the floor relies survives some growth of the state.
	next, keep := d.Segment+allocationSlackBytes, d.files()+d.Segment/16
	switch {
	case d.CopiesOnWrite:
		keep = d.leastReserve()
	case d.OwnLeft < d.kept(journal.ForMessages): // grants are about to stop for good
		keep = d.files()
	}
	if !d.Measured || d.Free+d.Reserved-next < keep {
		return 0, false
	}
	return max(next-d.Free, 0), true
}

// Reserve returns the size that the reserve should have, which is Reserved if it should stay as it is.
func (d *Disk) Reserve() int64 {
	base, space := d.baseReserve(), d.Free+d.Reserved
	whole := base + d.Segment
	switch {
	case !d.Measured:
	case d.Reserved > whole+base:
		return whole
	case d.Reserved < whole && space >= whole+d.Segment+allocationSlackBytes: // the log's next segment comes first
		return whole
	case d.Reserved < base && space >= base+base/4: // other files need some space too
		return base
	}
	return d.Reserved
}
