package replica

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// network carries frames between nodes. It delays every frame, and can lose, repeat and reorder them, and cut or stall
// each direction between two nodes.
type network struct {
	c       *cluster
	running sync.WaitGroup
	closed  chan struct{}
	totals  sync.Map // see progress

	mu       sync.Mutex
	wires    map[wire]chan packet
	cut      map[[2]*node]bool
	stalled  map[[2]*node]chan struct{}            // frames wait until the channel is closed
	starved  *node                                 // gets no frames with entries, unless it is nil
	maxBytes int                                   // longer frames with entries are lost, unless it is 0
	rewrite  func(from *node, frame []byte) []byte // changes each frame, unless it is nil
	percent  int                                   // of the frames are lost, and as many are overtaken or repeated
	// bytesPerSecond limits each lane with entries, unless it is 0. Its connection then breaks after breakAfterBytes of a
	// frame, unless that is 0.
	bytesPerSecond, breakAfterBytes int
}

type wire struct {
	from, to *node
	lane     Lane
}

type packet struct {
	frame []byte
	due   time.Time
}

func newNetwork(c *cluster) *network {
	n := &network{c: c, wires: map[wire]chan packet{}, closed: make(chan struct{})}
	n.heal()
	return n
}

func (n *network) close() {
	close(n.closed)
	n.running.Wait()
}

func (n *network) heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.starved = nil
	for _, resume := range n.stalled {
		close(resume)
	}
	n.cut, n.stalled, n.percent, n.maxBytes = map[[2]*node]bool{}, map[[2]*node]chan struct{}{}, 0, 0
	n.bytesPerSecond, n.breakAfterBytes = 0, 0
}

func (n *network) throttle(bytesPerSecond, breakAfterBytes int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.bytesPerSecond, n.breakAfterBytes = bytesPerSecond, breakAfterBytes
}

// reportedPerByte lets small frames stand for large ones in the reports of progress.
const reportedPerByte = 2000

// transmit takes the time that a frame needs on a throttled lane, and reports whether all of it has arrived.
func (e endpoint) transmit(ctx context.Context, w wire, frameBytes int) bool {
	const stepsPerSecond = 10
	for sent := 0; ctx.Err() == nil; {
		e.mu.Lock()
		step, breakAfterBytes := e.bytesPerSecond/stepsPerSecond, e.breakAfterBytes
		e.mu.Unlock()
		if sent += step; step == 0 || sent >= frameBytes {
			return true
		}
		if breakAfterBytes != 0 && sent > breakAfterBytes {
			e.progress(w).Store(0)
			return false
		}
		time.Sleep(time.Second / stepsPerSecond)
		var r *Replica
		if w.to.locked(func() { r = w.to.replica }); r != nil {
			r.NoteProgress(w.from.name, e.progress(w).Add(int64(step)*reportedPerByte))
		}
	}
	return false
}

// progress returns the total of a wire's current connection.
func (n *network) progress(w wire) *atomic.Int64 {
	total, _ := n.totals.LoadOrStore(w, new(atomic.Int64))
	return total.(*atomic.Int64)
}

// loseLargeFrames imitates a path that drops packets above 1,400 bytes.
func (n *network) loseLargeFrames() {
	n.c.note("large frames are lost")
	n.mu.Lock()
	defer n.mu.Unlock()
	n.maxBytes = 1400
}

func (n *network) disturb(percent int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.percent = percent
}

// cutOneWay loses all frames from one node to another.
func (n *network) cutOneWay(from, to *node) {
	n.c.note("cut from %s to %s", from.name, to.name)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut[[2]*node{from, to}] = true
}

// isolate loses all frames from and to a node. Its clients still reach it.
func (n *network) isolate(x *node) {
	for _, y := range n.c.nodes {
		if y != x {
			n.cutOneWay(x, y)
			n.cutOneWay(y, x)
		}
	}
}

// stall holds all frames from and to a node until heal.
func (n *network) stall(x *node) {
	n.c.note("stall %s", x.name)
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, y := range n.c.nodes {
		for _, way := range [][2]*node{{x, y}, {y, x}} {
			if n.stalled[way] == nil {
				n.stalled[way] = make(chan struct{})
			}
		}
	}
}

// loseEntries drops the frames with entries that go to x.
func (n *network) loseEntries(x *node) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.starved = x
}

// endpoint is the Transport of one node.
type endpoint struct {
	*network
	from *node
}

func (e endpoint) Send(ctx context.Context, to string, lane Lane, frame []byte) error {
	w, rnd := wire{e.from, e.c.named(to), lane}, e.c.rnd
	if lane == Entries && !e.transmit(ctx, w, len(frame)) {
		return errors.New("the connection has broken")
	}
	p := packet{bytes.Clone(frame), time.Now().Add(rnd.upTo(2 * time.Millisecond))}
	e.from.noteVote(frame)
	e.mu.Lock()
	defer e.mu.Unlock()
	tooLarge := lane == Entries && (e.maxBytes != 0 && len(frame) > e.maxBytes || e.from.losesLargeFrames.Load() && len(frame) > 1400)
	if ctx.Err() != nil || tooLarge || lane == Entries && w.to == e.starved || e.cut[[2]*node{w.from, w.to}] || rnd.intN(100) < e.percent {
		return ctx.Err()
	}
	if e.rewrite != nil {
		p.frame = e.rewrite(e.from, p.frame)
	}
	if rnd.intN(100) < e.percent {
		late := packet{p.frame, p.due.Add(rnd.upTo(700 * time.Millisecond))}
		if e.running.Go(func() { e.deliver(w, late) }); rnd.intN(2) == 0 {
			return nil
		}
	}
	queue := e.wires[w]
	if queue == nil {
		queue = make(chan packet, 512)
		e.wires[w] = queue
		e.running.Go(func() { e.carry(w, queue) })
	}
	select {
	case queue <- p:
		return nil
	default:
		return errors.New("the peer does not read")
	}
}

// noteVote records the term and the vote that a frame shows. The node must remember them after any crash.
func (x *node) noteVote(frame []byte) {
	m := &pb.Message{}
	head, _, _ := splitFrame(frame)
	if frame[0] != raftFrame || proto.Unmarshal(head, m) != nil || m.GetType() == pb.MsgPreVote || m.GetType() == pb.MsgPreVoteResp {
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if m.GetTerm() > x.told.Term || m.GetFrom() != x.told.ID {
		x.told = state{Identity: Identity{ID: m.GetFrom()}, Term: m.GetTerm()}
	}
	switch {
	case m.GetTerm() < x.told.Term:
	case m.GetType() == pb.MsgVote:
		x.told.Vote = m.GetFrom()
	case m.GetType() == pb.MsgVoteResp && !m.GetReject():
		x.told.Vote = m.GetTo()
	}
}

func (n *network) carry(w wire, queue chan packet) {
	for {
		select {
		case p := <-queue:
			n.deliver(w, p)
		case <-n.closed:
			return
		}
	}
}

func (n *network) deliver(w wire, p packet) {
	time.Sleep(time.Until(p.due))
	n.mu.Lock()
	resume := n.stalled[[2]*node{w.from, w.to}]
	n.mu.Unlock()
	if resume != nil {
		select {
		case <-resume:
		case <-n.closed:
		}
	}
	var r *Replica
	if w.to.locked(func() { r = w.to.replica }); r == nil || r.links[w.from.name] == nil {
		return
	}
	if err := r.Receive(w.from.name, p.frame); err != nil && !w.from.mayFail.Load() {
		n.c.t.Error(err)
	}
}

// rewriteReports changes the reports of all nodes on their way.
func (n *network) rewriteReports(change func(*report)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rewrite = func(_ *node, frame []byte) []byte {
		var m note
		head, _, _ := splitFrame(frame)
		if frame[0] != noteFrame || json.Unmarshal(head, &m) != nil || m.Report == nil {
			return frame
		}
		change(m.Report)
		head, _ = json.Marshal(m)
		return append(binary.LittleEndian.AppendUint32([]byte{noteFrame}, uint32(len(head))), head...)
	}
}
