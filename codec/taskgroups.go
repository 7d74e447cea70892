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
//
//wire:record
type TaskGroups struct {
	Topic   uint32
	TagHash uint64
	Groups  []uint32 // ascending
}

// Type returns TypeTaskGroups.
func (*TaskGroups) Type() Type { return TypeTaskGroups }
