package state

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Sources is the part of the state that SOURCES records change: who has set the rules and the filters of each group. The
// zero value is empty.
type Sources struct {
	entries    map[sourcesKey][]codec.SourceEntry // a slice never changes, so that copies can share it
	numEntries int
}

// sourcesKey names the rules of a group if topic is 0, and otherwise its filter on that topic.
type sourcesKey struct{ group, topic uint32 }

// OfRules returns the entries about the rules of a group, which the caller must not change.
func (s *Sources) OfRules(group uint32) []codec.SourceEntry { return s.entries[sourcesKey{group, 0}] }

// OfFilter returns the source of a group's filter on a topic: SourceOperator, SourceWorkers if consumers have set it, or
// SourceStored if that is unknown.
func (s *Sources) OfFilter(group, topic uint32) protocol.Source {
	if entries := s.entries[sourcesKey{group, topic}]; len(entries) > 0 {
		return protocol.Source(entries[0].Kind)
	}
	return protocol.SourceStored
}

// IsOperatorsFilter reports whether an operator has set the filter of a group on a topic.
func (s *Sources) IsOperatorsFilter(group, topic uint32) bool {
	return s.OfFilter(group, topic) == protocol.SourceOperator
}

// setSources applies a SOURCES record, or loads its row.
func (st *State) setSources(r *codec.Sources) error {
	_, hasGroup := st.Sessions.GroupByID(r.Group)
	if _, hasTopic := st.Topics.WithID(r.Topic); !hasGroup || r.Topic != 0 && !hasTopic {
		return fmt.Errorf("sources of group %d and topic %d, of which one does not exist", r.Group, r.Topic)
	}
	st.Sources.set(sourcesKey{r.Group, r.Topic}, slices.Clone(r.Entries))
	return nil
}

func (s *Sources) set(key sourcesKey, entries []codec.SourceEntry) {
	if s.entries == nil {
		s.entries = map[sourcesKey][]codec.SourceEntry{}
	}
	s.numEntries += len(entries) - len(s.entries[key])
	if len(entries) == 0 {
		delete(s.entries, key)
		return
	}
	s.entries[key] = entries
}

// drop removes the entries of a deleted group or topic. The other id is 0.
func (s *Sources) drop(group, topic uint32) {
	for key := range s.entries {
		if key.group == group || topic != 0 && key.topic == topic {
			s.set(key, nil)
		}
	}
}

// copy returns a value that later changes of s do not affect.
func (s *Sources) copy() *Sources { return &Sources{maps.Clone(s.entries), s.numEntries} }

var sourcesRowBytes = codec.RowBytes(&codec.Sources{})

// rowBytes returns an upper bound on the size of the rows in a snapshot.
func (s *Sources) rowBytes() int64 {
	return int64(len(s.entries))*sourcesRowBytes + int64(s.numEntries)*codec.SourceEntryBytes
}

func (s *Sources) row(dst []byte, key sourcesKey) []byte {
	return (&codec.Sources{Group: key.group, Topic: key.topic, Entries: s.entries[key]}).Append(dst)
}

func (s *Sources) rows(emit Emit) error {
	byIDs := func(a, b sourcesKey) int { return cmp.Or(cmp.Compare(a.group, b.group), cmp.Compare(a.topic, b.topic)) }
	var b []byte
	for _, key := range slices.SortedFunc(maps.Keys(s.entries), byIDs) {
		b = s.row(b[:0], key)
		if err := emit(codec.RowSources, b); err != nil {
			return err
		}
	}
	return nil
}

// hash returns a hash of all entries, or 0 if there are none.
func (s *Sources) hash() (sum uint64) {
	var b []byte
	for key := range s.entries {
		b = s.row(b[:0], key)
		sum += xxhash.Sum64(b)
	}
	return sum
}
