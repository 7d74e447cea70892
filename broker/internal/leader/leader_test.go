package leader

import (
	"bytes"
	"fmt"
	"math"
	"testing"

	"github.com/leasemq/leasemq/broker/internal/leader/waitlist"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// rig is a leader without a network. It has one client.
type rig struct {
	t    *testing.T
	ld   *Leader
	conn Conn
	gone bool
	room int
}

func newRig(t *testing.T) *rig {
	r := &rig{t: t, room: protocol.MaxPopBytes}
	r.conn = Conn{Receiver: client{r: r}, Features: protocol.Features}
	nd := node.New(node.Options{
		Dir: testdir.New(t), Fsync: mmaplog.SyncNever, SegmentBytes: 1 << 20, RingBytes: 4 << 20, Manual: true, Verify: true,
	})
	if err := nd.Open(quietFront{}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nd.Abort)
	var err error
	if r.ld, err = Lead(nd, quietFront{}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.ld.Stop)
	return r
}

// quietFront is a front without event loops. The methods that no test needs panic.
type quietFront struct{ Front }

func (quietFront) Committed()                                    {}
func (quietFront) RoomFreed()                                    {}
func (quietFront) IndexLoaded()                                  {}
func (quietFront) StoreFailed()                                  {}
func (quietFront) CallAdvance()                                  {}
func (quietFront) Tick(bool)                                     {}
func (quietFront) Push(uint64, protocol.Opcode, ...request.Push) {}

// client is the rig's client. The methods that no test needs panic.
type client struct {
	Receiver
	r *rig
}

func (c client) Gone() bool                      { return c.r.gone }
func (c client) Room(n int) int                  { return min(n, c.r.room) }
func (client) Touch(uint64)                      {}
func (client) WatchRoom()                        {}
func (client) Answer(*Pop)                       {}
func (client) Granted(int)                       {}
func (client) Login() request.Login              { return nil }
func (client) NewPop() *Pop                      { return new(Pop) }
func (client) NewAction(string) *actionlog.Entry { return new(actionlog.Entry) }

// decide decides a request, and waits until what it has appended is stable and visible.
func (r *rig) decide(code protocol.Opcode, body protocol.Body) *Request {
	r.t.Helper()
	o, b, h := new(Request), body.Append(nil), r.ld.Handler(code)
	o.Reset(request.Call{Code: code}, &r.conn)
	if o.Create = true; h.LogBytes != nil {
		o.Reserved = h.LogBytes(b)
	}
	if !o.Refused(h.Read(o, b)) {
		r.ld.Hold(func(*journal.Tx) { h.Decide(o) })
	}
	if o.Status != protocol.OK {
		r.t.Fatalf("%s: %s: %s (%v)", code, o.Status, o.Why.Message, r.ld.Err())
	}
	if err := r.ld.Log.Sync(); err != nil {
		r.t.Fatal(err)
	}
	r.ld.Lock()
	defer r.ld.Unlock()
	r.ld.Serve()
	return o
}

func (r *rig) register(group string) uint64 {
	return r.decide(protocol.OpRegister, &protocol.RegisterRequest{Group: group, ConsumerID: "worker"}).Session
}

func TestSendPopAndAckWithoutAConnection(t *testing.T) {
	r := newRig(t)
	payload, err := (&codec.Message{Body: []byte("invoice 7")}).Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	r.decide(protocol.OpSend, &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{payload}})
	session := r.register("billing")

	pop := &protocol.PopRequest{Session: session, Topic: "jobs", Max: 10}
	frame, ok := r.ld.Encode(nil, r.decide(protocol.OpPop, pop).Pop)
	var popped protocol.PopAnswer
	if !ok || popped.Decode(frame[protocol.HeaderBytes:]) != nil || len(popped.Rows) != 1 || !bytes.HasSuffix(popped.Record(0), payload) {
		t.Fatalf("the pop got %+v", popped)
	}

	acked := r.decide(protocol.OpAck, &protocol.AckRequest{Session: session, Entries: []protocol.AckEntry{{Receipt: popped.Rows[0].Receipt}}})
	if got := acked.settled[0].Status; got != protocol.OK {
		t.Errorf("the ack got %s", got)
	}
	if got := r.decide(protocol.OpPop, pop).Pop.Status; got != protocol.Empty || r.ld.State.Leases.Unsettled() != 0 {
		t.Errorf("the next pop got %s, and %d messages are unsettled", got, r.ld.State.Leases.Unsettled())
	}
}

// A worker may retry a pop whose connection was closed. Nothing would ever resume that connection, and the ticker would
// run at its fine interval for ever.
func TestAClosedConnectionHoldsNothingBack(t *testing.T) {
	r := newRig(t)
	w := r.decide(protocol.OpPop, &protocol.PopRequest{Session: r.register("g"), Topic: "jobs", Max: 1, AwaitMs: 60_000}).Pop
	r.gone, r.room = true, 0
	r.ld.Lock()
	defer r.ld.Unlock()
	r.ld.DropPops(&r.conn)
	if outcome := r.ld.pops.try(w, r.ld.NowMs()); outcome != waitlist.OutputFull || r.ld.waiting.FullConns() != 0 {
		t.Errorf("outcome %d, %d connections are held back", outcome, r.ld.waiting.FullConns())
	}
}

// A pop without an await time waits only until it can be decided, for example while its client has no room for output.
func TestAPopWithoutAwaitTimeIsAnsweredBehindALongPoll(t *testing.T) {
	r := newRig(t)
	session := r.register("g")
	long := r.decide(protocol.OpPop, &protocol.PopRequest{Session: session, Topic: "jobs", Max: 1, AwaitMs: 60_000}).Pop
	r.room = 0
	short := r.decide(protocol.OpPop, &protocol.PopRequest{Session: session, Topic: "jobs", Max: 1}).Pop
	if !short.IsWaiting() {
		t.Fatal("the pop was not held back")
	}
	r.room = protocol.MaxPopBytes
	r.ld.Lock()
	defer r.ld.Unlock()
	r.ld.ResumePops(&r.conn)
	if r.ld.Serve(); short.IsWaiting() || short.Status != protocol.Empty || !long.IsWaiting() {
		t.Errorf("the short pop got %s and waits: %t; the long poll waits: %t",
			short.Status, short.IsWaiting(), long.IsWaiting())
	}
}

func TestOnlyTheNewestProgressNotesAreKept(t *testing.T) {
	r := newRig(t)
	s := r.register("g")
	notes := make([]protocol.ProgressNote, protocol.MaxProgressNotes)
	const rounds = maxProgressNotes/protocol.MaxProgressNotes + 1
	for round := range rounds {
		for i := range notes {
			notes[i] = protocol.ProgressNote{Token: uint64(round), Offset: uint64(i), Text: fmt.Sprint(round)}
		}
		r.decide(protocol.OpProgress, &protocol.ProgressRequest{Session: s, Notes: notes})
	}
	if n := r.ld.sessions.progress.Len(); n != maxProgressNotes {
		t.Errorf("%d notes", n)
	}
	for token, want := range map[uint64]string{0: "", 1: "1", rounds - 1: fmt.Sprint(rounds - 1)} {
		if got, _ := r.ld.Progress(s, token, 0, 0, 0); got != want {
			t.Errorf("token %d has %q", token, got)
		}
	}
}

// While the log's buffer is full no event loop is woken for uneven shares. A tick goes on with them.
func TestSharesWaitForRoomInTheLog(t *testing.T) {
	r := newRig(t)
	r.decide(protocol.OpCreateTopic, &protocol.CreateTopicRequest{Name: "jobs", Queues: 512})
	for i := range 40 {
		r.decide(protocol.OpCreateGroup, &protocol.GroupRequest{Name: fmt.Sprint(i), Rules: protocol.GroupRules{Assigned: true}})
		r.decide(protocol.OpJoinTopic, &protocol.JoinTopicRequest{Session: r.register(fmt.Sprint(i)), Topic: "jobs"})
	}
	room, claims := r.ld.Log.RingBytes(), r.ld.Inspect().Claims
	r.ld.Journal.Promise(room, math.MaxInt64)
	r.ld.Hold(func(tx *journal.Tx) {
		for _, n := range tx.State.Assigned.Names() {
			r.ld.shares.RenewClaims(n, 0)
		}
		if r.ld.shares.Balance() {
			t.Error("balance asks to be called again at once")
		}
	})
	r.ld.Journal.Return(room)
	for r.ld.Tick(); r.ld.Advance(); {
	}
	if renewed := r.ld.Inspect().Claims - claims; renewed != 40 {
		t.Errorf("%d of 40 shares have renewed their claim", renewed)
	}
}
