// Package replica runs one node of a cluster: a broker engine whose log is replicated by go.etcd.io/raft/v3. It knows no
// sockets; a Transport carries its frames. docs/decisions/016 explains the design.
//
// The broker's log is the Raft log. The leader's engine appends records as a single broker does, and the Raft loop
// closes them into entries. Followers apply records as they arrive. No answer leaves, and no file is deleted, because of
// a record that is not committed.
//
// Nothing is undone in memory. A node that loses the lead, or whose log conflicts with the leader's, closes its engine
// and its Raft node, cuts the log, and opens both again. That is the same code as the recovery after a crash.
package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
)

// Options configure a node. All fields must be set.
type Options struct {
	Name    string
	Members []string // the names of all nodes that are members or may join, including Name
	Secret  []byte   // shared by all nodes; the key that signs receipts is derived from it at the founding
	// Broker configures each engine that the node opens. Replica.Adjust changes it.
	Broker    broker.Options
	Transport Transport

	// OnOpen is called with each engine when it has opened. The engine follows, and must not serve clients.
	OnOpen func(*broker.Engine)
	// OnLead is called when the engine leads, and must begin to serve clients. An error ends Run.
	OnLead func(*broker.Engine) error
	// OnClose is called before the engine is closed. When it returns, the engine's event loops must have ended.
	OnClose func()
	// OnLeader is called when the leader or the term changes. leader is "" while there is none. It must not block.
	OnLeader func(leader string, term uint64)
}

// Replica is one node of a cluster. Any goroutine may call its methods.
type Replica struct {
	o       Options
	logger  *slog.Logger
	clock   journal.Clock
	dataDir string
	dir     *directory

	ctx      context.Context // ends with Abort
	abort    context.CancelFunc
	links    map[string]*link
	current  atomic.Pointer[instance] // nil while the engine is not open
	status   atomic.Pointer[Status]
	counts   counts
	requests requests

	mu sync.Mutex // guards o.Broker, and orders Adjust with opening and closing
}

// New locks the data directory and checks that it can belong to this node. The caller must call Run, which unlocks it.
func New(o Options) (*Replica, error) {
	b := &o.Broker
	switch {
	case len(o.Members) < 3:
		return nil, fmt.Errorf("a cluster needs at least 3 nodes, and --cluster lists %d", len(o.Members))
	case !slices.Contains(o.Members, o.Name):
		return nil, fmt.Errorf("--cluster does not list this node, %q", o.Name)
	case cmp.Or(b.Fsync, mmaplog.SyncAlways) != mmaplog.SyncAlways:
		return nil, fmt.Errorf("a cluster needs --fsync always, not %s: a node must never forget what it has confirmed", b.Fsync)
	case b.RingBytes > maxRingBytes:
		return nil, fmt.Errorf("the log's buffer may have at most %d MiB in a cluster", maxRingBytes>>20)
	}
	if err := mmaplog.CheckSegmentBytes(b.SegmentBytes); err != nil {
		return nil, err
	}
	b.SegmentBytes = cmp.Or(b.SegmentBytes, mmaplog.DefaultSegmentBytes)
	b.Logger = cmp.Or(b.Logger, slog.New(slog.DiscardHandler))
	if b.FS == nil {
		b.FS = mmaplog.OS
	}
	dir, err := openDirectory(&o)
	if err != nil {
		return nil, err
	}
	r := &Replica{o: o, logger: b.Logger, clock: b.Clock, dataDir: b.Dir, dir: dir, links: map[string]*link{}}
	if r.clock == nil {
		r.clock = journal.SystemClock()
	}
	r.requests.last, r.requests.waiting = newNodeID(), map[uint64]chan *note{}
	r.o.Broker.SegmentBytes = dir.load().SegmentBytes
	r.ctx, r.abort = context.WithCancel(context.Background())
	r.status.Store(&Status{})
	for _, name := range o.Members {
		if name != o.Name {
			r.links[name] = newLink(name)
		}
	}
	return r, nil
}

// Identity returns what this node must tell a peer at the start of each connection.
func (r *Replica) Identity() Identity { return r.dir.load().Identity }

// Meet must be called with the Identity of the peer at the start of each connection. If it fails, the connection must
// be refused with that reason. A new node joins the cluster of a peer, or founds one when it has met all nodes.
func (r *Replica) Meet(peer Identity) error { return r.dir.meet(peer) }

// Founded returns a channel that is closed when the node knows its cluster. Until then the node sends nothing, so the
// caller must keep connecting to its peers.
func (r *Replica) Founded() <-chan struct{} { return r.dir.founded }

// Status returns the node's view of the cluster. It takes no lock. The result must not be changed.
func (r *Replica) Status() *Status { return r.status.Load() }

// Adjust changes the settings of the open engine, and of all later ones.
func (r *Replica) Adjust(a broker.Adjustable) {
	r.mu.Lock()
	defer r.mu.Unlock()
	b := &r.o.Broker
	b.Limits, b.Retention, b.Watermark, b.SnapshotBytes = a.Limits, a.Retention, a.Watermark, a.SnapshotBytes
	if n := r.current.Load(); n != nil {
		n.engine.Adjust(a)
	}
}

// Abort makes Run return without handing the lead over or writing anything more, as a kill would.
func (r *Replica) Abort() { r.abort() }

// Receive handles a frame from the member with a name. It blocks while the log has no room for the frame's records, and
// does not keep the frame. An error means that the frame is invalid.
func (r *Replica) Receive(from string, frame []byte) error {
	k := r.links[from]
	if k == nil {
		return fmt.Errorf("--cluster does not list node %q", from)
	}
	if len(frame) > 0 && frame[0] == noteFrame {
		return r.receiveNote(k, frame)
	}
	m, err := parseFrame(frame)
	if err != nil {
		return fmt.Errorf("a message from node %q is invalid: %w", from, err)
	}
	n := r.current.Load()
	if n == nil || m.GetTo() != n.opens.ID || m.GetFrom() == n.opens.ID {
		return nil // the sender will repeat it, or means a node that had this name before
	}
	if len(m.Entries) == 0 {
		select {
		case n.inbox <- received{from: k, message: m}:
		case <-n.ctx.Done():
		}
		return nil
	}
	if n.store.AwaitRoom(n.ctx, len(frame)) != nil {
		return nil
	}
	done := make(chan struct{}, 1)
	select {
	case n.appends <- received{k, m, done}:
		<-done
	case <-n.ctx.Done():
	}
	return nil
}

// lastMessageTime is how long a node that shuts down tries to send its last messages, such as its vote for its
// successor.
const lastMessageTime = 250 * time.Millisecond

// Run runs the node until ctx ends, and then shuts it down gracefully: a leader first hands the lead over, for which the
// transport must still work. It returns an error if the node cannot go on.
func (r *Replica) Run(ctx context.Context) error {
	defer r.dir.close()
	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(r.ctx, cancel)
	var running sync.WaitGroup
	last := make(chan struct{})
	for _, k := range r.links {
		for lane := range k.lanes {
			running.Go(func() { k.run(r.ctx, last, r.o.Transport, Lane(lane)) })
		}
	}
	defer func() {
		cancel()
		close(last)
		timer := time.AfterFunc(lastMessageTime, r.abort)
		running.Wait()
		timer.Stop()
		r.abort()
	}()
	select {
	case <-r.dir.founded:
		running.Go(func() { r.sendReports(ctx) })
	case <-ctx.Done():
	}
	for ctx.Err() == nil && r.ctx.Err() == nil {
		if r.dir.load().Phase != "" {
			r.status.Store(&Status{Joining: true})
			r.join(ctx)
			continue
		}
		err := r.runEngine(ctx)
		if s := r.dir.load(); needsNewCopy(err) && s.Members.hasVoterBesides(s.ID) {
			r.logger.Error("this node cannot go on with its data, and asks the cluster for a new copy", "reason", err)
			if err := r.dir.startOver(); err != nil {
				return err
			}
		} else if errors.Is(err, mmaplog.ErrRestorePending) {
			r.logger.Error("this node cannot open its log yet", "error", err)
			sleep(ctx, answerTime)
		} else if err != errReopen {
			return err
		}
		r.counts.reopens.Add(1)
		if r.dir.fs == mmaplog.OS {
			runtime.GC() // free the old state before the new one is loaded
		}
	}
	return nil
}

// needsNewCopy reports whether an error means that the node's data is damaged or out of date.
func needsNewCopy(err error) bool {
	_, damaged := errors.AsType[*mmaplog.DamageError](err)
	_, unanchored := errors.AsType[*mmaplog.AnchorError](err)
	_, uncovered := errors.AsType[*journal.UncoveredError](err)
	return damaged || unanchored || uncovered || errors.Is(err, errStartOver)
}

// runEngine opens the engine, runs the Raft loop, and closes the engine.
func (r *Replica) runEngine(stop context.Context) (err error) {
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	n, err := r.open(ctx)
	if n.engine == nil {
		return err
	}
	if err == nil {
		r.o.OnOpen(n.engine)
		err = n.run(stop.Done())
		cancel()
		n.ended.Done()
		r.setClosed()
		if n.lead != nil {
			n.lead.takeOver.Wait()
			if err == errReopen {
				r.logger.Info("this node no longer leads", "term", n.lead.term)
			}
		}
		r.o.OnClose()
	}
	if r.ctx.Err() != nil {
		n.engine.Abort()
		return nil
	}
	if err != nil {
		n.engine.Abort()
	} else {
		err = n.engine.Close()
	}
	if err == nil || err == errReopen {
		err = cmp.Or(n.storeCut(), err)
	}
	return err
}

func (r *Replica) setClosed() {
	r.mu.Lock()
	r.current.Store(nil)
	r.mu.Unlock()
	term := r.dir.load().Term
	r.status.Store(&Status{Term: term})
	r.o.OnLeader("", term)
}

// open opens the engine and the Raft node. The instance has an engine if that is open, even after an error. The error
// is errReopen if the log ends in the middle of an entry, as it may after a crash.
func (r *Replica) open(ctx context.Context) (n *instance, err error) {
	n = &instance{
		progress: &progress{ctx: ctx, opens: r.dir.load(), kick: make(chan struct{}, 1)}, r: r,
		inbox: make(chan received, queuedMessages), appends: make(chan received), calls: make(chan func() error, maxMembers),
		peers: map[uint64]*peerState{},
	}
	n.ended.Add(1)
	r.mu.Lock()
	defer r.mu.Unlock()
	o := r.o.Broker
	o.Quorum = n
	if n.engine, err = broker.Open(o); err != nil {
		return n, err
	}
	log, base := n.engine.Log(), n.opens.Base
	if n.opens.Cut != 0 || base == 0 {
		base = cmp.Or(base, log.Appended())
		if err := r.dir.update(func(s *state) { s.Cut, s.Base, s.ReceiptKey = 0, base, n.store.ReceiptKey() }); err != nil {
			return n, err
		}
	}
	lastEntry, snapshot := n.store.Opened()
	onDamage := func(position uint64) { go n.restoreFrom(position, position+1) }
	if n.entries, err = openEntryLog(log, base, lastEntry, onDamage); err != nil {
		return n, fmt.Errorf("the last Raft entry cannot be read: %w: %w", err, errStartOver)
	}
	if n.entries.log.Appended() > n.entries.last.end() {
		return n, errReopen
	}
	if err := n.startRaft(snapshot); err != nil {
		return n, err
	}
	r.current.Store(n)
	return n, nil
}

// storeCut has the next open discard the conflicting entries, or the records that no entry has closed.
func (n *instance) storeCut() error {
	cut := cmp.Or(n.cut, n.entries.last.end())
	if cut >= n.entries.log.Appended() {
		return nil
	}
	n.r.logger.Info("records that were never committed are discarded", "from", cut, "to", n.entries.log.Appended())
	return n.r.dir.update(func(s *state) { s.Cut = cut })
}
