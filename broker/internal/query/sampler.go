package query

import (
	"math"
	"slices"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/broker/internal/timeline"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/protocol"
)

// Sampler fills the timeline while the node leads. It adds no work to sends, pops or acks: it reads the state in short
// holds of the lock, as monitoring does, and not at all if the state has not changed since its last sample.
type Sampler struct {
	qs       *Queries
	loop     background.Loop
	timeline timeline.Timeline

	// Only Sample uses these.
	changes  uint64 // node.Reader.Changes before the newest sample
	timerMs  int64  // when the next timer of the leases was due then, if hasTimer
	hasTimer bool
	interval time.Duration // 0 before the first sample
}

// Start begins to take samples in the background.
func (s *Sampler) Start() { s.loop.Start(nil, s.Sample) }

// Stop ends the background loop and waits for it. Call it without the lock.
func (s *Sampler) Stop() {
	s.loop.Stop()
	s.loop.Wait()
}

// Sample takes one sample and returns the time until the next one. It takes the lock.
func (s *Sampler) Sample(run background.Run) time.Duration {
	at := s.qs.Clock.Mono()
	if !s.stateChanged() && s.interval > 0 {
		s.timeline.Repeat(at)
		return s.interval
	}
	names := s.qs.Groups()
	byName := s.readCounters(names)
	cursors := s.qs.eachGroup(names, func(f *GroupFigures, oldest *oldestWaiting) bool {
		if row := byName[f.Group]; row != nil {
			row.Backlog = saturate(uint64(row.Backlog) + f.Ready + f.ForKeys + f.BackingOff)
			row.Retrying = saturate(uint64(row.Retrying) + f.BackingOff)
			if f.Ready > 0 { // at least 1 ms, so that the wait time grows in repeated samples
				row.WaitMs = max(row.WaitMs, 1, saturate(uint64(s.qs.waitedFor(oldest).Milliseconds())))
			}
		}
		return run.Current()
	})
	var rows []timeline.Row
	for _, row := range byName {
		if *row != (timeline.Row{Group: row.Group}) {
			rows = append(rows, *row)
		}
	}
	s.timeline.Add(at, slices.Clone(rows)) // without the spare capacity
	s.interval = timeline.Interval(len(rows), cursors)
	return s.interval
}

// View selects at most maxPoints samples of the last span. It needs no lock.
func (s *Sampler) View(span time.Duration, maxPoints int) timeline.View {
	return s.timeline.View(s.qs.Clock.Mono(), span, maxPoints)
}

func saturate(n uint64) uint32 { return uint32(min(n, math.MaxUint32)) }

// stateChanged reports whether the state may have changed since the previous call. Besides records, timers change it:
// they make retrying messages ready. It takes the lock.
func (s *Sampler) stateChanged() bool {
	s.qs.Lock()
	defer s.qs.Unlock()
	changed := s.qs.Changes() != s.changes || s.hasTimer && s.qs.Lease.Now() >= s.timerMs
	s.changes = s.qs.Changes()
	s.timerMs, s.hasTimer = s.qs.State.Leases.NextTimer()
	return changed
}

// readCounters returns a row with the id and the counters of each group that still exists. It takes the lock.
func (s *Sampler) readCounters(names []string) map[string]*timeline.Row {
	byName := make(map[string]*timeline.Row, len(names))
	s.qs.visitGroups(names, func(name string, id uint32) {
		row := &timeline.Row{Group: id}
		if m := s.qs.Measures.Groups[id]; m != nil {
			row.Done, row.Failed = uint32(m.Work.Count+m.Committed), uint32(m.Failed.Total)
		}
		byName[name] = row
	})
	return byName
}

// visitGroups calls visit under the lock for each group that still exists. It takes the lock repeatedly.
func (qs *Queries) visitGroups(names []string, visit func(name string, id uint32)) {
	hold := func(names []string) time.Duration {
		qs.Lock()
		defer qs.Unlock()
		began := time.Now()
		for _, name := range names {
			if g, ok := qs.State.Sessions.GroupNamed(name); ok {
				visit(name, g.ID)
			}
		}
		return time.Since(began)
	}
	var rest node.Rest
	for len(names) > backlogHoldSlice {
		rest.Take(hold(names[:backlogHoldSlice]), qs.Sleep)
		names = names[backlogHoldSlice:]
	}
	hold(names)
}

// showTimeline answers SHOW_TIMELINE. A group that does not exist gets a series without points, so that the deletion of
// one group does not fail a request for many.
func (qs *Queries) showTimeline(o *request.Request, r *protocol.ShowTimelineRequest) {
	ids := make([]uint32, len(r.Groups))
	for i, name := range r.Groups {
		if g, ok := qs.State.Sessions.GroupNamed(name); ok {
			ids[i] = g.ID
		}
	}
	user, span, maxPoints := o.User, time.Duration(r.SpanMs)*time.Millisecond, int(r.MaxPoints)
	o.Lookup(&qs.FindWorkers, func() (protocol.Body, error) {
		view := qs.Sampler.View(span, maxPoints)
		if len(ids) == 0 {
			return &protocol.ShowTimelineAnswer{Points: view.Sum(qs.groupsSeenBy(user))}, nil
		}
		var a protocol.ShowTimelineAnswer
		for i, id := range ids {
			if id == 0 {
				continue
			}
			for _, p := range view.Group(id) {
				p.Series = uint16(i)
				a.Points = append(a.Points, p)
			}
		}
		return &a, nil
	})
}

// groupsSeenBy returns a test for the ids of the groups that u may look at. Deleted groups have no name, so only users
// who may look at all groups see them. It takes the lock.
func (qs *Queries) groupsSeenBy(u *access.User) func(id uint32) bool {
	if request.MaySee(u, protocol.NamesOfGroups, "") {
		return func(uint32) bool { return true }
	}
	hidden := func(name string) bool { return !request.MaySee(u, protocol.NamesOfGroups, name) }
	seen := map[uint32]bool{}
	qs.visitGroups(slices.DeleteFunc(qs.Groups(), hidden), func(_ string, id uint32) { seen[id] = true })
	return func(id uint32) bool { return seen[id] }
}
