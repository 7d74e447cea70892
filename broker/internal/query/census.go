package query

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// The broker keeps no backlog per task, because a send would have to pay for it. A census counts the backlog on request.
// It collects a slice of a group's jobs under the lock, and then reads the hashes of their tags without it.
const (
	maxCensusJobs  = 100_000 // for each of protocol.CensusParts
	maxCensusTasks = 4096    // beyond those with a row; senders choose the tags
	maxCensusNames = 50      // tags without a row whose text is read from the log
	censusLife     = 5 * time.Second
)

// census holds the numbers of a group's unfinished and dead jobs, by task.
type census struct {
	tasks   map[censusKey]*censusCount
	atLeast protocol.CensusParts
	takenAt time.Duration // by the monotonic clock
}

// censusKey names a task. The jobs of a topic whose task is unknown, or exceeds the limit, have other set.
type censusKey struct {
	topic uint32
	hash  uint64
	other bool
}

type jobState uint8

const (
	jobReady jobState = iota
	jobBlocked
	jobLeased
	jobRetrying
	jobSuspended
	jobDead
	jobStates // the number of states
)

// stateOfOpen returns the state of the open message that l describes.
func stateOfOpen(leases *lease.Table, subSlot uint32, q uint16, offset uint64, l *lease.Look, nowMs int64) jobState {
	switch {
	case l.Progress == lease.Leased:
		return jobLeased
	case l.Suspended:
		return jobSuspended
	case l.IsRetrying(nowMs):
		return jobRetrying
	case leases.WaitsForKey(subSlot, q, offset):
		return jobBlocked
	}
	return jobReady
}

type censusCount struct {
	jobs   [jobStates]uint32
	sample state.MessageName // a job of the task
	name   string            // set only if the task has no row, and its tag could be read
}

// censusJob is a job that was collected under the lock.
type censusJob struct {
	state.MessageName
	state     jobState
	unreached bool // no pop has come to it, so the group's filter may still skip it
	copied    bool // retention has copied it, and hash is set
	hash      uint64
}

// censusWalk is one run of a census.
type censusWalk struct {
	*census
	qs     *Queries
	group  uint32
	room   int // how many more tasks may be added
	hashes node.TagHashes

	// These fields describe one slice, whose jobs all belong to one subscription.
	jobs   []censusJob
	filter []uint64
	left   int // how many more jobs and queues it may look at
}

// recentCensus returns a census of a group that is at most censusLife old. known lists the tasks that have rows. Only the
// census worker may call it. It takes the lock.
func (qs *Queries) recentCensus(group uint32, known []censusKey) *census {
	now := qs.Clock.Mono()
	maps.DeleteFunc(qs.censuses, func(_ uint32, c *census) bool { return now-c.takenAt >= censusLife })
	if c := qs.censuses[group]; c != nil {
		return c
	}
	c := qs.takeCensus(group, known, protocol.CensusLeased, protocol.CensusRetrying, protocol.CensusDead, protocol.CensusReady)
	qs.nameTasks(c)
	if qs.censuses == nil {
		qs.censuses = map[uint32]*census{}
	}
	c.takenAt, qs.censuses[group] = qs.Clock.Mono(), c
	return c
}

// takeCensus counts the given parts of a group's jobs. It takes the lock.
func (qs *Queries) takeCensus(group uint32, known []censusKey, parts ...protocol.CensusParts) *census {
	w := censusWalk{
		census: &census{tasks: map[censusKey]*censusCount{}}, qs: qs, group: group, room: maxCensusTasks,
		hashes: node.TagHashes{Reader: qs.Reader},
	}
	for _, key := range known {
		w.tasks[key] = new(censusCount)
	}
	var rest node.Rest
	for _, part := range parts {
		from, more := protocol.DeadMark{}, true
		for left := maxCensusJobs; more && left > 0 && qs.Ctx.Err() == nil; {
			began, size := time.Now(), min(left, deadSlice)
			from, more = w.collect(part, from, size)
			left -= size - w.left
			rest.Take(time.Since(began), qs.Sleep)
			w.count()
		}
		if more {
			w.atLeast |= part
		}
	}
	if w.atLeast&protocol.CensusRetrying != 0 { // that part also finds the jobs that are ready again
		w.atLeast |= protocol.CensusReady
	}
	return w.census
}

// collect gathers the next slice of a part, and returns where the one after it begins. It takes the lock.
func (w *censusWalk) collect(part protocol.CensusParts, from protocol.DeadMark, size int) (next protocol.DeadMark, more bool) {
	qs := w.qs
	qs.Lock()
	defer qs.Unlock()
	w.jobs, w.left = w.jobs[:0], size
	if g, ok := qs.State.Sessions.GroupByID(w.group); !ok || g.Rules.Assigned {
		return next, false
	}
	wanted := func(sub *lease.Sub) bool {
		return (part != protocol.CensusLeased || sub.Leased > 0) && (part != protocol.CensusDead || sub.Dead > 0)
	}
	for sub, at := range qs.queuesFrom(qs.State.Leases.Subs.OfGroup(w.group), from, wanted) {
		if w.left == 0 || len(w.jobs) > 0 && w.jobs[0].Topic != sub.Topic {
			return at, true
		}
		if len(w.jobs) == 0 {
			w.filter = slices.Clone(qs.State.Leases.Filter(sub.Slot))
		}
		if at.Offset, more = w.collectQueue(part, sub, at.Queue, at.Offset); more {
			return at, true
		}
		w.left = max(w.left-1, 0)
	}
	return next, false
}

// collectQueue gathers the jobs of one queue from an offset on. If more remain, it returns the offset of the first.
func (w *censusWalk) collectQueue(part protocol.CensusParts, sub *lease.Sub, q uint16, from uint64) (next uint64, more bool) {
	leases, topics, nowMs := w.qs.State.Leases, w.qs.State.Topics, w.qs.NowMs()
	queueSlot, pos := topics.SlotOfQueue(sub.Topic, q), leases.Position(sub.Slot, q)
	bounds := topics.Queue(queueSlot)
	add := func(offset uint64, s jobState, unreached bool) {
		x := censusJob{MessageName: state.MessageName{Topic: sub.Topic, Queue: q, Offset: offset}, state: s, unreached: unreached}
		if offset < bounds.Begin {
			entry, ok := topics.CopyAt(queueSlot, offset)
			x.hash, x.copied = entry.TagHash, ok
		}
		w.jobs = append(w.jobs, x)
	}
	mayLookAt := func(offset uint64) bool {
		if next, more = offset, w.left == 0; !more {
			w.left--
		}
		return !more
	}
	addOpen := func(offset uint64) bool {
		if !mayLookAt(offset) {
			return false
		}
		if l := leases.Look(sub.Slot, q, offset); l.IsOpen() && l.Progress != lease.Leased {
			add(offset, stateOfOpen(leases, sub.Slot, q, offset, &l, nowMs), l.Progress == lease.NotReached)
		}
		return true
	}
	switch part {
	case protocol.CensusLeased:
		w.left, next, more = leases.EachHeld(sub.Slot, q, from, w.left, func(h *lease.Held) bool {
			add(h.Offset, jobLeased, false)
			return true
		})
	case protocol.CensusRetrying:
		if pos.Waiting+pos.Parked+pos.Suspended > 0 {
			leases.UnsettledBetween(sub.Slot, q, from, pos.Next, addOpen)
		}
	case protocol.CensusDead:
		leases.EachDead(sub.Slot, q, from, func(d lease.DeadLetter) bool {
			if mayLookAt(d.Offset) {
				add(d.Offset, jobDead, false)
			}
			return !more
		})
	case protocol.CensusReady:
		for offset := max(from, pos.Next); offset < bounds.Next && addOpen(offset); offset++ {
		}
	}
	return next, more
}

// count adds the collected jobs to their tasks. It runs without the lock.
func (w *censusWalk) count() {
	for i := range w.jobs {
		x := &w.jobs[i]
		key, ok := censusKey{topic: x.Topic, hash: x.hash}, x.copied
		if !ok {
			key.hash, ok = w.hashes.Of(x.MessageName)
		}
		if ok && x.unreached && len(w.filter) > 0 && !slices.Contains(w.filter, key.hash) {
			continue
		}
		c := w.tasks[key]
		if !ok || c == nil && w.room == 0 {
			key = censusKey{topic: x.Topic, other: true}
			c = w.tasks[key]
		}
		if c == nil {
			c = &censusCount{sample: x.MessageName}
			w.tasks[key], w.room = c, max(w.room-1, 0)
		}
		c.jobs[x.state]++
	}
}

// nameTasks reads the tags of the largest tasks that have no row, and merges the remaining ones. Call it without the lock.
func (qs *Queries) nameTasks(c *census) {
	var unnamed []censusKey
	for key, x := range c.tasks {
		if key.hash != 0 && x.sample.Topic != 0 {
			unnamed = append(unnamed, key)
		}
	}
	slices.SortFunc(unnamed, func(a, b censusKey) int {
		return cmp.Or(c.tasks[b].total()-c.tasks[a].total(), cmp.Compare(a.hash, b.hash))
	})
	for i, key := range unnamed {
		x := c.tasks[key]
		if i < maxCensusNames {
			x.name = string(qs.ReadTag(x.sample))
		}
		if x.name != "" {
			continue
		}
		delete(c.tasks, key)
		if other := (censusKey{topic: key.topic, other: true}); c.tasks[other] == nil {
			c.tasks[other] = x
		} else {
			c.tasks[other].add(x)
		}
	}
}

func (c *censusCount) total() (n int) {
	for _, jobs := range c.jobs {
		n += int(jobs)
	}
	return n
}

func (c *censusCount) add(x *censusCount) {
	for s, jobs := range x.jobs {
		c.jobs[s] += jobs
	}
}
