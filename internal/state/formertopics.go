package state

import (
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// maxFormerTopics bounds the names that formerTopics keeps for a group. It drops the oldest first.
const maxFormerTopics = 256

var formerTopicRowBytes = codec.RowBytes(&codec.FormerTopicRow{Name: make([]byte, protocol.MaxWireNameBytes)})

// formerTopics holds the names of the deleted topics that each group was bound to. A topic that is created again has no
// groups, and a group without workers would never notice its messages. The zero value is empty.
type formerTopics struct {
	byGroup map[uint32][]string // a slice never changes, so that copies can share it
	count   int
}

// HasJobsInFormerTopic reports whether a topic of a group was deleted and created again, and has messages although the
// group is not bound to it yet.
func (st *State) HasJobsInFormerTopic(group uint32) bool {
	return slices.ContainsFunc(st.former.byGroup[group], func(name string) bool {
		slot, exists := st.Topics.Named(name)
		if !exists {
			return false
		}
		_, bound := st.Leases.Find(group, st.Topics.At(slot).ID)
		return !bound && slices.ContainsFunc(st.Topics.QueuesOf(slot), func(q uint32) bool {
			return st.Topics.Queue(q).Begin < st.Topics.Queue(q).Next
		})
	})
}

// forgetReadTopics is called when a worker of the group starts, and binds the topics that it reads. A name that other
// groups now use must not ask for workers forever.
func (st *State) forgetReadTopics(group uint32) {
	st.former.forget(group, func(name string) bool {
		slot, exists := st.Topics.Named(name)
		return exists && len(st.Leases.Subs.OfTopic(st.Topics.At(slot).ID)) > 0
	})
}

// add notes that a topic of a group was deleted.
func (f *formerTopics) add(group uint32, topic string) {
	f.forget(group, func(name string) bool { return name == topic })
	names := f.byGroup[group]
	f.set(group, slices.Concat(names[max(len(names)+1-maxFormerTopics, 0):], []string{topic}))
}

// forget removes the names of a group that match.
func (f *formerTopics) forget(group uint32, match func(topic string) bool) {
	if names := f.byGroup[group]; slices.ContainsFunc(names, match) {
		f.set(group, slices.DeleteFunc(slices.Clone(names), match))
	}
}

func (f *formerTopics) set(group uint32, names []string) {
	if f.byGroup == nil {
		f.byGroup = map[uint32][]string{}
	}
	f.count += len(names) - len(f.byGroup[group])
	if f.byGroup[group] = names; len(names) == 0 {
		delete(f.byGroup, group)
	}
}

// copy returns a value that later changes of f do not affect.
func (f *formerTopics) copy() *formerTopics { return &formerTopics{maps.Clone(f.byGroup), f.count} }

// rowBytes returns an upper bound on the size of the rows in a snapshot.
func (f *formerTopics) rowBytes() int64 { return int64(f.count) * formerTopicRowBytes }

// rows emits the rows for a snapshot, and returns the first error of emit. add loads them.
func (f *formerTopics) rows(emit Emit) error {
	for _, group := range slices.Sorted(maps.Keys(f.byGroup)) {
		for _, name := range f.byGroup[group] {
			row := codec.FormerTopicRow{Group: group, Name: []byte(name)}
			if err := emit(codec.RowFormerTopic, row.Append(nil)); err != nil {
				return err
			}
		}
	}
	return nil
}
