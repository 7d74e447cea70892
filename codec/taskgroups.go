package codec

// TaskGroupsFormat is the first format version that records which groups run a task.
const TaskGroupsFormat = 16

// TypeTaskGroups replaces the groups whose workers have last declared a task.
const TypeTaskGroups Type = 151

// RowTaskGroups is a TaskGroups with groups. It follows the rows of the topics and groups.
const RowTaskGroups RowKind = 151

// MaxTaskGroups is the most groups that a TaskGroups lists.
const MaxTaskGroups = 64

// TaskGroups lists the groups that decide whether a job of a task is open. Without any, all groups of the topic do.
type TaskGroups struct {
	Topic   uint32
	TagHash uint64
	Groups  []uint32 // ascending
}

// Type returns TypeTaskGroups.
func (*TaskGroups) Type() Type { return TypeTaskGroups }

// Append appends the payload to dst.
func (r *TaskGroups) Append(dst []byte) []byte {
	dst = le.AppendUint32(le.AppendUint64(le.AppendUint32(dst, r.Topic), r.TagHash), uint32(len(r.Groups)))
	for _, id := range r.Groups {
		dst = le.AppendUint32(dst, id)
	}
	return dst
}

// Decode reads a payload. It fails if the payload has the wrong length.
func (r *TaskGroups) Decode(b []byte) error {
	f := fields{b: b}
	r.Topic, r.TagHash, r.Groups = f.u32(), f.u64(), r.Groups[:0]
	for range f.count(4) {
		r.Groups = append(r.Groups, f.u32())
	}
	return f.end()
}
