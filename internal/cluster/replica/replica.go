// Package replica runs one node of a cluster: a broker engine whose log is replicated by go.etcd.io/raft/v3. It knows no
// sockets; a Transport carries its frames. docs/decisions/016 explains the design.
//
// The broker's log is the Raft log. The leader's engine appends records as a single broker does, and the Raft loop
// closes them into entries. Followers apply records as they arrive. No answer leaves, and no file is deleted, because of
// a record that is not committed.
//
// Nothing is undone in memory. A node that loses the lead, or whose log conflicts with the leader's, closes its engine
// and its Raft node, cuts the log, and opens both again. That is the same code as the recovery after a crash.
//
// Recovery follows three rules. A node that is only behind keeps its ID, term and vote (join.go). A node that may have
// forgotten an entry does not help to elect a leader that may lack it (doubt.go). A node deletes its data only when
// another node offers a copy that has everything that it has confirmed.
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
	"syscall"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/system/longlock"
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
	clock   journal.Clock // the machine's
	agreed  agreedClock
	dataDir string
	dir     *directory
	// baseFormat is codec.BaseFormat. Tests lower it to see the cluster agree on a newer format.
	baseFormat uint32

	ctx      context.Context // ends with Abort
	abort    context.CancelFunc
	links    map[string]*link
	current  atomic.Pointer[instance] // nil while the engine is not open
	status   atomic.Pointer[Status]
	settings atomic.Pointer[settings]
	advice   atomic.Pointer[string] // see Advice; nil while there is none
	damaged  atomic.Bool            // the node cannot open its log
	removed  atomic.Uint64          // an ID of this node that is no longer a member's
	health   health
	counts   counts
	requests requests

	reportNow chan struct{} // ends the pause between two reports

	mu longlock.Mutex // guards o.Broker, and orders Adjust with opening and closing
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
	if b.Internal.FS == nil {
		b.Internal.FS = mmaplog.OS
	}
	dir, err := openDirectory(&o)
	if err != nil {
		return nil, err
	}
	r := &Replica{o: o, logger: b.Logger, clock: b.Clock, dataDir: b.Dir, dir: dir, baseFormat: codec.BaseFormat, links: map[string]*link{}}
	if r.clock == nil {
		r.clock = journal.SystemClock()
	}
	r.agreed.Clock, r.o.Broker.Clock = r.clock, &r.agreed
	r.agreed.limit.Store(limitUnknown)
	r.reportNow = make(chan struct{}, 1)
	r.requests.last, r.requests.waiting = newNodeID(), map[uint64]chan *note{}
	r.o.Broker.SegmentBytes = dir.load().SegmentBytes
	r.ctx, r.abort = context.WithCancel(context.Background())
	r.status.Store(&Status{})
	r.settings.Store(settingsOf(b))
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
	r.settings.Store(settingsOf(b))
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
	m, records, err := parseFrame(frame)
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
	if n.awaitRoom(len(frame)) != nil {
		return nil // the sender will repeat it
	}
	done := make(chan struct{}, 1)
	select {
	case n.appends <- received{k, m, records, done}:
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
		s := r.dir.load()
		switch {
		case r.removed.Load() == s.ID:
			return errRemoved
		case s.Phase != "":
			r.join(ctx)
			continue
		}
		if err := r.recover(ctx, r.runEngine(ctx)); err != nil {
			return err
		}
		r.counts.reopens.Add(1)
		if r.dir.fs == mmaplog.OS {
			runtime.GC() // free the old state before the new one is loaded
		}
	}
	return nil
}

// recover prepares the next attempt after runEngine has ended with cause. It returns an error if the node must exit, as
// it must after any failure of the disk that is not proven damage.
func (r *Replica) recover(ctx context.Context, cause error) error {
	s := r.dir.load()
	behind, isBehind := errors.AsType[behindError](cause)
	switch alone := !s.Members.hasVoterBesides(s.ID); {
	case cause == errReopen:
	case isBehind:
		r.catchUp(ctx, behind)
	case errors.Is(cause, errStartOver) && !alone:
		return r.startOver(cause)
	case isDamage(cause) && !alone:
		r.repair(ctx, cause)
	case errors.Is(cause, mmaplog.ErrRestorePending):
		r.logger.Error("this node cannot open its log yet", "error", cause)
		sleep(ctx, answerTime)
	case !errors.Is(cause, broker.ErrStoreFailed) && (errors.Is(cause, syscall.EIO) || errors.Is(cause, syscall.EROFS)):
		return fmt.Errorf("%w: %w", broker.ErrStoreFailed, cause) // the disk has failed while no engine was open to notice
	default:
		return cause
	}
	return nil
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
		r.damaged.Store(false)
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
	if err == nil {
		if err := n.engine.Close(); err != nil {
			return err
		}
		return n.storeEnd(n.entries.log.Synced())
	}
	n.engine.Abort()
	if err == errReopen {
		err = cmp.Or(n.storeEnd(0), err)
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
	n.followers.Store(&quorum.FollowerDisks{End: noLimit})
	if n.opens.Term > 0 { // opening would create an empty log, for example on a volume that is not mounted yet
		if err := checkLogExists(r.dir.fs, r.dataDir); err != nil {
			return n, err
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	o := r.o.Broker
	o.Internal.Quorum = n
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
	lastEntry, committedBelow := n.store.Opened()
	onDamage := func(position uint64) { go n.restoreFrom(position, position+1) }
	if n.entries, err = openEntryLog(log, base, lastEntry, onDamage); err != nil {
		return n, fmt.Errorf("read the last Raft entry: %w", err)
	}
	if n.entries.log.Appended() > n.entries.last.end() {
		return n, errReopen
	}
	if err := n.startRaft(committedBelow); err != nil {
		return n, err
	}
	r.current.Store(n)
	r.reportSoon()
	return n, nil
}

// storeEnd has the next open discard the conflicting entries, or the records that no entry has closed. It also stores up
// to which position the log was flushed, unless flushed is 0.
func (n *instance) storeEnd(flushed uint64) error {
	cut, end := cmp.Or(n.cut, n.entries.last.end()), n.entries.log.Appended()
	switch {
	case cut < end:
		n.r.logger.Info("discarding the end of the log, which is incomplete or differs from the leader's", "from", cut, "to", end)
		return n.r.dir.update(func(s *state) { s.Cut, s.Flushed = cut, min(max(flushed, s.Flushed), cut) })
	case flushed != 0:
		return n.r.dir.update(func(s *state) { s.Flushed = flushed })
	}
	return nil
}
