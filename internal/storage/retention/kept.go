package retention

import (
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
	"github.com/leasemq/leasemq/lease"
)

// This file finds the backlogs that keep the log, and tells the operator how to free it.

// KeptLog describes log that cannot be deleted because it has unfinished jobs or results.
type KeptLog struct {
	From uint64 // the log is kept from this position to its end
	Why  string // for the operator; if a backlog is known, it ends with the command that drops the largest one
	// Group has the largest backlog, in Topics. It is empty if that is the backlog of a topic without a group. Both are
	// empty if the log is kept for delayed messages, dead letters, results, or the delivered messages of all groups.
	Group  string
	Topics []string
	// ResultsOf is the name of a group if its results are the largest backlog.
	ResultsOf string
	// Advice is like Why, but covers every backlog that has to go. AllGroups and AllTopics are the names in it.
	Advice               string
	AllGroups, AllTopics []string

	largest, all []plan.BacklogName // the backlogs in Why, and those in Advice
}

// For reports whether the log is kept because of the subscription sub. blocked is its number of messages that wait for
// their key.
func (k *KeptLog) For(sub lease.Sub, blocked uint64) bool {
	if k.largest == nil {
		return sub.Leased+sub.Waiting+sub.Suspended+uint64(sub.Dead)+blocked > 0
	}
	return slices.ContainsFunc(k.largest, func(b plan.BacklogName) bool {
		return b.Topic == sub.Topic && (b.Group == sub.Group || b.Kind == plan.DelayedMessages)
	})
}

// ForTopic reports whether the log is kept for messages of the topic with that id that belong to no group.
func (k *KeptLog) ForTopic(topic uint32) bool {
	return k.largest != nil && k.largest[0].Group == 0 && k.largest[0].Topic == topic
}

// Kept returns the log that the last review could not delete because of unfinished jobs or results, or nil. Any
// goroutine may call it.
func (r *Retention) Kept() *KeptLog { return r.kept.Load() }

// Dismiss must be called when a group is deleted, or unsubscribes from a topic. Kept then no longer names it. Any
// goroutine may call it.
func (r *Retention) Dismiss(group uint32) {
	r.forgetKept(func(b plan.BacklogName) bool { return b.Group == group })
}

// VacateTopic is Vacate for a topic that was purged or deleted. Kept then no longer names it.
func (r *Retention) VacateTopic(topic uint32) {
	r.forgetKept(func(b plan.BacklogName) bool { return b.Topic == topic })
	r.Vacate()
}

// forgetKept withdraws the result of Kept if it names a backlog that is gone, and has the oldest segment reviewed.
func (r *Retention) forgetKept(isGone func(plan.BacklogName) bool) {
	if k := r.Kept(); k != nil && slices.ContainsFunc(k.all, isGone) {
		r.kept.CompareAndSwap(k, nil)
		r.vacated.Store(true)
	}
}

// blameUnread names the group or topic that has the most unread bytes in the segment. Others may be behind too, but
// their few messages alone would not keep it.
func (s *survey) blameUnread(parts plan.Parts) error {
	c, err := s.deletionCut()
	if err != nil {
		return err
	}
	runs := slices.DeleteFunc(slices.Clone(c.unread), func(u unreadRun) bool { return !u.part.Has(parts) })
	set := backlogSet{}
	if err := s.r.addUnread(set, runs, s.end); err != nil {
		return err
	}
	return s.blameLargest(set)
}

// blameResults names the group whose results take the most of the log.
func (s *survey) blameResults() error {
	set := backlogSet{}
	s.r.addResults(set, s.end)
	return s.blameLargest(set)
}

// blameLargest returns the obstacle that names the largest backlogs that one command drops.
func (s *survey) blameLargest(set backlogSet) error {
	var largest []plan.Backlog
	for _, part := range byCommand(set.sorted(s.conditions.SegmentBytes)) {
		if plan.Total(part).CopyBytes > plan.Total(largest).CopyBytes {
			largest = part
		}
	}
	held, kept := s.r.describe(s.first, largest[:min(len(largest), plan.MaxCulprits)])
	if kept == nil {
		return errInterrupted
	}
	return &obstacle{held: held, kept: kept, declined: true}
}

// byCommand divides backlogs into the parts that one command drops, and keeps their order.
func byCommand(list []plan.Backlog) (parts [][]plan.Backlog) {
	partOf := map[plan.BacklogName]int{}
	for _, b := range list {
		key := b.BacklogName
		if b.Kind == plan.KeptResults || b.Kind == plan.OpenJobs && b.Group != 0 { // the command covers several topics
			key.Topic = 0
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
	backlogs                  []plan.BacklogName
	group                     string
	topics                    []string
	what, cure, loss, command string
}

// culpritOf describes a part of byCommand. ok is false if its group or all of its topics were deleted.
func culpritOf(tx *journal.Tx, part []plan.Backlog) (c culprit, ok bool) {
	for _, b := range part {
		if slot, ok := tx.State.Topics.WithID(b.Topic); ok {
			c.backlogs, c.topics = append(c.backlogs, b.BacklogName), append(c.topics, tx.State.Topics.Name(slot))
		}
	}
	first, topics := part[0], strings.Join(c.topics, ",")
	g, exists := tx.State.Sessions.GroupByID(first.Group)
	if c.topics == nil || first.Group != 0 && !exists {
		return c, false
	}
	if exists {
		c.group = tx.State.Sessions.GroupName(first.Group)
	}
	switch {
	case first.Kind == plan.DeadLetters:
		c.what = fmt.Sprintf("group %s, which has dead letters in %s", c.group, topics)
		c.cure, c.loss = "Add disk space", "drop them"
		c.command = fmt.Sprintf("leasemq dlq drop --group %s --topic %s --everything --yes", c.group, topics)
	case first.Kind == plan.KeptResults:
		c.what = fmt.Sprintf("group %s, which keeps the results of its jobs in %s", c.group, topics)
		c.cure, c.loss = "Add disk space", "shorten the time for which that group keeps these and all later results"
		c.command = fmt.Sprintf("leasemq group update %s --keep-results 1s", c.group)
	case first.Group == 0:
		c.what, c.cure = fmt.Sprintf("topic %s, which no group reads", topics), "Start its worker"
		if first.Kind == plan.DelayedMessages {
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

// describe says that backlogs keep the log from a position on. The first of them is the largest. The results are empty
// if the backlogs' groups or topics were deleted.
func (r *Retention) describe(from uint64, list []plan.Backlog) (held string, k *KeptLog) {
	var whats, commands []string
	for _, part := range byCommand(list) {
		var c culprit
		var ok bool
		r.Hold(func(tx *journal.Tx) { c, ok = culpritOf(tx, part) })
		if !ok {
			continue
		}
		if k == nil {
			held, k = c.what, &KeptLog{From: from, largest: c.backlogs}
			k.Why = fmt.Sprintf("the log is kept for %s. %s, or %s with: %s", c.what, c.cure, c.loss, c.command)
			switch part[0].Kind {
			case plan.OpenJobs:
				k.Group, k.Topics = c.group, c.topics
			case plan.KeptResults:
				k.ResultsOf = c.group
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
		k.Advice = fmt.Sprintf("the log is kept for %s. Let workers finish the jobs, or free the space with: %s",
			strings.Join(whats, "; for "), strings.Join(commands, "; "))
	}
	return held, k
}
