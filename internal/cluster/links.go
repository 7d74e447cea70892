package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/internal/cluster/peer"
	"github.com/leasemq/leasemq/internal/cluster/replica"
)

// Frames go one way, from the node that has dialed. It keeps its connections open even while it has nothing to send, so
// that the first vote of an election is not lost on a dead one. The accepting node sends only empty frames, as signs of
// life: TCP alone needs minutes to give up a cut connection, and never notices a frozen process.

const (
	pingEvery   = 500 * time.Millisecond
	pingTimeout = 3 * time.Second
	// maxRetransmissions is how often TCP may repeat a packet, which takes at least pingTimeout. Signs of life still
	// arrive if only large packets are lost. TCP would then pause for up to two minutes, even after the network's repair.
	maxRetransmissions = 4
	// redialAfter is below the election timeout, so that a restarted node hears the leader before it campaigns.
	redialAfter        = 200 * time.Millisecond
	redialAfterRefusal = time.Second
	// keptFrameBytes is the largest receive buffer that is kept for small frames.
	keptFrameBytes = 16 << 20
	// reportFoundingEvery is how often a new node says whom it waits for.
	reportFoundingEvery = 10 * time.Second
)

var purposes = map[replica.Lane]peer.Purpose{replica.Control: peer.Control, replica.Entries: peer.Entries}

type linkKey struct {
	to   string
	lane replica.Lane
}

// link is the outgoing connection for one lane to one node.
type link struct {
	linkKey
	conn atomic.Pointer[peer.Conn] // nil while there is none
}

// links implements replica.Transport. The map never changes.
type links map[linkKey]*link

func newLinks(o *Options) links {
	all := links{}
	for name := range o.Members {
		for lane := range purposes {
			if key := (linkKey{name, lane}); name != o.Name {
				all[key] = &link{linkKey: key}
			}
		}
	}
	return all
}

var (
	errNotConnected = errors.New("the node is not connected")
	errPacketsLost  = errors.New("the network loses the packets to the node")
)

// Send implements replica.Transport. A write to a node that gives no sign of life ends after pingTimeout.
func (all links) Send(ctx context.Context, to string, lane replica.Lane, frame []byte) error {
	c := all[linkKey{to, lane}].conn.Load()
	if c == nil {
		return errNotConnected
	}
	defer context.AfterFunc(ctx, func() { c.Close() })()
	err := c.Send(frame)
	if err != nil {
		c.Close()
	}
	return err
}

// keepConnected dials a link again and again until ctx ends. It logs each change, for one of the lanes.
func (n *Node) keepConnected(ctx context.Context, k *link) {
	logs, reported := k.lane == replica.Control, false
	for ctx.Err() == nil {
		next := time.Now().Add(redialAfter)
		c, err := n.endpoint.Dial(ctx, k.to, purposes[k.lane])
		if err == nil {
			if reported = false; logs {
				n.log.Info("connected to a node", "node", k.to)
			}
			k.conn.Store(c)
			err = awaitLoss(ctx, c)
			k.conn.Store(nil)
		}
		if _, refused := errors.AsType[*peer.Refusal](err); refused { // the endpoint has logged it
			next = time.Now().Add(redialAfterRefusal)
		} else if logs && !reported && ctx.Err() == nil {
			reported = true
			n.log.Warn("a node is unreachable; trying again", "node", k.to, "error", err)
		}
		select {
		case <-time.After(time.Until(next)):
		case <-ctx.Done():
		}
	}
}

// awaitLoss closes an outgoing connection when its signs of life or ctx end, or when its data does not arrive.
func awaitLoss(ctx context.Context, c *peer.Conn) (err error) {
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	for err == nil {
		_ = c.SetReadDeadline(time.Now().Add(pingTimeout))
		if _, err = c.Receive(nil); err == nil && c.Retransmissions() >= maxRetransmissions {
			_ = c.SetLinger(0) // the kernel need not deliver the rest
			err = errPacketsLost
		}
	}
	return err
}

// accept serves a connection from another node.
func (n *Node) accept(ctx context.Context, c *peer.Conn) {
	switch h := &c.Remote; h.Purpose {
	case peer.Relay:
		n.relay.Relayed(c.Stream, h.Client, h.ClientTLS)
	case peer.Console:
		n.serveConsole(ctx, c)
	default:
		n.receive(ctx, c)
	}
}

// receive passes the frames of a connection to the replica.
func (n *Node) receive(ctx context.Context, c *peer.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { c.Close() })
	var pinging sync.WaitGroup
	defer pinging.Wait()
	defer cancel()
	pinging.Go(func() {
		for c.Send() == nil {
			select {
			case <-time.After(pingEvery):
			case <-ctx.Done():
			}
		}
	})
	if c.Remote.Purpose == peer.Entries {
		c.OnProgress = func(totalBytes int64) { n.replica.NoteProgress(c.Remote.Node, totalBytes) }
		c.OnProgress(0)
	}
	for buf := []byte(nil); ; {
		frame, err := c.Receive(buf)
		if err != nil {
			return
		}
		if err := n.replica.Receive(c.Remote.Node, frame); err != nil {
			n.log.Error("closing the connection of a node", "node", c.Remote.Node, "error", err)
			return
		}
		if buf = frame; cap(buf) > max(keptFrameBytes, 4*len(frame)) {
			buf = nil
		}
	}
}

// identity is the opaque part of a handshake.
type identity struct {
	replica.Identity
	// Process is random for each start. It tells a node from a second process with its name.
	Process string `json:"process"`
}

func (n *Node) identify() []byte {
	b, _ := json.Marshal(identity{n.replica.Identity(), n.process}) // it has nothing that could fail
	return b
}

func identityOf(h *peer.Hello) (id identity, err error) {
	if json.Unmarshal(h.Opaque, &id) != nil || id.Name != h.Node {
		err = fmt.Errorf("node %s has sent an invalid identity: run the same release on all nodes", h.Node)
	}
	return id, err
}

// meet checks the other side of a handshake. Meeting all nodes founds the cluster.
func (n *Node) meet(h peer.Hello) error {
	id, err := identityOf(&h)
	if err != nil {
		return err
	}
	if c := n.links[linkKey{h.Node, replica.Control}].conn.Load(); c != nil {
		running, _ := identityOf(&c.Remote)
		ofOtherCluster := id.Cluster != "" && id.Cluster != n.replica.Identity().Cluster // Meet explains that better
		if running.Process != id.Process && !ofOtherCluster {
			return fmt.Errorf("node %s already runs at %s: stop the second process, and never start a copy of a "+
				"node's data directory", h.Node, n.endpoint.Addr(h.Node))
		}
	}
	return n.replica.Meet(id.Identity)
}

// awaitFounding says whom a new node waits for, until it knows its cluster. It also repeats its handshakes: a node that
// it has met may since have founded the cluster with a single broker's data, and only a handshake tells of that.
func (n *Node) awaitFounding(ctx context.Context) {
	for report := time.Now().Add(time.Second); ; {
		select {
		case <-n.replica.Founded():
			n.applyAccess()
			return
		case <-ctx.Done():
			return
		case <-time.After(redialAfter):
		}
		var missing []string
		for _, k := range n.links {
			if k.lane != replica.Control {
				continue
			}
			if k.conn.Load() == nil {
				missing = append(missing, k.to)
			} else if c, err := n.endpoint.Dial(ctx, k.to, peer.Control); err == nil {
				c.Close()
			}
		}
		if time.Now().After(report) {
			report = time.Now().Add(reportFoundingEvery)
			slices.Sort(missing)
			n.log.Info("waiting for nodes: a new cluster needs all of them once", "missing", strings.Join(missing, ","))
		}
	}
}
