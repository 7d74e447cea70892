package state

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/leasemq/leasemq/codec"
)

// TaskGroups is the part of the state that TASK_GROUPS records change: the groups whose workers have last declared each task.
// Only they decide whether a job of the task is open. The zero value is empty.
type TaskGroups struct {
	ids map[taskKey][]uint32 // a slice never changes, so that copies can share it
}

type taskKey struct {
	topic   uint32
	tagHash uint64
}

// Of returns the ascending ids of a task's groups, which the caller must not change.
func (g *TaskGroups) Of(topic uint32, tagHash uint64) []uint32 { return g.ids[taskKey{topic, tagHash}] }

// Len returns the number of tasks that have groups.
func (g *TaskGroups) Len() int { return len(g.ids) }

// setTaskGroups applies a TASK_GROUPS record, or loads its row.
func (st *State) setTaskGroups(r *codec.TaskGroups) error {
	isMissing := func(id uint32) bool {
		_, ok := st.Sessions.GroupByID(id)
		return !ok
	}
	if _, ok := st.Topics.WithID(r.Topic); !ok || slices.ContainsFunc(r.Groups, isMissing) {
		return fmt.Errorf("a task of topic %d has the groups %v, but one of them does not exist", r.Topic, r.Groups)
	}
	st.TaskGroups.set(taskKey{r.Topic, r.TagHash}, slices.Clone(r.Groups))
	return nil
}

func (g *TaskGroups) set(key taskKey, ids []uint32) {
	switch {
	case len(ids) == 0:
		delete(g.ids, key)
	case g.ids == nil:
		g.ids = map[taskKey][]uint32{key: ids}
	default:
		g.ids[key] = ids
	}
}

func (g *TaskGroups) dropTopic(topic uint32) {
	maps.DeleteFunc(g.ids, func(key taskKey, _ []uint32) bool { return key.topic == topic })
}

func (g *TaskGroups) dropGroup(group uint32) {
	for key, ids := range g.ids {
		if i := slices.Index(ids, group); i >= 0 {
			g.set(key, slices.Concat(ids[:i], ids[i+1:]))
		}
	}
}

// copy returns a value that later changes of g do not affect.
func (g *TaskGroups) copy() *TaskGroups { return &TaskGroups{maps.Clone(g.ids)} }

var taskGroupsRowBytes = codec.RowBytes(&codec.TaskGroups{Groups: make([]uint32, codec.MaxTaskGroups)})

// rowBytes returns an upper bound on the size of the rows in a snapshot.
func (g *TaskGroups) rowBytes() int64 { return int64(len(g.ids)) * taskGroupsRowBytes }

func (g *TaskGroups) row(dst []byte, key taskKey) []byte {
	return (&codec.TaskGroups{Topic: key.topic, TagHash: key.tagHash, Groups: g.ids[key]}).Append(dst)
}

func (g *TaskGroups) rows(emit Emit) error {
	byTask := func(a, b taskKey) int {
		return cmp.Or(cmp.Compare(a.topic, b.topic), cmp.Compare(a.tagHash, b.tagHash))
	}
	var b []byte
	for _, key := range slices.SortedFunc(maps.Keys(g.ids), byTask) {
		b = g.row(b[:0], key)
		if err := emit(codec.RowTaskGroups, b); err != nil {
			return err
		}
	}
	return nil
}

// hash returns a hash of all entries, or 0 if there are none.
func (g *TaskGroups) hash() (sum uint64) {
	var b []byte
	for key := range g.ids {
		b = g.row(b[:0], key)
		sum += xxhash.Sum64(b)
	}
	return sum
}
