// Package declarations knows what the workers declare (claims.go). It keeps the rules of groups (rules.go), their
// filters (filters.go) and the unique rules and schedules of tasks (tasks.go) at the values that package declared
// chooses. It reads the state, and changes it only through the interfaces in [Options].
//
// A worker is a session that has sent a declaration. Other sessions have no say. Declarations are kept only in memory,
// and clients repeat them to a new leader, which learns from the log which sessions are workers. A worker that it has
// yet to hear may rely on any value, and so may those that ended shortly before. While there is one, nothing is
// loosened or removed.
//
// The caller must hold the journal lock, except for [Read] and [GroupOf].
package declarations

import (
	"github.com/leasemq/leasemq/broker/internal/leader/schedules"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// LogBytes is the most that Declare appends without asking for room: a group and a topic.
const LogBytes = 3 * node.SmallRecordBytes

// Log is the journal.
type Log interface {
	// NowMs reads the lease clock.
	NowMs() int64
	// Format returns the newest format that the log may use.
	Format() uint32
	// Admit returns the refusal of new state of that size, or nil if there is room for it.
	Admit(bytes int) error
	// TryWrite runs write, which may append that many bytes, and reports whether there was room for them.
	TryWrite(bytes int, write func()) bool
	// Append appends a record, and applies it to the state.
	Append(rec codec.StateRecord)
	// NoteAction adds an entry to the action log.
	NoteAction(x *actionlog.Entry)
}

// Names finds what a request names, or refuses the request.
type Names interface {
	Group(o *request.Request, name string) (heartbeat.Group, bool)
	LiveSession(o *request.Request, id uint64) (heartbeat.Session, bool)
}

// Admin makes the changes that also concern other parts of the leader.
type Admin interface {
	// CreateGroup creates a group, and leaves all of its rules to the workers.
	CreateGroup(name string, rules protocol.GroupRules) error
	// CheckStated refuses limits that some node of the cluster could not read.
	CheckStated(rules *protocol.GroupRules) error
	// ReplaceRules gives a group valid rules, of which those in set have been set explicitly.
	ReplaceRules(g *heartbeat.Group, rules protocol.GroupRules, set protocol.RuleSet)
	// CreateTopic creates a missing topic, if the request allows that.
	CreateTopic(o *request.Request, name string, priorities bool)
	// AdmitUniqueRule refuses a further unique rule of a topic if there are too many.
	AdmitUniqueRule(topicID uint32, topic string) error
	// Subscribe creates a subscription whose queues begin at starts.
	Subscribe(group, topicSlot uint32, filter, starts []uint64) (lease.Sub, error)
	// ReplaceFilter gives a subscription another filter.
	ReplaceFilter(sub *lease.Sub, filter []uint64)
}

// Schedules has the methods of schedules.Schedules that concern the schedules of tasks.
type Schedules interface {
	OfTasks(topicID uint32, topic string) func(task string) *state.Schedule
	Missing(topic string, byTask map[string]*schedules.Declared) []*schedules.Put
	Overrides(d *schedules.Declared, stored *state.Schedule, whyNot string) []protocol.Override
	CheckPriority(put *schedules.Put, topic string) error
	RecordOfTask(task string, topicID uint32, stored *state.Schedule, v schedules.Value) (*codec.Schedule, bool)
	Append(rec *codec.Schedule)
	Drop(s *state.Schedule)
}

// Options holds the parts that Declarations works with.
type Options struct {
	State     *state.State
	Log       Log
	Names     Names
	Admin     Admin
	Schedules Schedules
	// EntriesHandled counts the work of the current hold of the lock; see node.EntriesPerHold.
	EntriesHandled *int
}

// Declarations holds the claims of all workers.
type Declarations struct {
	state          *state.State
	log            Log
	names          Names
	admin          Admin
	schedules      Schedules
	entriesHandled *int

	byKey     map[claimKey]*claim
	bySession map[uint64]*claim
	byTopic   map[string][]*claim // only those with tasks, oldest first
	byGroup   map[uint32]*claimants
	bytes     int
	ledAtMs   int64 // the lease clock when this leader took over
	nextDueMs int64 // no group is due earlier
}

// New returns a table without claims. TakeOver must follow.
func New(o Options) *Declarations {
	return &Declarations{
		state: o.State, log: o.Log, names: o.Names, admin: o.Admin, schedules: o.Schedules,
		entriesHandled: o.EntriesHandled,
		byKey:          map[claimKey]*claim{}, bySession: map[uint64]*claim{}, byTopic: map[string][]*claim{},
		byGroup: map[uint32]*claimants{},
	}
}
