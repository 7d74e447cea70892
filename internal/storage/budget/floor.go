package budget

import "time"

// This file decides how much room retention keeps, and how much it may copy to free a full disk.

// Keeper connects retention with the broker's budget.
type Keeper interface {
	// Disk describes the disk. It must be called under the journal lock.
	Disk() Disk
	// PeersSpare returns the result of Disk.Spare for sends on each other node of a cluster, once that node has stored
	// and deleted the same segments as this one. It needs no lock.
	PeersSpare() []int64
	// KeepFloor sets Disk.Floor. It needs no lock.
	KeepFloor(bytes int64)
}

// CopyStateBytes is the space that the copy of a message takes besides its record: a row in each of three snapshots.
const CopyStateBytes = 140

// Log is what retention knows at the start of a pass, which is one attempt to delete the oldest segment.
type Log struct {
	First     uint64 // the position of the oldest segment
	VacatedAt uint64 // the end of the log at the last purge, deletion or trim of a topic
	Short     bool   // the disk of some node refuses sends
	NeedsRoom bool   // some node is short of its headroom, and finished messages may be deleted early
	Written   uint64 // the end of the log, less what retention itself has appended
	// Uncopied is the number of messages without a copy, and MaxCopies is how many copies the memory allows.
	Uncopied, MaxCopies int64
	// OldestBytes estimates the space for copies of the oldest segment's unfinished data, and HistoryBytes that for the
	// histories of all unfinished jobs. Both read the disk, so they are called only if the result matters.
	OldestBytes, HistoryBytes func() int64
}

// Terms are the budget's decisions for one pass.
type Terms struct {
	// Floor is the room that clients must leave, in bytes. It is a whole segment until consumers have finished most of the
	// oldest one, so the estimate of the copies can be rough.
	Floor int64
	// Pays says that the oldest segment is worth copying, however much of the remaining log is needed.
	Pays bool
	// MaxNeeded is how many bytes of the log may be needed for a round of copying through all of it to pay, or 0.
	MaxNeeded int64
	// AtFloor says that consumers have used up nearly all of their room.
	AtFloor bool

	lost     bool // the room is already too small for the copies
	lendable bool // consumers have no other room
}

// FloorAfter returns the floor after a pass whose segment stays. declined says that retention wants to delete the segment,
// but finds too much of it needed. Only consumers can free such a segment, so they get the floor.
func (t *Terms) FloorAfter(declined bool) int64 {
	if t.lost || t.lendable && declined {
		return 0
	}
	return t.Floor
}

// HasLostFloor reports whether the room is clearly too small for copies of that size. Refusing consumers would then gain
// nothing.
func (d *Disk) HasLostFloor(copyBytes int64) bool { return d.Room() < min(copyBytes, d.Segment)/8*7 }

// freeingTime is how long a file system may take to report the space of a deleted segment.
const freeingTime = 3 * time.Second

// Passes is what the budget remembers of earlier passes. The zero value is ready for use.
type Passes struct {
	first   uint64        // Log.First of the last pass
	freedAt time.Duration // when the space of the last deleted segment is surely visible
	round   round
}

// round is one way of retention through the whole log. Sizes are estimates, so a log may seem to have garbage that copying
// cannot free. Another round therefore follows only if this one has freed something, or the conditions have changed.
type round struct {
	end, vacatedAt, written uint64
	logUsed                 int64
	atFloor                 bool
}

// freedBytes returns how much the round has freed. Clients may have filled that room again.
func (r *round) freedBytes(d *Disk, log *Log) int64 {
	return r.logUsed - d.LogUsed + int64(log.Written-r.written)
}

// Begin returns the terms of a pass that begins at a monotonic time.
func (p *Passes) Begin(d Disk, log Log, now time.Duration) Terms {
	if p.first != 0 && p.first != log.First {
		p.freedAt = now + freeingTime
	}
	p.first = log.First
	t, atFloor := Terms{Floor: d.Segment}, false
	if !log.Short && !log.NeedsRoom || !d.Measured {
		if now >= p.freedAt { // the round may only have paused
			p.round = round{}
		}
		return t
	}
	if log.Short && d.workRoom(t.Floor) < d.Segment {
		copies := log.OldestBytes()
		t.Floor = min(4*copies, d.Segment)
		atFloor = d.workRoom(t.Floor) < d.Segment/8
		t.AtFloor = atFloor
		// Above the floor, it is cheaper to let consumers finish the segment.
		t.Pays = atFloor && copies <= min(d.Segment/2, d.Room()-d.Acks)
		if now >= p.freedAt {
			t.lost, t.lendable = d.HasLostFloor(copies), atFloor
		}
	}
	if r := &p.round; r.end == 0 || r.freedBytes(&d, &log) >= d.Segment/2 || atFloor != r.atFloor || log.VacatedAt != r.vacatedAt {
		*r = round{
			end: log.First + uint64(d.LogUsed), vacatedAt: log.VacatedAt, written: log.Written, logUsed: d.LogUsed, atFloor: atFloor,
		}
	}
	if log.First < p.round.end {
		t.MaxNeeded = d.maxNeeded(&log, atFloor)
	}
	return t
}

// maxNeeded returns Terms.MaxNeeded. A round must free a quarter of the log, or a sixteenth if consumers are refused too.
// The memory and the snapshots must be able to hold all of its copies.
func (d *Disk) maxNeeded(log *Log, atFloor bool) int64 {
	state := log.Uncopied * CopyStateBytes
	if log.Uncopied > log.MaxCopies || state > d.Free+d.Reserved-d.files()-min(d.Growth(), d.Segment) {
		return 0
	}
	gain := max(d.LogUsed/4, d.Segment)
	if atFloor {
		gain = max(d.LogUsed/16, d.Segment/2)
	}
	return max(d.LogUsed-gain-state-log.HistoryBytes(), 0)
}
