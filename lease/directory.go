package lease

import (
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/internal/container/slab"
)

// Directory finds the slots of subscriptions by their id, their group or their topic.
type Directory struct {
	nextID  uint32
	byID    map[uint32]uint32
	byPair  map[uint64]uint32   // by pair(group, topic)
	ofTopic map[uint32][]uint32 // sorted by subscription id; no list is empty
	ofGroup map[uint32][]uint32 // likewise
}

func newDirectory() Directory {
	return Directory{
		nextID: 1, byID: map[uint32]uint32{}, byPair: map[uint64]uint32{},
		ofTopic: map[uint32][]uint32{}, ofGroup: map[uint32][]uint32{},
	}
}

func pair(group, topic uint32) uint64 { return uint64(group)<<32 | uint64(topic) }

// add lists a subscription. Ids only increase, so the lists stay sorted.
func (d *Directory) add(slot, id, group, topic uint32) {
	d.nextID = max(d.nextID, id+1)
	d.byID[id], d.byPair[pair(group, topic)] = slot, slot
	d.ofTopic[topic], d.ofGroup[group] = append(d.ofTopic[topic], slot), append(d.ofGroup[group], slot)
}

func (d *Directory) remove(slot, id, group, topic uint32) {
	delete(d.byID, id)
	delete(d.byPair, pair(group, topic))
	unlist(d.ofTopic, topic, slot)
	unlist(d.ofGroup, group, slot)
}

// unlist removes a subscription slot from lists[id], and deletes that list if it becomes empty.
func unlist(lists map[uint32][]uint32, id, slot uint32) {
	list := lists[id]
	if i := slices.Index(list, slot); i >= 0 {
		list = slices.Delete(list, i, i+1)
	}
	if lists[id] = list; len(list) == 0 {
		delete(lists, id)
	}
}

func (d *Directory) find(group, topic uint32) (slot uint32, ok bool) {
	slot, ok = d.byPair[pair(group, topic)]
	return slot, ok
}

// SlotOf returns the slot of the subscription with an id.
func (d *Directory) SlotOf(id uint32) (slot uint32, ok bool) {
	slot, ok = d.byID[id]
	return slot, ok
}

// NextID returns the subscription id that the next SUBSCRIBE record must carry.
func (d *Directory) NextID() uint32 { return d.nextID }

// All returns the slots of all subscriptions, sorted by subscription id.
func (d *Directory) All() []uint32 {
	slots := slices.AppendSeq(make([]uint32, 0, len(d.byID)), maps.Keys(d.byID))
	slices.Sort(slots)
	for i, id := range slots {
		slots[i] = d.byID[id]
	}
	return slots
}

// OfTopic returns the slots of a topic's subscriptions, sorted by subscription id. The caller must not modify the
// slice.
func (d *Directory) OfTopic(topic uint32) []uint32 { return d.ofTopic[topic] }

// OfGroup returns the slots of a group's subscriptions, sorted by subscription id. The caller must not modify the
// slice.
func (d *Directory) OfGroup(group uint32) []uint32 { return d.ofGroup[group] }

// Groups yields the ids of the groups that have a subscription, in no particular order.
func (d *Directory) Groups() iter.Seq[uint32] { return maps.Keys(d.ofGroup) }

// audit checks that the directory lists exactly the given subscriptions.
func (d *Directory) audit(subs *slab.Slab[sub]) error {
	ofTopic := 0
	for topic, list := range d.ofTopic {
		for k, slot := range list {
			if s := subs.At(slot); s.topic != topic || k > 0 && subs.At(list[k-1]).id >= s.id {
				return fmt.Errorf("subscription %d is misplaced in the list of topic %d", s.id, topic)
			}
			ofTopic++
		}
	}
	ofGroup := 0
	for group, list := range d.ofGroup {
		for k, slot := range list {
			if s := subs.At(slot); s.group != group || k > 0 && subs.At(list[k-1]).id >= s.id {
				return fmt.Errorf("subscription %d is misplaced in the list of group %d", s.id, group)
			}
			ofGroup++
		}
	}
	if ofTopic != subs.Len() || ofGroup != subs.Len() || len(d.byID) != subs.Len() || len(d.byPair) != subs.Len() {
		return fmt.Errorf("there are %d subscriptions, but %d are indexed by topic, %d by group, %d by id and %d by pair",
			subs.Len(), ofTopic, ofGroup, len(d.byID), len(d.byPair))
	}
	return nil
}
