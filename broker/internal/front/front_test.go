package front

import (
	"cmp"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// openLoop returns an event loop of a node that leads and has no ticker.
func openLoop(t testing.TB) *Loop {
	nd := node.New(node.Options{Dir: testdir.New(t), Fsync: mmaplog.SyncNever, SegmentBytes: 1 << 20, RingBytes: 4 << 20, Manual: true})
	fr := New(nd)
	if err := nd.Open(fr); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nd.Abort)
	if err := fr.Lead(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(fr.Leader().Stop)
	return fr.NewLoop(func() {})
}

// write appends records and waits until they are stable.
func write(t testing.TB, l *Loop, do func(*journal.Tx)) {
	_, err := l.front.Write(journal.Need{Bytes: node.SmallRecordBytes}, func(tx *journal.Tx) error { do(tx); return nil })
	if err = cmp.Or(err, l.front.Log.Sync()); err != nil {
		t.Fatal(err)
	}
}

// bufferPeer is a connection whose output is never read.
type bufferPeer struct {
	Peer
	out []byte
}

func (p *bufferPeer) Room(int) []byte    { return p.out }
func (p *bufferPeer) SetOut(b []byte)    { p.out = b }
func (p *bufferPeer) Keep(int)           {}
func (p *bufferPeer) Addr() string       { return "test" }
func (p *bufferPeer) InProcess() bool    { return true }
func (p *bufferPeer) Congested(int) bool { return false }

// A large answer may have its turn, wait for the log, and need another turn. Small answers pass it; a push does not.
func TestWhatPassesALargeAnswer(t *testing.T) {
	l, peer := openLoop(t), new(bufferPeer)
	c := &conn{peer: peer, loop: l}
	ready := func(code protocol.Opcode, size int, gate uint64) {
		frame := append(protocol.BeginFrame(nil, protocol.Header{Opcode: code, Flags: protocol.FlagAnswer, RequestID: 1}), make([]byte, size)...)
		protocol.EndFrame(frame, 0)
		c.keep(len(frame))
		l.frameReady(gatedAnswer{conn: c, frame: frame, gate: gate})
	}
	ready(protocol.OpPop, wakeBytes, l.front.Log.Appended()+1)
	l.push(c, protocol.OpSessionEnded, &protocol.SessionEnded{}, 0)
	ready(protocol.OpAck, 10, 0)
	l.Wake()
	for write(t, l, (*journal.Tx).AppendClock); l.Pending() > 0; {
		l.Wake()
	}
	var got []protocol.Opcode
	for out := peer.out; len(out) > 0; {
		h, _ := protocol.ParseHeader(out)
		got, out = append(got, h.Opcode), out[protocol.HeaderBytes+h.BodyLen:]
	}
	if want := []protocol.Opcode{protocol.OpAck, protocol.OpPop, protocol.OpSessionEnded}; !slices.Equal(got, want) {
		t.Errorf("the order is %v, want %v", got, want)
	}
}

// FuzzLogin: whatever a client sends as a log-in, it gets in by nothing but the password.
func FuzzLogin(f *testing.F) {
	f.Add("n,,n=root,r=abc", "c=biws,r=abc,p=AAAA")
	f.Add("y,a=other,n=root,r=abc", "c=eSws,r=abc,p=")
	f.Add("p=tls-exporter,,n=root,r=abc", "c=,r=,p=")
	f.Add("n,,n=ro=2Cot,r=abc", "")
	l := openLoop(f)
	root := access.User{ID: l.front.State.Users.NextID(), Name: "root", Secret: protocol.UserSecret{
		Iterations: 4096, Salt: make([]byte, 16), StoredKey: make([]byte, 32), ServerKey: make([]byte, 32),
	}}
	write(f, l, func(tx *journal.Tx) { tx.Append(root.Record(codec.OpCreate)) })
	f.Fuzz(func(t *testing.T, first, last string) {
		c, o := &conn{peer: new(bufferPeer)}, new(leader.Request)
		for _, text := range []string{first, last, last} {
			if !l.loginStep(c, o, text) {
				return
			}
			var a protocol.LoginAnswer
			if err := a.Decode(o.Body); err != nil || a.Done || c.user != 0 {
				t.Fatalf("user %d, done %t, %v", c.user, a.Done, err)
			}
		}
		t.Error("three steps of a log-in")
	})
}
