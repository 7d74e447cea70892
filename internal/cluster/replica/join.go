package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/readfault"
	"github.com/leasemq/leasemq/mmaplog"
)

// A node needs a copy of the data in three cases. It is out of Raft until the copy is complete, so to the other nodes it
// is down.
//
//   - A new node reports to the leader, which adds it as a learner, and promotes it when it has caught up (join).
//   - A member lacks entries that the leader has deleted, or has no room for them (catchUp).
//   - A member's log is damaged or missing (repair).
//
// A member keeps its ID, term and vote. That is safe because its copy must reach a floor: an entry that is at least as
// late as any entry that the member has confirmed and that can still be committed.

// retryOpenAfter is how long a node looks for a copy before it tries its own log again.
const retryOpenAfter = 5 * time.Second

var errLogMissing = errors.New("the log directory has no segment files")

// behindError ends the Raft loop of a follower that can only catch up with a copy.
type behindError struct {
	why   string
	floor uint64
}

func (e behindError) Error() string { return e.why }

// isDamage reports whether an error proves that the node's data is damaged or missing. A failed read does so only for
// a sector that the disk has lost.
func isDamage(err error) bool {
	_, damaged := errors.AsType[*mmaplog.DamageError](err)
	_, unanchored := errors.AsType[*mmaplog.AnchorError](err)
	_, uncovered := errors.AsType[*journal.UncoveredError](err)
	lostSector := readfault.IsMedium(err) && readfault.IsDamage(err)
	return damaged || unanchored || uncovered || lostSector || errors.Is(err, errDamagedEntry) || errors.Is(err, errLogMissing)
}

// source is a node's answer to a request for a manifest.
type source struct {
	*manifest  // nil if the node offers no copy
	from       *link
	answeredMs int64 // by this node's wall clock
}

func (s *source) leads() bool { return s.manifest != nil && s.Leader == s.from.name }

// findSource asks all peers except some for a manifest, and returns the leader's or else the one that ends latest. Its
// manifest is nil if there is none.
func (r *Replica) findSource(ctx context.Context, except ...*link) (best source) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan *source, len(r.links))
	for _, k := range r.links {
		if slices.Contains(except, k) {
			results <- nil
			continue
		}
		go func() {
			answer, err := r.ask(ctx, k, note{Kind: noteManifest, From: r.dir.load().ID})
			if err != nil {
				results <- nil
				return
			}
			results <- &source{answer.Manifest, k, r.clock.Wall().UnixMilli()}
		}()
	}
	for range r.links {
		s := <-results
		if s == nil {
			continue
		}
		if s.leads() {
			return *s
		} else if s.manifest != nil && (best.manifest == nil || s.End > best.End) {
			best = *s
		}
	}
	return best
}

// copyFrom makes one attempt to replace the node's data. If it fails halfway, the stored phase makes Run continue it.
func (r *Replica) copyFrom(ctx context.Context, from source, floor uint64) {
	if from.Leader == r.o.Name { // the source has not noticed that this node has stopped
		from.Leader = ""
	}
	r.status.Store(&Status{Leader: from.Leader, Joining: true, Problem: "the node is copying the data of node " + from.from.name})
	defer r.status.Store(&Status{Joining: true, Problem: "the node is opening its copy of the data"})
	r.o.OnLeader(from.Leader, from.Term) // clients of this node are relayed during the copy
	c := copier{Replica: r, source: from, ctx: ctx, segmentBytes: uint64(r.Identity().SegmentBytes)}
	err := c.run(floor)
	r.o.OnLeader("", from.Term)
	if err != nil && ctx.Err() == nil {
		r.logger.Warn("the copy was interrupted, and will be continued", "from", from.from.name, "error", err)
		sleep(ctx, reportEvery)
	}
}

// join returns when a node that has no usable data has got its copy or was removed, or when ctx ends.
func (r *Replica) join(ctx context.Context) {
	if s := r.dir.load(); s.awaitsAdmission() {
		r.logger.Info("waiting for the leader to add this node and to send it a copy of the data")
	}
	var tried []*link // the data of a source may be damaged, so the others come first after a failure
	for s := r.dir.load(); s.Phase != "" && r.removed.Load() != s.ID && ctx.Err() == nil; s = r.dir.load() {
		r.status.Store(&Status{Joining: true, Problem: "the node is waiting for a copy of the data"})
		if from := r.findSource(ctx, tried...); from.manifest != nil && from.Index >= s.Floor {
			r.copyFrom(ctx, from, s.Floor)
			tried = append(tried, from.from)
		} else if len(tried) > 0 {
			tried = nil
		} else {
			sleep(ctx, reportEvery)
		}
	}
}

// catchUp copies the data of another node. If no node can serve it soon, the node keeps its own data and
// returns to Raft, where its vote may be needed.
func (r *Replica) catchUp(ctx context.Context, behind behindError) {
	r.logger.Info("this node catches up with a copy", "reason", behind.why)
	for began := time.Now(); time.Since(began) < retryOpenAfter && ctx.Err() == nil; sleep(ctx, reportEvery) {
		if from := r.findSource(ctx); from.manifest != nil && from.Index >= behind.floor {
			r.copyFrom(ctx, from, behind.floor)
			return
		}
	}
}

// repair replaces a damaged log by a copy. If there is no leader, it returns after a while with nothing changed, so that
// the node tries its own log again.
//
// The node cannot know what it has confirmed, so it takes the floor from a leader's last entry. That leader may have
// been replaced without knowing it, so the node also waits until it has committed a later entry of its term.
func (r *Replica) repair(ctx context.Context, cause error) {
	if d, ok := errors.AsType[*mmaplog.DamageError](cause); ok { // its own text advises a single broker
		cause = fmt.Errorf("%s is damaged at byte %d: %s", d.File, d.Offset, d.What)
	}
	if !r.damaged.Swap(true) {
		r.logger.Error("this node cannot go on with its data, and asks the cluster for a new copy", "reason", cause)
	}
	r.status.Store(&Status{Joining: true, Problem: "the node's log is damaged or missing, and it is waiting for a copy"})
	var claim *manifest
	for began := time.Now(); time.Since(began) < retryOpenAfter && ctx.Err() == nil; sleep(ctx, reportEvery) {
		switch from := r.findSource(ctx); {
		case !from.leads():
		case claim == nil || claim.SourceTerm != from.SourceTerm:
			claim = from.manifest
		case from.Term == claim.SourceTerm && from.Index > claim.LastIndex:
			r.copyFrom(ctx, from, claim.LastIndex)
			return
		}
	}
}

// startOver gives up the node's ID. The leader then replaces that ID, and the node joins as a new member.
func (r *Replica) startOver(cause error) error {
	r.logger.Error("this node gives up its ID, and joins its cluster again as a new member", "reason", cause)
	return r.dir.startOver()
}
