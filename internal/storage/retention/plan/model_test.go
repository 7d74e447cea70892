package plan

import (
	"slices"
	"time"

	"github.com/leasemq/leasemq/internal/storage/budget"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

const (
	mib          = 1 << 20
	segmentBytes = 8 * mib
	messageBytes = 16 << 10
	memberBytes  = 16
	reserveBytes = segmentBytes * 5 / 4

	// finished and removed complete the parts of a model's segment. Nobody can read what is removed.
	finished Parts = 1 << 14
	removed  Parts = 1 << 15

	inQueues = finished | Unfinished | AllUnread
)

// chunk is some data of one kind.
type chunk struct {
	BacklogName
	part   Parts
	bytes  int64
	copied bool
	isTiny bool // its messages have memberBytes
}

func (c *chunk) messages() int64 {
	if c.isTiny {
		return c.bytes / memberBytes
	}
	return c.bytes / messageBytes
}

// model is a log on a disk, with the real budget. It implements Survey exactly, and carries plans out.
type model struct {
	segments  [][]chunk // the last one is active
	first     uint64
	diskBytes int64
	// given are the conditions that a test sets: Expiry, HardLimitBytes, Covered, Purged, Thinned and MaxCopies.
	given                     Conditions
	keepsFinished             bool // the policy allows no early deletion
	standby, connectedStandby bool
	takenRoomBytes            int64 // by consumers

	passes            budget.Passes
	headroom          budget.Headroom
	now               time.Duration
	written, purgedAt uint64
}

func newModel(diskBytes int64) *model {
	return &model{
		segments: [][]chunk{nil}, first: segmentBytes, diskBytes: diskBytes, given: Conditions{Covered: true, MaxCopies: 1 << 20},
	}
}

func sizeOf(chunks []chunk, parts Parts) (a Amount) {
	if parts.Has(Visible) {
		parts |= inQueues
	}
	for _, c := range chunks {
		switch {
		case c.part == Histories && parts.Has(LastAttempts):
			a.CopyBytes += c.bytes / 8
		case c.part.Has(parts):
			if a.CopyBytes += c.bytes; !c.copied && c.part.Has(inQueues) {
				a.NewCopies += c.messages()
			}
		}
	}
	return a
}

func (m *model) all() []chunk { return slices.Concat(m.segments...) }

func (m *model) leftInActive() int64 {
	return segmentBytes - sizeOf(m.segments[len(m.segments)-1], ^Parts(0)&^LastAttempts).CopyBytes
}

func (m *model) usedBytes() int64 { return int64(len(m.segments))*segmentBytes - m.leftInActive() }

func (m *model) append(c chunk) {
	for c.bytes > 0 {
		part := c
		part.bytes = min(c.bytes, m.leftInActive())
		c.bytes -= part.bytes
		m.segments[len(m.segments)-1] = append(m.segments[len(m.segments)-1], part)
		if m.leftInActive() == 0 {
			m.segments = append(m.segments, nil)
		}
	}
}

func (m *model) send(c chunk) {
	m.written += uint64(c.bytes)
	m.append(c)
}

// disk describes the disk. The log has allocated one segment after the active one.
func (m *model) disk() budget.Disk {
	left := m.leftInActive() + segmentBytes
	return budget.Disk{
		Segment: segmentBytes, Measured: true, Free: m.diskBytes - m.usedBytes() - left - reserveBytes, Reserved: reserveBytes,
		Margin: m.diskBytes / 10, LogUsed: m.usedBytes(), OwnLeft: left, Left: left, FollowersRoom: budget.Unlimited,
	}
}

func (m *model) refusesSends() bool {
	disk := m.disk()
	lack, _ := disk.Lack(journal.ForMessages, messageBytes)
	return lack > 0
}

func (m *model) conditions() *Conditions {
	c, disk := m.given, m.disk()
	c.SegmentBytes, c.LogBytes = segmentBytes, int64(len(m.segments)+1)*segmentBytes
	c.DeletableBytes = int64(len(m.segments)-1) * segmentBytes
	c.RefusesSends, c.Examine = m.refusesSends(), true
	c.Purged, c.Thinned = c.Purged || m.first < m.purgedAt, c.Thinned || m.first+segmentBytes <= m.purgedAt
	uncopied := m.InLog(Visible).NewCopies
	c.Copies = sizeOf(m.all(), inQueues).CopyBytes/messageBytes - uncopied
	m.now += time.Minute
	lack, short := m.headroom.Lack(&disk, nil, m.now)
	short = short && !m.keepsFinished
	c.Terms = m.passes.Begin(disk, budget.Log{
		First: m.first, VacatedAt: m.purgedAt, Short: c.RefusesSends, NeedsRoom: short, Written: m.written,
		Uncopied: uncopied, MaxCopies: c.MaxCopies,
		OldestBytes:  func() int64 { return m.InSegment(Jobs | Results | DeadCopies).CopyBytes },
		HistoryBytes: func() int64 { return sizeOf(m.all(), Histories).CopyBytes },
	}, m.now)
	c.LackBytes = lack
	c.NeedsRoom = short && CanFreeEnough(&c, m)
	return &c
}

// review decides about the oldest segment, and carries the plan out.
func (m *model) review() Plan {
	if len(m.segments) == 1 {
		return Plan{Obstacle: NotDue}
	}
	p := Decide(m.conditions(), m)
	if p.Obstacle != NoObstacle {
		return p
	}
	oldest, firstUnfinished := m.segments[0], SmallBytes(segmentBytes)
	m.segments, m.first = m.segments[1:], m.first+segmentBytes
	for _, c := range oldest {
		if c.part == Unfinished && p.Keeps.Has(FirstUnfinished) {
			c.bytes = min(c.bytes, firstUnfinished)
			firstUnfinished -= c.bytes
		} else {
			c.bytes = sizeOf([]chunk{c}, p.Keeps).CopyBytes
		}
		if c.copied = true; c.part == Unread && !p.Keeps.Has(Visible) {
			c.part = Unfinished
		}
		m.append(c)
	}
	return p
}

// drop does what the command for a backlog does.
func (m *model) drop(name BacklogName) {
	purges := name.Group == 0
	if purges {
		m.purgedAt = m.first + uint64(m.usedBytes())
	}
	for _, chunks := range m.segments {
		for i := range chunks {
			switch c := &chunks[i]; {
			case c.BacklogName != name:
			case purges || c.copied || !c.part.Has(inQueues):
				c.part = removed
			default:
				c.part = finished
			}
		}
	}
}

func (m *model) InSegment(parts Parts) Amount { return sizeOf(m.segments[0], parts) }

func (m *model) InLog(parts Parts) Amount {
	return sizeOf(m.all(), parts&^(Histories|LastAttempts))
}

func (m *model) Backlogs(frontBytes int64) (list []Backlog) {
	for i, chunks := range m.segments {
		position := int64(i) * segmentBytes
		for _, c := range chunks {
			inFront := min(max(frontBytes-position, 0), c.bytes)
			if position += c.bytes; !c.part.Has(Jobs&^(Steps|Histories) | Results) {
				continue
			}
			at := slices.IndexFunc(list, func(b Backlog) bool { return b.BacklogName == c.BacklogName })
			if at < 0 {
				at, list = len(list), append(list, Backlog{BacklogName: c.BacklogName})
			}
			b := &list[at]
			if b.CopyBytes, b.FrontBytes = b.CopyBytes+c.bytes, b.FrontBytes+inFront; c.part.Has(inQueues) {
				b.Messages += c.bytes / messageBytes
			}
		}
	}
	return list
}

func (m *model) HasMessages() bool {
	return slices.ContainsFunc(m.segments[0], func(c chunk) bool { return c.part.Has(inQueues | Delayed) })
}

func (m *model) RoomBytes() int64 {
	disk := m.disk()
	return disk.Room() - m.takenRoomBytes
}

func (m *model) StandbyLacks() bool          { return m.standby }
func (m *model) ConnectedStandbyLacks() bool { return m.connectedStandby }
