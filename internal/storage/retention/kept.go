package retention

import (
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
)

// This file finds the backlogs that keep the log, and tells the operator how to free it.

// maxNamed is the most backlogs that a KeptLog names.
const maxNamed = 50

// KeptLog describes log that cannot be deleted because it has unfinished jobs.
type KeptLog struct {
	From uint64 // the log is kept from this position to its end
	Why  string // for the operator; if a backlog is known, it ends with the command that drops the largest one
	// Group has the largest backlog, in Topics. It is empty if that is the backlog of a topic without a group. Both are
	// empty if the log is kept for delayed messages, dead letters, or the delivered messages of all groups.
	Group  string
	Topics []string
	// Advice is like Why, but covers every backlog that has to go. AllGroups and AllTopics are the names in it.
	Advice               string
	AllGroups, AllTopics []string

	largest, all []backlogName // the backlogs in Why, and those in Advice
}

// For reports whether the log is kept because of the subscription sub. blocked is its number of messages that wait for
// their key.
func (k *KeptLog) For(sub lease.Sub, blocked uint64) bool {
	if k.largest == nil {
		return sub.Leased+sub.Waiting+sub.Suspended+uint64(sub.Dead)+blocked > 0
	}
	return slices.ContainsFunc(k.largest, func(b backlogName) bool {
		return b.topic == sub.Topic && (b.group == sub.Group || b.kind == delayedMessages)
	})
}

// ForTopic reports whether the log is kept for messages of the topic with that id that belong to no group.
func (k *KeptLog) ForTopic(topic uint32) bool {
	return k.largest != nil && k.largest[0].group == 0 && k.largest[0].topic == topic
}

func (k *KeptLog) awaitsGroup() bool { return k.Group == "" && k.Topics != nil }

// Kept returns the log that the last review could not delete because of unfinished jobs, or nil. Any goroutine may call
// it.
func (r *Retention) Kept() *KeptLog { return r.kept.Load() }

// Dismiss must be called when a group is deleted, or unsubscribes from a topic. Kept then no longer names it. Any
// goroutine may call it.
func (r *Retention) Dismiss(group uint32) {
	r.forgetKept(func(b backlogName) bool { return b.group == group })
}

// VacateTopic is Vacate for a topic that was purged or deleted. Kept then no longer names it.
func (r *Retention) VacateTopic(topic uint32) {
	r.forgetKept(func(b backlogName) bool { return b.topic == topic })
	r.Vacate()
}

// forgetKept withdraws the result of Kept if it names a backlog that is gone, and has the oldest segment reviewed.
func (r *Retention) forgetKept(isGone func(backlogName) bool) {
	if k := r.Kept(); k != nil && slices.ContainsFunc(k.all, isGone) {
		r.kept.CompareAndSwap(k, nil)
		r.vacated.Store(true)
	}
}

// blameLargest records that the segment stays for the group or topic that has the most unread bytes in runs. Others may be
// behind too, but their few messages alone would not keep it.
func (s *segment) blameLargest(runs []unreadRun) error {
	set := backlogSet{}
	if err := s.r.addUnread(set, runs, s.end); err != nil {
		return err
	}
	var largest []backlog
	for _, part := range byCommand(set.sorted()) {
		if totalOf(part).bytes > totalOf(largest).bytes {
			largest = part
		}
	}
	s.r.Hold(func(tx *journal.Tx) { s.held, s.kept = s.describe(tx, largest[:min(len(largest), maxNamed)]) })
	s.retrySoon = s.retrySoon || s.kept == nil
	return nil
}

// blameAll explains a disk that is nearly full. It sets s.kept to the backlogs that have to go for the oldest segments to
// be deleted, because the others are then so small that they are copied forward.
func (s *segment) blameAll() error {
	r, front := s.r, s.frontBytes()
	if s.deletableBytes() <= s.lackBytes { // other programs have filled the disk
		return nil
	}
	if !r.Policy.DeletesEarly() { // only the compaction of the whole log frees space
		front = s.deletableBytes()
	}
	list, err := s.again(false).backlogs(s.first + uint64(front)) // without the copies that an early pass keeps
	// These are half of the limits in unread.go, because the sizes are estimates.
	fewBytes, fewInFront := s.maxNeededBytes()/4, int64(r.Journal.SegmentBytes()/CopyShare/2)
	n := 0
	for ; n < min(len(list), maxNamed); n++ {
		rest := totalOf(list[n:])
		if rest.frontBytes <= fewInFront || rest.bytes <= fewBytes && rest.messages <= int64(r.MostKept/2) {
			break
		}
	}
	if n > 0 {
		r.Hold(func(tx *journal.Tx) { _, s.kept = s.describe(tx, list[:n]) })
	}
	return err
}

// byCommand divides backlogs into the parts that one command drops, and keeps their order.
func byCommand(list []backlog) (parts [][]backlog) {
	partOf := map[backlogName]int{}
	for _, b := range list {
		key := b.backlogName
		if b.kind == openJobs && b.group != 0 { // "group unsubscribe" takes several topics
			key.topic = 0
		}
		i, known := partOf[key]
		if !known {
			i, partOf[key], parts = len(parts), len(parts), append(parts, nil)
		}
		parts[i] = append(parts[i], b)
	}
	return parts
}

// culprit is a part of byCommand in the operator's words.
type culprit struct {
	backlogs                  []backlogName
	group                     string
	topics                    []string
	what, cure, loss, command string
}

// culpritOf describes a part of byCommand. ok is false if its group or all of its topics were deleted.
func culpritOf(tx *journal.Tx, part []backlog) (c culprit, ok bool) {
	for _, b := range part {
		if slot, ok := tx.State.Topics.WithID(b.topic); ok {
			c.backlogs, c.topics = append(c.backlogs, b.backlogName), append(c.topics, tx.State.Topics.Name(slot))
		}
	}
	first, topics := part[0], strings.Join(c.topics, ",")
	g, exists := tx.State.Sessions.GroupByID(first.group)
	if c.topics == nil || first.group != 0 && !exists {
		return c, false
	}
	if exists {
		c.group = tx.State.Sessions.GroupName(first.group)
	}
	switch {
	case first.kind == deadLetters:
		c.what = fmt.Sprintf("group %s, which has dead letters in %s", c.group, topics)
		c.cure, c.loss = "Add disk space", "drop them"
		c.command = fmt.Sprintf("leasemq dlq drop --group %s --topic %s --everything --yes", c.group, topics)
	case first.group == 0:
		c.what, c.cure = fmt.Sprintf("topic %s, which no group reads", topics), "Start its worker"
		if first.kind == delayedMessages {
			c.what, c.cure = fmt.Sprintf("topic %s, which has delayed messages", topics), "Wait until they are due"
		}
		c.loss, c.command = "delete all of its messages", fmt.Sprintf("leasemq topic purge %s --yes", topics)
	default:
		c.what, c.cure = fmt.Sprintf("group %s, which has no consumer and has jobs in %s", c.group, topics), "Start its worker"
		if g.Live > 0 {
			c.what, c.cure = fmt.Sprintf("group %s, which is behind in %s", c.group, topics), "Let it catch up"
		}
		c.loss = "drop these and all later jobs of that group"
		c.command = fmt.Sprintf("leasemq group unsubscribe %s --topic %s --yes", c.group, topics)
	}
	return c, true
}

// describe returns the values of s.held and s.kept for backlogs, of which the first is the largest. Both are empty if the
// backlogs' groups or topics were deleted.
func (s *segment) describe(tx *journal.Tx, list []backlog) (held string, k *KeptLog) {
	var whats, commands []string
	for _, part := range byCommand(list) {
		c, ok := culpritOf(tx, part)
		if !ok {
			continue
		}
		if k == nil {
			held, k = c.what, &KeptLog{From: s.first, largest: c.backlogs}
			k.Why = fmt.Sprintf("the log is kept for %s. %s, or %s with: %s", c.what, c.cure, c.loss, c.command)
			if part[0].kind == openJobs {
				k.Group, k.Topics = c.group, c.topics
			}
		}
		if c.group != "" {
			k.AllGroups = append(k.AllGroups, c.group)
		}
		k.all, k.AllTopics = append(k.all, c.backlogs...), append(k.AllTopics, c.topics...)
		whats, commands = append(whats, c.what), append(commands, c.command)
	}
	switch {
	case len(commands) == 1:
		k.Advice = k.Why
	case len(commands) > 1:
		k.Advice = fmt.Sprintf("the log is kept for %s. Let workers finish these jobs, or drop them with: %s",
			strings.Join(whats, "; for "), strings.Join(commands, "; "))
	}
	return held, k
}
