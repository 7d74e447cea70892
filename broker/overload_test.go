package broker

import (
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/netserver"
	"github.com/leasemq/leasemq/protocol"
)

// halfBuffer returns a SEND of which the buffer of a rig's log has room for only one.
func halfBuffer(t *testing.T) *protocol.SendRequest {
	return &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: payloads(t, strings.Repeat("x", 400<<10))}
}

func TestOnlyHeartbeatsProbesAndSessionsPassASendThatWaitsForRoom(t *testing.T) {
	disk := &stallFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS = disk })
	session, other := r.dial().register("g", "a").Session, r.dial().register("g", "b").Session
	server, err := netserver.Listen(netserver.Options{
		Listen: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler),
		NewHandler: func(wake func()) netserver.Handler { return r.e.NewLoop(wake) },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	socket, err := net.Dial("tcp", server.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	socket.SetDeadline(time.Now().Add(patience))
	var lastID uint64
	write := func(code protocol.Opcode, flags protocol.Flags, body protocol.Body) {
		lastID++
		frame := body.Append(protocol.BeginFrame(nil, protocol.Header{Opcode: code, Flags: flags, RequestID: lastID}))
		protocol.EndFrame(frame, 0)
		if _, err := socket.Write(frame); err != nil {
			t.Fatal(err)
		}
	}
	expectAnswers := func(codes ...protocol.Opcode) { // in any order
		t.Helper()
		for len(codes) > 0 {
			head := make([]byte, protocol.HeaderBytes)
			if _, err := io.ReadFull(socket, head); err != nil {
				t.Fatalf("no answer to %s: %v", codes, err)
			}
			h, _ := protocol.ParseHeader(head)
			io.CopyN(io.Discard, socket, int64(h.BodyLen))
			i := slices.Index(codes, h.Opcode)
			if i < 0 || h.Status != protocol.OK {
				t.Fatalf("got %s for %s, want OK for one of %s", h.Status, h.Opcode, codes)
			}
			codes = slices.Delete(codes, i, i+1)
		}
	}

	disk.stall.Lock()
	resume := sync.OnceFunc(disk.stall.Unlock)
	defer resume()
	hello := &protocol.HelloRequest{MinVersion: protocol.Version, MaxVersion: protocol.Version}
	write(protocol.OpHello, 0, hello)
	write(protocol.OpSend, protocol.FlagCreate, halfBuffer(t))
	write(protocol.OpSend, 0, halfBuffer(t))
	write(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "jobs"}) // the SEND fails if this passes it
	write(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: other})
	write(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: session})
	write(protocol.OpHello, 0, hello)
	expectAnswers(protocol.OpHello, protocol.OpHeartbeat, protocol.OpHello)
	if _, live := r.e.node.State.Sessions.Live(other); live {
		t.Error("UNREGISTER waits behind the SEND")
	}
	resume()
	expectAnswers(protocol.OpSend, protocol.OpUnregister, protocol.OpSend, protocol.OpDeleteTopic)
}

// offerSend reports whether the loop has room for a SEND of so many bytes. If so, the loop decides it.
func (c *conn) offerSend(t *testing.T, bodyBytes int) bool {
	send := &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: payloads(t, strings.Repeat("x", bodyBytes))}
	h, body := frameOf(protocol.OpSend, send)
	defer c.r.loop.Flush(c)
	return c.r.loop.Frame(c, h, body)
}

func TestALargeSendFindsRoomWheneverASmallOneDoes(t *testing.T) {
	const smallBytes, largeBytes = 1 << 10, 32 << 10
	// fill returns how many sends fit beside a stalled disk. The one with the index large is a large one.
	fill := func(large int) (accepted int) {
		disk := &stallFS{FS: unsyncedFS{mmaplog.OS}}
		c := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes, o.RingBytes = disk, 4<<20, 1<<20 }).dial()
		c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
		disk.stall.Lock()
		defer disk.stall.Unlock()
		for accepted != large && c.offerSend(t, smallBytes) || accepted == large && c.offerSend(t, largeBytes) {
			accepted++
		}
		return accepted
	}
	if small := fill(-1); fill(small-1) != small {
		t.Errorf("%d small sends find room, but not a large one in place of the last", small)
	}
}

func TestSendsFillLittleOfTheBufferUntilTheLogHasProvedFast(t *testing.T) {
	const sendBytes = 1 << 20
	disk := &stallFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes, o.RingBytes = disk, 64<<20, 32<<20 })
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	fill := func() (accepted int) {
		defer r.commit()
		disk.stall.Lock()
		defer disk.stall.Unlock()
		for accepted < 32 && r.dial().offerSend(t, sendBytes) { // one connection would exceed its credit
			accepted++
		}
		return accepted
	}
	r.advance(time.Second)
	if first, second := fill(), fill(); first != 8 || second != 8 {
		t.Errorf("%d and %d sends of 1 MiB find room, want 8", first, second)
	}
	if granted := r.loop.AsideBytes(); granted < 12<<20 {
		t.Errorf("waiting sends get only %d bytes of memory in return", granted)
	}
	r.advance(time.Second)
	if accepted := fill(); accepted < 16 || accepted > 17 {
		t.Errorf("%d sends of 1 MiB find room after the log has stored 16 MiB in a second", accepted)
	}
}

func TestAWaitingStepHoldsUpNoAckRenewalOrSend(t *testing.T) {
	loop := newRig(t, nil).loop
	for _, code := range []protocol.Opcode{protocol.OpAck, protocol.OpChangeInvisible, protocol.OpHeartbeat, protocol.OpSend} {
		if loop.Lane(code) == loop.Lane(protocol.OpStep) {
			t.Errorf("%s waits in the lane of STEP", code)
		}
	}
}

// A caller whose send has timed out may wait for the job by its unique key.
func TestAWaitStaysBehindTheSendOfItsJob(t *testing.T) {
	loop := newRig(t, nil).loop
	for _, code := range []protocol.Opcode{protocol.OpWait, protocol.OpEndWait} {
		if loop.Lane(code) != loop.Lane(protocol.OpSend) {
			t.Errorf("%s can pass a SEND", code)
		}
	}
}

func TestASendThatWaitsForRoomIsChargedToItsUserOnce(t *testing.T) {
	disk := &stallFS{FS: unsyncedFS{mmaplog.OS}}
	r, root, shop := limited(t, func(o *Options) { o.Internal.FS = disk })
	shop.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	session := shop.register("g", "a").Session
	send := halfBuffer(t)
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitBytes, Value: uint64(len(send.Messages[0])) * 5 / 2})

	disk.stall.Lock()
	shop.start(protocol.OpSend, 0, send)
	accepted := r.loop.Frame(shop, protocol.Header{Opcode: protocol.OpSend, RequestID: r.next + 1}, send.Append(nil))
	disk.stall.Unlock()
	if accepted {
		t.Fatal("the second send has found room")
	}
	shop.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: session}, nil)
	shop.ok(protocol.OpSend, 0, send, nil)
}
