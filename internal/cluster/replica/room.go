package replica

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/mmaplog"
)

// A record that no majority can store blocks all later commits, including those that would free space. Each node therefore
// reports how full its disk is and where its allocated segments end, and the leader's engine treats the disks of a
// majority as a single broker treats its own.
//
// A minority may still run out of space. Such a follower cannot store the records that would let it delete segments, so it
// replaces its log by a copy as soon as the leader's log fits.

// noLimit is quorum.FollowerDisks.End if the followers have not said where their segments end.
const noLimit = math.MaxInt64

// diskLevel says what a node's disk has no room for. Each level includes the lower ones.
type diskLevel int

const (
	roomForAll diskLevel = iota
	noSends
	noResults
)

func (r *report) diskLevel() diskLevel {
	switch {
	case !r.DiskIsShort:
		return roomForAll
	case r.RoomForResults:
		return noSends
	}
	return noResults
}

func (n *instance) diskLevel() diskLevel {
	short := n.store.DiskIsShort()
	return (&report{DiskIsShort: short, RoomForResults: short && n.store.HasRoomForResults()}).diskLevel()
}

// logFiles describes the segment files of a node. It is zero while the node's engine is closed.
type logFiles struct {
	First  uint64 `json:"first"`          // position of the oldest file
	End    uint64 `json:"end"`            // position at which the allocated files end
	Full   bool   `json:"full,omitempty"` // the next file cannot be allocated
	Stable uint64 `json:"stable"`
	// Reach is the position up to which the disk has space for files. It is reported only while the disk is short.
	Reach uint64 `json:"reach,omitempty"`
}

func (n *instance) logFiles() logFiles {
	log := n.entries.log
	return logFiles{Full: log.DiskFull(), First: log.First() - mmaplog.FirstPosition, End: log.AllocatedEnd(), Stable: n.Stable()}
}

// isStuckBelow reports whether the node has no room for the records below a position.
func (f *logFiles) isStuckBelow(position uint64) bool { return f.Full && f.End < position }

// reachFrom returns Reach after the node has deleted its files below a position, or noLimit.
func (f *logFiles) reachFrom(first uint64) uint64 {
	if f.Reach == 0 {
		return noLimit
	}
	return f.Reach + first - min(f.First, first)
}

// RoomChanged implements quorum.Quorum.
func (n *instance) RoomChanged() { n.r.reportSoon() }

// reportFullDisk has a report sent at once if the disk has just reached a higher level.
func (n *instance) reportFullDisk() {
	before := n.storedAtLevel
	if n.storedAtLevel = n.diskLevel(); n.storedAtLevel > before {
		n.r.reportSoon()
	}
}

// roomBelow reports whether a reachable majority has disks below a level, and whether writes of that level must be
// refused. Neither holds in a partition, which is not a lack of space.
func (n *instance) roomBelow(level, own diskLevel) (hasRoom, refuse bool) {
	// Followers exchange only reports, so a new leader may not have had an answer from a running node yet.
	isNew := time.Since(n.lead.since) < electionTicks*tickEvery
	counts := func(p *peerState) bool { return p.reachable() || isNew && p.reportsNow() }
	voters, withRoom := n.countVoters(func(_ uint64, p *peerState) bool {
		return p == nil && own < level || p != nil && counts(p) && p.report.diskLevel() < level
	})
	_, reachable := n.countVoters(func(_ uint64, p *peerState) bool { return p == nil || counts(p) })
	return withRoom > voters/2, withRoom <= voters/2 && reachable > withRoom
}

// watchFollowerDisks tells the leader's engine how far its followers can store the log. While too few of them can take
// part in a commit, the previous limit stays.
func (n *instance) watchFollowerDisks() {
	own, before := n.logFiles(), *n.Followers()
	disks := quorum.FollowerDisks{End: before.End, Full: before.Full, Reach: before.Reach}
	var usable []logFiles
	voters := 0
	for _, x := range n.members.Nodes {
		if !x.Learner {
			voters++
		}
		p := n.peers[x.ID]
		if p == nil {
			continue
		}
		files := logFiles{End: noLimit}
		if got := p.lastReport.Load(); got != nil && got.Log != nil {
			files = *got.Log
		}
		if p.reportsNow() {
			disks.AnyShort = disks.AnyShort || p.report.DiskIsShort
			disks.AnyDeleting = disks.AnyDeleting || files.Full && files.First < own.First
		}
		if !x.Learner && p.reachable() && !files.isStuckBelow(own.Stable) {
			usable = append(usable, files)
		}
	}
	if needed := voters / 2; needed == 0 {
		disks.End, disks.Full, disks.Reach = noLimit, false, 0
	} else if len(usable) >= needed {
		slices.SortFunc(usable, func(a, b logFiles) int { return cmp.Compare(b.reachFrom(own.First), a.reachFrom(own.First)) })
		if disks.Reach = usable[needed-1].reachFrom(own.First); disks.Reach == noLimit {
			disks.Reach = 0
		}
		slices.SortFunc(usable, func(a, b logFiles) int { return cmp.Compare(b.End, a.End) })
		disks.End = usable[needed-1].End
		// End stays where it is if too few followers are beyond it, or may still get there.
		hopeful := slices.DeleteFunc(usable, func(f logFiles) bool { return f.End < disks.End || f.End == disks.End && f.Full })
		disks.Full = len(hopeful) < needed
	}
	if disks != before {
		n.followers.Store(new(disks))
		n.store.FollowersChanged()
	}
}

// leaderSavesRoom reports whether a full disk explains why this follower, which has all committed records, gets no entries.
func (n *instance) leaderSavesRoom() bool {
	own, p := n.logFiles(), n.peers[n.following.leader]
	return p != nil && p.reportsNow() && p.report.Log != nil && (own.Full || p.report.Log.Full) && own.Stable >= p.report.Log.Stable
}

// copyIfStuck returns a behindError if this follower has no room for records that the others have committed, and the
// leader's log would fit in the place of its own.
func (n *instance) copyIfStuck() error {
	p := n.peers[n.following.leader]
	if p == nil || !p.reportsNow() || p.report.Log == nil {
		return nil
	}
	if own, leader := n.logFiles(), p.report.Log; !own.isStuckBelow(leader.Stable) || leader.End-leader.First > own.End-own.First {
		return nil
	}
	return behindError{why: "its disk is full, and the leader's log fits in the place of its own", floor: n.entries.last.Index}
}
