package backups

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// standbyWorkers is how many standbys are served at once. Further ones take turns.
	standbyWorkers = 4
	// maxReports bounds the number of standbys that the metrics cover.
	maxReports = sites.MaxStandbys
	// reportLifetime is how long the metrics cover a standby that has fallen silent.
	reportLifetime = time.Hour
	// connectedFor is how long a standby counts as connected after a request, or after this node has begun to lead.
	connectedFor = time.Minute
)

// Standbys serves the standbys that follow the log. No commit waits for them. The broker keeps their last reports in
// memory, for its metrics and for a planned move. What must outlast the leader is in the log (facts.go).
type Standbys struct {
	*node.Node
	// OnHandOver is called under the journal lock when Node.HandedOver has changed.
	OnHandOver func()
	workers    request.Workers

	replaced    atomic.Bool   // sites.Facts.Successor is not 0
	saidWaiting atomic.Bool   // the log has said that a deletion waits for a standby
	moving      sync.Mutex    // held while a move begins or ends; taken before the journal lock
	final       atomic.Uint64 // protocol.FollowLogAnswer.Final; 0 until the log has the move
	callingOff  atomic.Bool   // the standbys are being told that the move is off

	mu      sync.Mutex // taken after the journal lock
	reports map[uint64]report
	// inheritedAt is when this leader took over the standbys of the previous one, on the monotonic clock.
	inheritedAt time.Duration
}

// report is what a standby has said in its last request.
type report struct {
	at, lag       time.Duration // at is on the monotonic clock
	stored, final uint64
	number        uint32
	isInherited   bool // only an earlier leader has heard from the standby
}

// NewStandbys returns the standbys of a node that is about to lead. It runs without the lock.
func NewStandbys(nd *node.Node, onHandOver func()) *Standbys {
	return &Standbys{Node: nd, OnHandOver: onHandOver, reports: map[uint64]report{}}
}

// expect counts a standby that an earlier leader has served, so that its absence shows.
func (sb *Standbys) expect(id uint64, silence time.Duration, stored uint64) {
	sb.mu.Lock()
	defer sb.mu.Unlock()
	sb.inheritedAt = sb.Clock.Mono()
	at := sb.inheritedAt - silence
	sb.reports[id] = report{at: at, stored: stored, isInherited: true}
	sb.HasStandbyUntil.Store(max(sb.HasStandbyUntil.Load(), int64(at+reportLifetime)))
}

// Start starts the workers.
func (sb *Standbys) Start() { sb.workers.Start(standbyWorkers) }

// Stop ends the workers. The node must have been interrupted.
func (sb *Standbys) Stop() { sb.workers.Stop() }

// Follow notes a standby's progress, and answers with the records that it lacks.
func (sb *Standbys) Follow(o *request.Request, r *protocol.FollowLogRequest) {
	asked, arrived, features := *r, sb.Clock.Mono(), o.Features
	o.Client.Defer(o, request.Job{Workers: &sb.workers, Bytes: protocol.MaxBackupBytes, Answer: func() (protocol.Body, error) {
		return sb.continueLog(&asked, arrived, features)
	}})
}

// note stores the report of a standby whose last record lies in this log.
func (sb *Standbys) note(r *protocol.FollowLogRequest, at time.Duration) {
	sb.mu.Lock()
	defer sb.mu.Unlock()
	if before, known := sb.reports[r.Standby]; known && !before.isInherited && before.number == r.Number {
		return // the standby has not received the answer
	} else if !known {
		maps.DeleteFunc(sb.reports, func(_ uint64, x report) bool { return at-x.at > reportLifetime })
		if len(sb.reports) == maxReports {
			return
		}
	}
	const longestLagMs = 1 << 40 // keeps a sum of durations from overflowing
	sb.reports[r.Standby] = report{at, time.Duration(min(r.LagMs, longestLagMs)) * time.Millisecond, r.Stored, r.Final, r.Number, false}
}

// ConnectedLack is retention.Options.ConnectedStandbyLacks.
func (sb *Standbys) ConnectedLack(end uint64) bool {
	sb.mu.Lock()
	defer sb.mu.Unlock()
	for _, x := range sb.reports {
		// A standby continues from its last record, so it needs a segment until it has a record of the next one.
		canContinue := x.stored+mmaplog.FirstPosition >= sb.Log.First()
		if x.isInherited { // it has had no chance to connect, and its position is only a lower bound
			x.at, canContinue = sb.inheritedAt, true
		}
		if sb.Clock.Mono()-x.at <= connectedFor && canContinue && x.stored <= end+mmaplog.FirstPosition {
			return true
		}
	}
	return false
}

// summary describes all standbys.
type summary struct {
	known    uint64
	current  uint64 // those whose lag is at most quorum.MaxReadyLag
	complete uint64 // those that have everything after a hand-over
	lag      time.Duration
	lagBytes uint64
}

func (sb *Standbys) summarize() (s summary) {
	sb.mu.Lock()
	defer sb.mu.Unlock()
	now, durable, final := sb.Clock.Mono(), sb.Journal.Durable(), sb.final.Load()
	for _, x := range sb.reports {
		if now-x.at > reportLifetime {
			continue
		}
		lag := x.lag + now - x.at
		s.known++
		if lag <= quorum.MaxReadyLag && !x.isInherited {
			s.current++
		}
		if final != 0 && x.final == final {
			s.complete++
		}
		s.lag, s.lagBytes = max(s.lag, lag), max(s.lagBytes, durable-min(x.stored, durable))
	}
	return s
}

// AddStats adds the metrics of the standbys, if there are any. The lag is that of the one that is furthest behind.
func (sb *Standbys) AddStats(add func(name string, value uint64)) {
	if sb.HandedOver.Load() {
		add("handed_over", 1)
	}
	if sb.final.Load() != 0 || sb.replaced.Load() {
		add("moved", 1)
	}
	if sb.replaced.Load() {
		add("replaced", 1)
	}
	s := sb.summarize()
	if s.known == 0 {
		return
	}
	add("standbys", s.known)
	add("standbys_current", s.current)
	add("standbys_complete", s.complete)
	add("standby_lag_ms", uint64(s.lag.Milliseconds()))
	add("standby_lag_bytes", s.lagBytes)
}
