package demand

import (
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// maxFormerTopics bounds the names that FormerTopics keeps for a group. It drops the oldest first.
const maxFormerTopics = 256

var formerTopicRowBytes = codec.RowBytes(&codec.FormerTopicRow{Name: make([]byte, protocol.MaxWireNameBytes)})

// FormerTopics holds the names of the deleted topics that each group was bound to. A topic that is created again has no
// groups, and a group without workers would never notice its messages. The zero value is empty.
type FormerTopics struct {
	byGroup map[uint32][]string // a slice never changes, so that copies can share it
	count   int
}

// Of returns the names of a group, oldest first. The caller must not change them.
func (f *FormerTopics) Of(group uint32) []string { return f.byGroup[group] }

// Add notes that a topic of a group was deleted.
func (f *FormerTopics) Add(group uint32, topic string) {
	f.Forget(group, func(name string) bool { return name == topic })
	names := f.Of(group)
	f.set(group, slices.Concat(names[max(len(names)+1-maxFormerTopics, 0):], []string{topic}))
}

// Forget removes the names of a group that match.
func (f *FormerTopics) Forget(group uint32, match func(topic string) bool) {
	if names := f.Of(group); slices.ContainsFunc(names, match) {
		f.set(group, slices.DeleteFunc(slices.Clone(names), match))
	}
}

func (f *FormerTopics) set(group uint32, names []string) {
	if f.byGroup == nil {
		f.byGroup = map[uint32][]string{}
	}
	f.count += len(names) - len(f.Of(group))
	if f.byGroup[group] = names; len(names) == 0 {
		delete(f.byGroup, group)
	}
}

// Copy returns a value that later changes of f do not affect.
func (f *FormerTopics) Copy() FormerTopics { return FormerTopics{maps.Clone(f.byGroup), f.count} }

// RowBytes returns an upper bound on the size of the rows in a snapshot.
func (f *FormerTopics) RowBytes() int64 { return int64(f.count) * formerTopicRowBytes }

// Rows emits the rows for a snapshot, and returns the first error of emit. Add loads them.
func (f *FormerTopics) Rows(emit func(codec.RowKind, []byte) error) error {
	for _, group := range slices.Sorted(maps.Keys(f.byGroup)) {
		for _, name := range f.Of(group) {
			row := codec.FormerTopicRow{Group: group, Name: []byte(name)}
			if err := emit(codec.RowFormerTopic, row.Append(nil)); err != nil {
				return err
			}
		}
	}
	return nil
}
