// Package broker is a leasemq broker without a network: an Engine decides the requests that the event loops of package
// netserver hand to it, and stores what follows in a data directory.
//
// The work is done by four internal packages. Imports go from front to leader and query, and from those to node:
//
//	front    connections, log-in, rights, throttling, output
//	leader   everything that appends: sends, pops, acks, sessions, administration, timers
//	query    peeks, searches, lists and metrics; it cannot append
//	node     the journal, the indexes, the disk and the snapshots
package broker

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/broker/internal/front"
	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/query"
	"github.com/leasemq/leasemq/broker/internal/stats"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

type (
	// Clock is the time that the engine sees. Tests inject their own.
	Clock = journal.Clock
	// BootClock is a Clock that also counts the time during which the machine slept.
	BootClock = journal.BootClock
	// Loop is the engine's half of one event loop. It implements the Handler of package netserver.
	Loop = front.Loop
	// Peer is a connection as the engine sees it.
	Peer = front.Peer
	// SnapshotReport describes a snapshot that was taken.
	SnapshotReport = journal.SnapshotReport
	// GroupFigures holds the backlog metrics of one group on one topic.
	GroupFigures = query.GroupFigures
	// GroupMeasures is what was measured of one group since the broker started.
	GroupMeasures = query.GroupMeasures
	// TaskMeasures is what was measured of one task since the broker began to lead.
	TaskMeasures = query.TaskMeasures
	// UnwantedTag is a tag whose jobs wait because no running worker of their group has it.
	UnwantedTag = query.UnwantedTag
	// Distribution is a histogram.
	Distribution = stats.Distribution
)

// ErrStoreFailed is wrapped by the error of an engine that has failed.
var ErrStoreFailed = node.ErrStoreFailed

// Engine is a broker on an open data directory. Any goroutine may call its methods.
type Engine struct {
	node    *node.Node
	front   *front.Front
	stopped atomic.Bool // Close or Abort was called
}

// Open recovers the data directory and, unless the engine is a standby or a node of a cluster, calls Lead.
func Open(o Options) (*Engine, error) {
	if len(o.Shard) > protocol.MaxFieldBytes {
		return nil, fmt.Errorf("the shard's name has %d bytes, but the limit is %d", len(o.Shard), protocol.MaxFieldBytes)
	}
	e := &Engine{node: node.New(o.forNode())}
	e.front = front.New(e.node)
	if err := e.node.Open(e.front); err != nil {
		return nil, err
	}
	if err := e.node.CheckShardName(); err != nil {
		e.Abort()
		return nil, err
	}
	if o.Internal.Standby || o.Internal.Quorum != nil {
		return e, nil
	}
	if err := e.Lead(); err != nil {
		e.Abort()
		return nil, err
	}
	return e, nil
}

// Lead begins a new epoch and starts the timers and background loops. Until then the engine appends nothing, answers
// queries, and refuses all other requests with DRAINING. Lead may succeed only once, and must not run beside Close.
func (e *Engine) Lead() error { return e.front.Lead() }

// lead calls do with the leader, if the engine leads.
func (e *Engine) lead(do func(*leader.Leader)) {
	if ld := e.front.Leader(); ld != nil {
		do(ld)
	}
}

// Close shuts the engine down gracefully: it flushes the log and marks it as closed cleanly. The network server must
// have been shut down. After Abort or an earlier Close, it does nothing and returns [mmaplog.ErrClosed].
func (e *Engine) Close() error {
	if e.stopped.Swap(true) {
		return mmaplog.ErrClosed
	}
	e.lead((*leader.Leader).Stop)
	e.front.Queries.Sampler.Stop()
	return e.node.Close()
}

// Abort stops the engine without writing anything more, as a kill would. It is for tests.
func (e *Engine) Abort() {
	e.stopped.Store(true)
	e.lead((*leader.Leader).Stop)
	e.front.Queries.Sampler.Stop()
	e.node.Abort()
}

// NewLoop returns the engine's half of an event loop. wake must have Loop.Wake called on that loop soon; any goroutine
// may call it.
func (e *Engine) NewLoop(wake func()) *Loop { return e.front.NewLoop(wake) }

// Adjust puts a into force. What exceeds a lowered limit stays, and new things are refused. Limits.MaxBodyBytes and
// Limits.CreditBytes do not change, and Limits.UnreadBytes must be changed in the network server.
func (e *Engine) Adjust(a Adjustable) {
	e.node.Adjust(a.forNode())
	e.lead((*leader.Leader).LimitsChanged)
}

// Limits returns the limits in force.
func (e *Engine) Limits() Limits {
	e.node.Lock()
	defer e.node.Unlock()
	return Limits(e.node.Limits)
}

// Drain begins a graceful shutdown: requests that begin new work are refused from now on.
func (e *Engine) Drain() { e.node.ShuttingDown.Store(true) }

// Draining reports whether Drain was called.
func (e *Engine) Draining() bool { return e.node.Stopping() }

// Withholds returns how long the broker still delivers no messages because of "leasemq broker drain", or 0.
func (e *Engine) Withholds() (left time.Duration) {
	e.lead(func(ld *leader.Leader) { left = ld.DrainLeft() })
	return left
}

// Failed returns a channel that is closed when the state in memory may differ from the log. No request is answered OK
// after that, and the process must end.
func (e *Engine) Failed() <-chan struct{} { return e.node.Failed() }

// Err returns why the engine has failed, or nil.
func (e *Engine) Err() error { return e.node.Err() }

// SendsRefused returns why the disk is too full for messages, or "" if it is not.
func (e *Engine) SendsRefused() string { return e.node.SendsRefused() }

// WritesStalled reports whether a write or a flush has been waiting for the disk for over 5 seconds. It is always false
// in a cluster, whose nodes watch their own commits.
func (e *Engine) WritesStalled() bool { return e.node.WritesStalled() }

// Epoch returns the number of this start of the broker.
func (e *Engine) Epoch() uint32 { return e.node.Epoch() }

// Site returns a copy of what the log says of this site and of others.
func (e *Engine) Site() sites.Facts {
	e.node.Lock()
	defer e.node.Unlock()
	return e.node.State.Site()
}

// Log returns the engine's log, for reports.
func (e *Engine) Log() *mmaplog.Log { return e.node.Log }

// Snapshot takes and publishes a snapshot, after any that is being taken. An error leaves the older ones as they were.
func (e *Engine) Snapshot() (SnapshotReport, error) { return e.node.Snapshot(e.node.Ctx) }

// Stats returns the metrics that STATS answers with, sorted by name.
func (e *Engine) Stats() []protocol.Stat { return e.front.Queries.AllStats() }

// Distributions returns the histograms of times and sizes since the broker started.
func (e *Engine) Distributions() []Distribution { return e.front.Queries.Distributions() }

// Groups returns the names of all groups, in no particular order.
func (e *Engine) Groups() []string { return e.front.Queries.Groups() }

// EachGroup calls visit with the backlog of each topic that the groups read, until visit returns false. The results are
// not all of one moment.
func (e *Engine) EachGroup(groups []string, visit func(*GroupFigures) bool) {
	e.front.Queries.EachGroup(groups, visit)
}

// AllGroups returns the sums over all groups and topics, and the greatest Oldest.
func (e *Engine) AllGroups() GroupFigures { return e.front.Queries.AllGroups() }

// MeasureGroups calls visit with the measurements of each group that exists, until visit returns false.
func (e *Engine) MeasureGroups(groups []string, visit func(*GroupMeasures) bool) {
	e.front.Queries.MeasureGroups(groups, visit)
}

// MeasureTasks returns the measurements of the declared tasks of the groups that match. Each topic with tasks has one
// more entry, with an empty name, that sums its other jobs. The result is empty unless the engine leads.
func (e *Engine) MeasureTasks(match func(group string) bool) []TaskMeasures {
	return e.front.Queries.MeasureTasks(match)
}

// UnwantedTags returns the tags whose jobs wait for a worker, in the groups that match. The result is empty unless the engine
// leads.
func (e *Engine) UnwantedTags(match func(group string) bool) []UnwantedTag {
	return e.front.Queries.UnwantedTags(match)
}

// OldestLeases returns the age of the oldest lease of each group that has one.
func (e *Engine) OldestLeases() map[string]time.Duration { return e.front.Queries.OldestLeases() }

// Tick runs one tick of the timers. It is for tests with Options.Internal.Manual.
func (e *Engine) Tick() { e.lead((*leader.Leader).Tick) }

// Clean runs one pass of snapshots and retention. It is for tests with Options.Internal.Manual.
func (e *Engine) Clean() { e.lead((*leader.Leader).Clean) }

// Sample adds one sample to the timeline of the groups. It is for tests with Options.Internal.Manual.
func (e *Engine) Sample() { e.front.Queries.Sampler.Sample(background.ByHand()) }

// FireDue makes all delayed messages visible that are due, and sends the due ticks of schedules. It is for tests with
// Options.Internal.Manual.
func (e *Engine) FireDue() {
	e.lead(func(ld *leader.Leader) {
		ld.Delays.FireDue()
		ld.SendTicks()
	})
}

// Check recomputes everything that is counted or linked, and compares the state with a replay. It is for tests.
func (e *Engine) Check() (err error) {
	e.node.Lock()
	defer e.node.Unlock()
	e.lead(func(ld *leader.Leader) { err = ld.CheckWaitingPops() })
	return errors.Join(e.node.Tx.Check(), err)
}

// Hash returns a value that is the same for engines with equal state. It is for tests.
func (e *Engine) Hash() state.Hash {
	e.node.Lock()
	defer e.node.Unlock()
	return e.node.State.Hash()
}

// IndexHash returns a value that is the same for idle engines whose indexes have the same messages. It is for tests.
func (e *Engine) IndexHash() (uint64, error) { return e.node.IndexHash() }
