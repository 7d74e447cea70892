// Package plan decides whether the oldest segment of the log is deleted, and what is copied out of it first. It only
// calculates, and needs no disk, lock or clock. Package retention surveys the log, and carries the plan out.
//
// A segment goes in one of two ways:
//
//   - A deletion removes its finished messages, and copies the rest. It needs a reason: the segment has expired, or a
//     disk needs room.
//   - A compaction copies all of its messages. It frees what purges, deletions and limits of topics have removed.
//
// Copying has to pay. It does if it takes at most half of the segment. It also does if at most half of the whole log is
// needed, because one round through the log then copies no more than it frees. On a nearly full disk, the budget allows
// more (budget.Terms.MaxNeeded).
//
// The scenarios in testdata show each rule.
package plan

// Reason is why a segment is to be deleted.
type Reason uint8

// The values of Reason.
const (
	None       Reason = iota
	HardLimit         // the log exceeds the limit above which even unfinished jobs are deleted
	SizeLimit         // the log exceeds its size limit
	StatedAge         // the segment is older than the age that the operator has set
	DefaultAge        // the operator has set no age, and the segment is older than the default
	Room              // a disk needs room
	Sparse            // little of the segment is left
)

func (r Reason) String() string {
	return [...]string{
		None: "none", HardLimit: "the log is over its hard limit", SizeLimit: "the log is over its size limit",
		StatedAge: "age", DefaultAge: "age", Room: "the disk is nearly full",
		Sparse: "limits, purges or deletions of topics have left little of it",
	}[r]
}

// Obstacle is why a segment stays.
type Obstacle uint8

// The values of Obstacle.
const (
	NoObstacle        Obstacle = iota
	NotDue                     // there is no reason to delete it
	Outcomes                   // it is sparse but for results and histories, which expire by themselves
	Uncovered                  // it can be deleted only after newer snapshots
	Standby                    // a standby that was seen lately has yet to copy it
	ConnectedStandby           // a connected standby has yet to copy it
	TooManyUnread              // it has a part of a large backlog
	TooManyUnfinished          // copying does not pay, mostly because of jobs that groups have received
	TooManyDelayed             // copying does not pay, mostly because of delayed messages
	TooManyResults             // copying does not pay, mostly because of results
	NoRoom                     // the disk has no room for the copies
)

// Plan is the decision about the oldest segment.
type Plan struct {
	Reason   Reason
	Keeps    Parts    // what is copied forward, or would have to be
	Obstacle Obstacle // NoObstacle if the segment is deleted
}

// smallShare is the divisor for a part of a segment that is copied without looking at the rest of the log.
const smallShare = 8

// SmallBytes returns the size of a part of a segment that counts as small. Even a full disk has room for that much.
func SmallBytes(segmentBytes int64) int64 { return segmentBytes / smallShare }

type decision struct {
	*Conditions
	Survey
}

// Decide returns the plan for the oldest segment, which must be complete.
func Decide(c *Conditions, s Survey) Plan {
	d := decision{c, s}
	switch {
	case c.Expiry == None && c.NeedsRoom:
		return d.makeRoom()
	case c.Expiry == None:
		return d.compact(c.Terms.MaxNeeded)
	case !c.Covered:
		return Plan{Reason: c.Expiry, Obstacle: Uncovered}
	case c.Expiry == HardLimit:
		return d.enforceHardLimit()
	case c.Expiry == DefaultAge:
		return d.delete(DefaultAge, Jobs|Results)
	}
	return d.delete(c.Expiry, Jobs) // the operator's limits override the time of results
}

// CanFreeEnough reports whether early deletion is of any use. Finished messages are not deleted if sends would stay
// refused anyway, unless consumers need the room, because they alone can finish a backlog.
func CanFreeEnough(c *Conditions, s Survey) bool {
	if c.LackBytes == 0 || c.LogIsFull || c.Terms.AtFloor {
		return true
	}
	front := min(c.frontBytes(), c.DeletableBytes)
	needed := Total(s.Backlogs(front))
	roundPays := needed.CopyBytes <= min(max(c.DeletableBytes/2, c.Terms.MaxNeeded), c.DeletableBytes-c.LackBytes)
	return roundPays || front-needed.FrontBytes >= c.LackBytes
}

// frontBytes returns how much of the oldest log has to go for sends to be accepted, if a small part of it is copied.
func (c *Conditions) frontBytes() int64 {
	return c.LackBytes + c.LackBytes/smallShare + c.SegmentBytes
}

// makeRoom deletes a segment that has not expired. It prefers the ways that lose the least.
func (d decision) makeRoom() Plan {
	// Copies that nobody needs leave half of the memory to those without which no segment could be deleted.
	halved := *d.Conditions
	halved.MaxCopies /= 2
	optional := decision{&halved, d.Survey}
	if d.Purged { // the purge may have freed enough
		p := optional.compact(d.Terms.MaxNeeded)
		if p.Obstacle == NoObstacle || p.Obstacle == Uncovered || p.Obstacle == Standby {
			return p
		}
	}
	if d.ConnectedStandbyLacks() {
		return Plan{Reason: Room, Obstacle: ConnectedStandby}
	}
	if !d.Covered {
		return Plan{Reason: Room, Obstacle: Uncovered}
	}
	if p := optional.delete(Room, Jobs|Results|DeadCopies); p.Obstacle == NoObstacle {
		return p
	}
	early := d.delete(Room, Jobs|Results)
	if early.Obstacle == NoObstacle {
		return early
	}
	// A compaction leaves all messages in their queues, so unread ones do not prevent it. It must pay by itself if a
	// group is behind, because a backlog frees its segments soonest if it stays in order.
	roundBytes := d.Terms.MaxNeeded
	if d.InSegment(Unread|Assigned).CopyBytes > d.InSegment(Ungrouped).CopyBytes {
		roundBytes = 0
	}
	if p := d.compact(roundBytes); p.Obstacle == NoObstacle {
		return p
	}
	return early
}

// enforceHardLimit deletes the segment even if groups need it. It keeps as much as pays, and always the delayed messages.
func (d decision) enforceHardLimit() Plan {
	for _, keeps := range [...]Parts{Jobs, Jobs &^ InPlace, Jobs &^ AllUnread} {
		// It waits for room only if that much can be kept below the limit.
		p := d.delete(HardLimit, keeps)
		if p.Obstacle == NoObstacle || p.Obstacle == NoRoom && d.InLog(keeps).CopyBytes <= d.halfOfLog() {
			return p
		}
	}
	if !d.pays(Delayed) {
		return Plan{Reason: HardLimit, Keeps: Delayed, Obstacle: TooManyDelayed}
	}
	keeps := FirstUnfinished | Delayed | Histories
	if d.isSmall(Steps) {
		keeps |= Steps
	}
	return d.ifRoom(HardLimit, d.shortenHistories(keeps))
}

// delete returns the plan that copies some parts of the segment, and deletes the others.
func (d decision) delete(reason Reason, keeps Parts) Plan {
	if d.isBacklog(keeps & AllUnread) {
		return Plan{Reason: reason, Keeps: keeps, Obstacle: TooManyUnread}
	}
	if keeps = d.shortenHistories(keeps); !d.pays(keeps) {
		return Plan{Reason: reason, Keeps: keeps, Obstacle: d.largest(keeps)}
	}
	return d.ifRoom(reason, keeps)
}

// compact returns the plan that copies all that is left of the segment, if that is little. On a nearly full disk, it
// judges every segment, so that a restart or a change of leader forgets no purge. roundBytes replaces Terms.MaxNeeded.
func (d decision) compact(roundBytes int64) Plan {
	const messages, outcomes = Visible | Delayed, Steps | Results | PastHistories
	logIsSparse := func() bool {
		all := d.InLog(messages | outcomes)
		bytes := all.weightBytes()
		if !d.Thinned { // copies of small messages can take more space in the snapshots than they free
			bytes = all.CopyBytes + all.stateBytes()
		}
		return bytes <= d.halfOfLog() || all.CopyBytes < roundBytes
	}
	// A compaction frees no index entries, so the rows of many tiny copies could exceed all that it frees.
	isSmall := func(parts Parts) bool { return d.InSegment(parts).weightBytes() <= SmallBytes(d.SegmentBytes) }
	switch {
	case !d.Examine:
		return Plan{Obstacle: NotDue}
	case !d.RefusesSends && d.StandbyLacks():
		return Plan{Obstacle: Standby}
	case !d.Thinned && !d.RefusesSends && d.HasMessages():
		return Plan{Obstacle: NotDue}
	case !isSmall(messages) && !logIsSparse(), !d.fitsInMemory(Visible):
		return Plan{Obstacle: NotDue}
	case !isSmall(messages|outcomes) && !logIsSparse():
		return Plan{Obstacle: Outcomes}
	case !d.Covered:
		return Plan{Reason: Sparse, Obstacle: Uncovered}
	}
	return d.ifRoom(Sparse, d.shortenHistories(messages|outcomes|Late|Histories))
}

// isBacklog reports whether the segment's unread messages are too many to copy. They are few if they are a small part
// of the segment, or if all unread messages make up at most half of what a round may copy. A group that merely lags
// therefore causes no copying.
func (d decision) isBacklog(unread Parts) bool {
	if !d.fitsInMemory(unread) {
		return true
	}
	return !d.isSmall(unread) && !d.Terms.Pays && d.InLog(unread).CopyBytes > max(d.halfOfLog(), d.Terms.MaxNeeded)/2
}

// pays reports whether copying these parts frees at least as much as it takes, now or within a round through the log.
func (d decision) pays(keeps Parts) bool {
	if d.copyBytes(keeps) <= d.SegmentBytes/2 {
		return true
	}
	counted := keeps
	if d.isSmall(keeps & AllUnread) { // the round will stop where a backlog begins
		counted &^= AllUnread
	}
	return d.InLog(counted).CopyBytes <= d.halfOfLog() || d.InLog(keeps).CopyBytes < d.Terms.MaxNeeded
}

// halfOfLog returns the most that may be needed of the log for a round of copying to pay.
func (c *Conditions) halfOfLog() int64 {
	// Besides what is needed, the log always has the active segment and the next one. Copying must shrink the log even
	// so, or it would never end.
	limit := min(c.LogBytes/2, c.LogBytes-c.LogBytes/smallShare-3*c.SegmentBytes)
	if hard := c.HardLimitBytes; c.Expiry == HardLimit { // allow more, as long as the log ends up below that limit
		limit = max(limit, hard-hard/smallShare-2*c.SegmentBytes)
	}
	return limit
}

// largest names the parts that take the most of the log.
func (d decision) largest(keeps Parts) Obstacle {
	obstacle, most := TooManyUnfinished, d.InLog(keeps&(Unfinished|Steps)).CopyBytes
	consider := func(o Obstacle, parts Parts) {
		if bytes := d.InLog(keeps & parts).CopyBytes; bytes > most {
			obstacle, most = o, bytes
		}
	}
	consider(TooManyDelayed, Delayed)
	consider(TooManyResults, Results)
	if !d.isSmall(keeps & AllUnread) {
		consider(TooManyUnread, AllUnread)
	}
	return obstacle
}

// shortenHistories replaces Histories by LastAttempts if they would take much of a full disk's room. A history also
// includes the attempts in later segments, so its copy can exceed what the segment frees.
func (d decision) shortenHistories(keeps Parts) Parts {
	if !d.RefusesSends {
		return keeps
	}
	if left := d.RoomBytes() - d.copyBytes(keeps&^Histories); d.copyBytes(Histories) > min(left, d.SegmentBytes)/2 {
		return keeps&^Histories | LastAttempts
	}
	return keeps
}

// ifRoom returns the plan if all of its copies fit, because copying only a part would use room without freeing any.
func (d decision) ifRoom(reason Reason, keeps Parts) Plan {
	// The deletion makes room for the snapshots to grow by a segment. The members of blocks can need many times as much.
	if d.copyBytes(keeps)+max(d.InSegment(keeps).stateBytes()-d.SegmentBytes, 0) > d.RoomBytes() {
		return Plan{Reason: reason, Keeps: keeps, Obstacle: NoRoom}
	}
	return Plan{Reason: reason, Keeps: keeps}
}

func (d decision) copyBytes(keeps Parts) int64 {
	bytes := d.InSegment(keeps).CopyBytes
	if keeps.Has(FirstUnfinished) {
		bytes += min(d.InSegment(Unfinished|Late).CopyBytes, SmallBytes(d.SegmentBytes))
	}
	return bytes
}

func (d decision) isSmall(parts Parts) bool {
	return d.InSegment(parts).CopyBytes <= SmallBytes(d.SegmentBytes)
}

func (d decision) fitsInMemory(parts Parts) bool {
	return d.InSegment(parts).NewCopies <= max(d.MaxCopies-d.Copies, 0)
}
