package plan

import (
	"cmp"
	"slices"
)

// BacklogKind says which command drops a backlog.
type BacklogKind uint8

// The values of BacklogKind.
const (
	OpenJobs BacklogKind = iota
	DeadLetters
	DelayedMessages
	KeptResults
)

// BacklogName identifies a backlog by ids. Group is 0 for delayed messages, and for a topic without a group.
type BacklogName struct {
	Kind         BacklogKind
	Group, Topic uint32
}

// BacklogSize is the size of a backlog.
type BacklogSize struct {
	Messages   int64 // 0 for delayed messages and results, whose copies take no memory
	CopyBytes  int64
	FrontBytes int64 // the part of CopyBytes that lies in the front, which is the oldest part of the log
}

// Backlog is the data of one kind that the log keeps for a group in a topic.
type Backlog struct {
	BacklogName
	BacklogSize
}

// Total returns the size of all backlogs together. The groups of a topic mostly need the same messages, so only the
// largest of their backlogs counts. Each group has results of its own.
func Total(list []Backlog) (total BacklogSize) {
	largest := map[BacklogName]BacklogSize{}
	for _, b := range list {
		name := b.BacklogName
		if b.Kind != KeptResults {
			name.Group = 0
		}
		x := largest[name]
		largest[name] = BacklogSize{max(x.Messages, b.Messages), max(x.CopyBytes, b.CopyBytes), max(x.FrontBytes, b.FrontBytes)}
	}
	for _, x := range largest {
		total = BacklogSize{total.Messages + x.Messages, total.CopyBytes + x.CopyBytes, total.FrontBytes + x.FrontBytes}
	}
	return total
}

// SortByBlame sorts backlogs by how much they have in the front. Those that are smaller than a segment come last, because
// they hold up the log only if larger ones have made copying too expensive.
func SortByBlame(list []Backlog, segmentBytes int64) {
	slices.SortFunc(list, func(a, b Backlog) int {
		return cmp.Or(cmp.Compare(min(b.CopyBytes/segmentBytes, 1), min(a.CopyBytes/segmentBytes, 1)),
			cmp.Compare(b.FrontBytes, a.FrontBytes), cmp.Compare(b.CopyBytes, a.CopyBytes),
			cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Group, b.Group), cmp.Compare(a.Topic, b.Topic))
	})
}

// MaxCulprits is the most backlogs that are named to an operator.
const MaxCulprits = 50

// Culprits explains a disk that is nearly full. It returns the backlogs that have to go for the oldest segments to be
// deleted, because the others are then so small that they are copied forward. deletesEarly says that the policy allows
// early deletion.
func Culprits(c *Conditions, s Survey, deletesEarly bool) []Backlog {
	if c.DeletableBytes <= c.LackBytes { // other programs have filled the disk
		return nil
	}
	front := c.frontBytes()
	if !deletesEarly { // only the compaction of the whole log frees space
		front = c.DeletableBytes
	}
	list := slices.Clone(s.Backlogs(front))
	SortByBlame(list, c.SegmentBytes)
	n, roomBytes := 0, s.RoomBytes()
	for n < min(len(list), MaxCulprits) && !c.areSurelyCopied(list[n:], roomBytes) {
		n++
	}
	// A backlog is not named if it is enough to drop the others.
	var culprits []Backlog
	rest := slices.Clone(list[n:])
	for _, b := range slices.Backward(list[:n]) {
		if more := append(rest, b); c.areSurelyCopied(more, roomBytes) {
			rest = more
		} else {
			culprits = append(culprits, b)
		}
	}
	slices.Reverse(culprits)
	return culprits
}

// areSurelyCopied reports whether these backlogs would not keep the front. Its limits are below those of a decision,
// because the sizes are estimates.
func (c *Conditions) areSurelyCopied(list []Backlog, roomBytes int64) bool {
	all := Total(list)
	mayBeUnread := Total(slices.DeleteFunc(slices.Clone(list), func(b Backlog) bool { return b.Kind != OpenJobs }))
	newCopies := all.Messages // at most
	if all.FrontBytes <= SmallBytes(c.SegmentBytes)/2 {
		newCopies = int64(float64(newCopies) * float64(all.FrontBytes) / float64(max(all.CopyBytes, 1)))
	} else if all.CopyBytes > c.halfOfLog()/4*3 || mayBeUnread.CopyBytes > c.halfOfLog()/4 ||
		min(all.FrontBytes, c.SegmentBytes) > roomBytes {
		return false
	}
	// Copies that nobody needs may take up to half of the memory first.
	return mayBeUnread.FrontBytes == 0 || newCopies <= (c.MaxCopies-max(c.Copies, c.MaxCopies/2))/2
}
