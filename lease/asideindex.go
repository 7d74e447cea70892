package lease

import (
	linked "container/list"
	"iter"
	"maps"
)

// Aside indexes the entries that are set aside (aside.go).
type Aside struct {
	bySub map[uint32]*asideSet // by subscription slot; no set is empty
}

// asideSet holds the messages of one subscription that are set aside.
type asideSet struct {
	byTag   map[uint64]map[uint16]*linked.List // by tag and queue: the *asideLine whose turn is next comes first
	lines   map[asideName]*asideLine
	byEntry map[uint32]asideMessage
	counts  map[asideName]uint32 // by tag and queue
}

type asideName struct {
	tag      uint64
	keyQueue uint32 // 0 for the messages whose key is not known
	queue    uint16
}

// asideLine holds the messages of one tag, queue and key. Keys take turns, so that neither a busy key nor one with many
// messages holds up the others.
type asideLine struct {
	name    asideName
	entries linked.List // of uint32, oldest first
	turn    *linked.Element
}

type asideMessage struct {
	line  *asideLine
	place *linked.Element
}

// add sets entry i of a subscription aside.
func (a *Aside) add(slot uint32, name asideName, i uint32) {
	set := a.bySub[slot]
	if set == nil {
		set = &asideSet{
			byTag: map[uint64]map[uint16]*linked.List{}, lines: map[asideName]*asideLine{}, byEntry: map[uint32]asideMessage{},
			counts: map[asideName]uint32{},
		}
		if a.bySub == nil {
			a.bySub = map[uint32]*asideSet{}
		}
		a.bySub[slot] = set
	}
	line := set.ensureLine(name)
	set.byEntry[i] = asideMessage{line, line.entries.PushBack(i)}
	set.counts[asideName{tag: name.tag, queue: name.queue}]++
}

func (s *asideSet) ensureLine(name asideName) *asideLine {
	if line := s.lines[name]; line != nil {
		return line
	}
	if s.byTag[name.tag] == nil {
		s.byTag[name.tag] = map[uint16]*linked.List{}
	}
	queues := s.byTag[name.tag]
	if queues[name.queue] == nil {
		queues[name.queue] = linked.New()
	}
	line := &asideLine{name: name}
	line.turn, s.lines[name] = queues[name.queue].PushBack(line), line
	return line
}

// remove forgets entry i of a subscription that has entries set aside, and reports whether it was one of them.
func (a *Aside) remove(slot, i uint32) bool {
	set := a.bySub[slot]
	m, ok := set.byEntry[i]
	if !ok {
		return false
	}
	delete(set.byEntry, i)
	name := m.line.name
	turns := set.byTag[name.tag][name.queue]
	all := asideName{tag: name.tag, queue: name.queue}
	set.counts[all]--
	m.line.entries.Remove(m.place)
	if m.line.entries.Len() > 0 {
		turns.MoveToBack(m.line.turn)
		return true
	}
	turns.Remove(m.line.turn)
	delete(set.lines, name)
	if turns.Len() == 0 {
		delete(set.byTag[name.tag], name.queue)
		delete(set.counts, all)
	}
	if len(set.byTag[name.tag]) == 0 {
		delete(set.byTag, name.tag)
	}
	if len(set.byTag) == 0 {
		delete(a.bySub, slot)
	}
	return true
}

// take removes the set of a subscription and returns it, or nil if there is none.
func (a *Aside) take(slot uint32) *asideSet {
	set := a.bySub[slot]
	delete(a.bySub, slot)
	return set
}

// Has reports whether any message of a subscription is set aside.
func (a *Aside) Has(slot uint32) bool { return len(a.bySub) > 0 && a.bySub[slot] != nil }

// Subs returns the slots of the subscriptions that have messages set aside, in no particular order.
func (a *Aside) Subs() iter.Seq[uint32] { return maps.Keys(a.bySub) }

func (a *Aside) contains(slot, i uint32) bool {
	set := a.bySub[slot]
	return set != nil && set.byEntry[i].line != nil
}

// Len returns how many messages of all subscriptions are set aside.
func (a *Aside) Len() (n int) {
	for _, set := range a.bySub {
		n += len(set.byEntry)
	}
	return n
}

// Count returns how many messages with a tag are set aside in a queue.
func (a *Aside) Count(slot uint32, queue uint16, tag uint64) uint32 {
	if set := a.bySub[slot]; set != nil {
		return set.counts[asideName{tag: tag, queue: queue}]
	}
	return 0
}
