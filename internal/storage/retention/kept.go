package retention

import (
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
)

// This file finds the group or topic whose unfinished jobs keep the log, and tells the operator how to free it.

// maxNamedTopics is the most topics of a group that a KeptLog names.
const maxNamedTopics = 20

// KeptLog describes log that cannot be deleted because it has unfinished jobs.
type KeptLog struct {
	From uint64 // the log is kept from this position to its end
	Why  string // for the operator; if Topics is set, it ends with the command that frees the log
	// Group has the largest backlog, in Topics. It is empty if that is the backlog of a topic without a group. Both are
	// empty if the log is kept for the delivered and delayed messages of all groups.
	Group  string
	Topics []string

	group  uint32   // the id of Group
	topics []uint32 // the ids of Topics
}

// For reports whether the log is kept because of the subscription sub. blocked is its number of messages that wait for
// their key.
func (k *KeptLog) For(sub lease.Sub, blocked uint64) bool {
	if k.topics == nil {
		return sub.Leased+sub.Waiting+sub.Suspended+uint64(sub.Dead)+blocked > 0
	}
	return k.group == sub.Group && slices.Contains(k.topics, sub.Topic)
}

// ForTopic reports whether the log is kept because the topic with that id waits for its first group.
func (k *KeptLog) ForTopic(topic uint32) bool { return k.awaitsGroup() && k.topics[0] == topic }

func (k *KeptLog) awaitsGroup() bool { return k.group == 0 && k.topics != nil }

// Kept returns the log that the last review could not delete because of unfinished jobs, or nil. Any goroutine may call
// it.
func (r *Retention) Kept() *KeptLog { return r.kept.Load() }

// Dismiss must be called when a group is deleted, or unsubscribes from a topic. If Kept names that group and the disk is
// full, the operator expects space, so the older half of the log is deleted without waiting for Policy.Age. Any goroutine
// may call it.
func (r *Retention) Dismiss(group uint32, diskIsFull bool) {
	k := r.Kept()
	if k == nil || k.group != group {
		return
	}
	if diskIsFull {
		r.dismissedEnd.Store(r.log.SegmentEnd(k.From + (r.log.Appended()-k.From)/2))
	}
	r.kept.CompareAndSwap(k, nil)
	r.Vacate()
}

// VacateTopic is Vacate for a topic that was purged or deleted. Kept then no longer names it.
func (r *Retention) VacateTopic(topic uint32) {
	if k := r.Kept(); k != nil && slices.Contains(k.topics, topic) {
		r.kept.CompareAndSwap(k, nil)
	}
	r.Vacate()
}

// isDismissed reports whether the segment is to be deleted because of Dismiss. Policy.Bytes frees a full disk by itself.
func (s *segment) isDismissed() bool {
	return s.r.Policy.Bytes <= 0 && s.end <= s.r.dismissedEnd.Load() && !s.awaitsStandby()
}

// reader is a group, or the first group of a topic that has none.
type reader struct{ group, topic uint32 } // ids, of which one is 0

// backlog holds the estimated size of a reader's unread messages.
type backlog struct {
	group  uint32 // 0 for the first group of a topic
	bytes  int64
	topics []uint32
}

// largestBacklog returns the largest backlog in runs. If onlyIdle is set, it ignores the groups that have a session.
func (r *Retention) largestBacklog(runs []unreadRun, onlyIdle bool) (largest *backlog, err error) {
	all := map[reader]*backlog{}
	for i, u := range runs {
		if onlyIdle && u.hasSession {
			continue
		}
		who := reader{group: u.group}
		if u.group == 0 {
			who.topic = u.Topic
		}
		bytes, err := r.estimateRuns(runs[i : i+1])
		if err != nil {
			return nil, err
		}
		b := all[who]
		if b == nil {
			b = &backlog{group: u.group}
			all[who] = b
		}
		if b.bytes == 0 { // a filter may accept nothing of the topics so far
			b.topics = []uint32{u.Topic}
		} else if bytes > 0 && len(b.topics) < maxNamedTopics && !slices.Contains(b.topics, u.Topic) {
			b.topics = append(b.topics, u.Topic)
		}
		b.bytes += bytes
		if largest == nil || b.bytes > largest.bytes {
			largest = b
		}
	}
	return largest, nil
}

// blameLargest records that the segment stays for the reader that has the most unread bytes in runs. Others may be behind
// too, but their few messages alone would not keep it.
func (s *segment) blameLargest(runs []unreadRun) error {
	b, err := s.r.largestBacklog(runs, false)
	if b != nil {
		s.r.Hold(func(tx *journal.Tx) { s.held, s.kept = s.describe(tx, b) })
	}
	s.retrySoon = s.retrySoon || s.kept == nil
	return err
}

// blameForgotten sets s.kept if the backlog of a reader without a consumer is at least half of the log. It explains a disk
// that has filled up before the oldest segment has expired.
func (s *segment) blameForgotten() error {
	r := s.r
	b, err := r.largestBacklog(s.allUnreadRuns(), true)
	used := int64(r.log.Appended() - s.first)
	if b != nil && b.bytes >= used/2 && r.log.SegmentEnd(s.first) < r.log.Appended() {
		r.Hold(func(tx *journal.Tx) { _, s.kept = s.describe(tx, b) })
	}
	return err
}

// describe returns the values of s.held and s.kept for a backlog. They are empty if its group or topics were deleted.
func (s *segment) describe(tx *journal.Tx, b *backlog) (held string, k *KeptLog) {
	k = &KeptLog{From: s.first, group: b.group}
	for _, id := range b.topics {
		if slot, ok := tx.State.Topics.WithID(id); ok {
			k.topics, k.Topics = append(k.topics, id), append(k.Topics, tx.State.Topics.Name(slot))
		}
	}
	g, exists := tx.State.Sessions.GroupByID(b.group)
	if k.topics == nil || b.group != 0 && !exists {
		return "", nil
	}
	topics := strings.Join(k.Topics, ",")
	if b.group == 0 {
		held = fmt.Sprintf("topic %s, which no group reads", topics)
		k.Why = fmt.Sprintf("the log is kept for %s. Start its worker, or delete its messages with: leasemq topic purge %s --yes", held, topics)
		return held, k
	}
	k.Group = tx.State.Sessions.GroupName(b.group)
	held, remedy := fmt.Sprintf("group %s, which has no consumer and has jobs in %s", k.Group, topics), "Start its worker"
	if g.Live > 0 {
		held, remedy = fmt.Sprintf("group %s, which is behind in %s", k.Group, topics), "Let it catch up"
	}
	k.Why = fmt.Sprintf("the log is kept for %s. %s, or drop these and all later jobs of that group with: "+
		"leasemq group unsubscribe %s --topic %s --yes", held, remedy, k.Group, topics)
	return held, k
}
