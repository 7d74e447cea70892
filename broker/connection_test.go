package broker

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func TestANewerConnectionSupersedesTheOlderOne(t *testing.T) {
	r := newRig(t, nil)
	old, other := r.numbered(7, 1), r.numbered(8, 1)
	old.createTopic("jobs", 1)
	session := old.register("g", "a").Session
	waiting := popRequest(session, "jobs", 1)
	waiting.AwaitMs = 60_000
	old.start(protocol.OpPop, 0, waiting)

	newer := r.numbered(7, 3)
	if old.failed != protocol.Timeout || other.failed != protocol.OK {
		t.Fatalf("the older connection has ended with %v, and another client's with %v", old.failed, other.failed)
	}
	newer.sendBodies("jobs", "x")
	if got := newer.pop(popRequest(session, "jobs", 1)); len(got.Rows) != 1 {
		t.Error("the pop of the older connection has taken the message")
	}

	for _, number := range []uint64{2, 3} {
		late := r.greeted()
		if late.start(protocol.OpHello, 0, numberedHello(7, number)); late.failed != protocol.Timeout {
			t.Errorf("connection %d was accepted beside connection 3", number)
		}
		late.close()
	}
	if status, _ := newer.refusal(protocol.OpHello, numberedHello(9, 1)); status != protocol.Invalid {
		t.Errorf("a second client id is answered with %v", status)
	}
	if newer.failed != protocol.OK {
		t.Errorf("the newest connection has ended with %v", newer.failed)
	}
	newer.close()
	r.numbered(7, 1) // the broker has forgotten the client
}

// A worker finishes a request of connection 1 while connection 2 has come and gone.
func TestAHelloWaitsForTheWritesOfOlderConnections(t *testing.T) {
	r := newRig(t, nil)
	first := r.numbered(7, 1)
	first.createTopic("jobs", 1)
	first.register("g", "a")
	busy := make(chan struct{})
	r.e.node.FindWorkers.Add(nil, func() { <-busy })
	first.start(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToTime, At: 1})

	second, third := r.greeted(), r.greeted()
	second.start(protocol.OpHello, 0, numberedHello(7, 2))
	hello := third.start(protocol.OpHello, 0, numberedHello(7, 3))
	for range 3 {
		r.loop.Wake()
	}
	_, answered := third.peekAnswer(hello)
	close(busy)
	if answered || first.failed != protocol.Timeout || second.failed != protocol.Timeout {
		t.Fatalf("answered early: %v; the older connections have ended with %v and %v", answered, first.failed, second.failed)
	}
	if a := third.wait(hello); a.Status != protocol.OK {
		t.Errorf("HELLO is answered with %v", a.Status)
	}
}

// congestedRig has so many MiB of messages in the topic jobs, while other connections hold much.
func congestedRig(t *testing.T, mebibytes int) *rig {
	r := largeRig(t)
	r.unread = 1 << 30
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	for range mebibytes {
		c.send("jobs", slices.Repeat([]codec.Message{{Body: make([]byte, 16<<10)}}, 64)...)
	}
	return r
}

func TestAnswersGrowWithWhatIsRead(t *testing.T) {
	r := congestedRig(t, 12)
	c := r.dial()
	session := c.register("g", "c").Session
	peek := func(c *conn) int {
		var a protocol.PeekAnswer
		c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "jobs", Max: 256}, &a)
		return len(a.Rows)
	}
	if n := peek(c); n != 3 {
		t.Errorf("the first PEEK has %d messages of 16 KiB", n)
	}
	var sizes []int
	for all := 0; all < 10*64 && len(sizes) < 100; all += sizes[len(sizes)-1] {
		sizes = append(sizes, len(c.pop(popRequest(session, "jobs", 256)).Rows))
	}
	if sizes[0] != 3 || sizes[len(sizes)-1] != 63 || !slices.IsSorted(sizes) {
		t.Errorf("the pops have %v messages", sizes)
	}
	r.unread = 0
	if peeked, popped := peek(r.dial()), len(r.dial().pop(popRequest(session, "jobs", 256)).Rows); peeked != 63 || popped != 63 {
		t.Errorf("%d and %d messages while little is unread", peeked, popped)
	}
}

// The pops of a client that does not read are out of the way of others, and are answered whatever comes.
func TestPopsThatAreSetAside(t *testing.T) {
	for want, then := range map[protocol.Status]func(other *conn, session uint64){
		protocol.OK: func(*conn, uint64) {},
		protocol.Empty: func(other *conn, session uint64) {
			for other.call(protocol.OpPop, 0, popRequest(session, "jobs", 256)).Status == protocol.OK {
			}
		},
		protocol.TopicNotFound: func(other *conn, _ uint64) {
			other.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
		},
		protocol.SessionNotFound: func(other *conn, session uint64) {
			other.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: session}, nil)
		},
	} {
		t.Run(want.String(), func(t *testing.T) {
			r := congestedRig(t, 1)
			stuck := r.dial()
			session := stuck.register("g", "c").Session
			var ids []uint64
			for range 8 {
				ids = append(ids, stuck.start(protocol.OpPop, 0, popRequest(session, "jobs", 256)))
			}
			r.commit()
			r.advance(time.Second)
			x := r.e.leader().Inspect()
			timed, listed := x.Timed, x.InLine > 0
			sec := r.e.enter()
			leased := sec.State.Leases.Unsettled()
			sec.Unlock()
			if leased != 3 || timed || listed {
				t.Fatalf("%d messages are leased; ticks look at the other pops: %t, new messages do: %t", leased, timed, listed)
			}
			then(r.dial(), session)
			for range 2 * len(ids) {
				stuck.read()
				r.advance(leader.FineTick)
				r.commit()
			}
			for _, id := range ids[1:] {
				if a, ok := stuck.peekAnswer(id); !ok || a.Status != want {
					t.Errorf("pop %d: answered %t, %s", id, ok, a.Status)
				}
			}
		})
	}
}

func TestEachOfACrowdIsServedWhenItReads(t *testing.T) {
	r := congestedRig(t, 1)
	second := map[*conn]uint64{}
	for i := range 200 {
		c := r.dial()
		pop := popRequest(c.register(fmt.Sprint("g", i), "c").Session, "jobs", 256)
		c.start(protocol.OpPop, 0, pop)
		second[c] = c.start(protocol.OpPop, 0, pop)
		r.commit()
	}
	r.advance(time.Second)
	for c, id := range second {
		if _, ok := c.peekAnswer(id); ok {
			t.Fatal("a client that has not read got a second answer")
		}
	}
	r.advance(time.Second)
	for c, id := range second {
		if a := c.wait(id); a.Status != protocol.OK {
			t.Fatalf("status %s", a.Status)
		}
	}
}

func TestNewerPopsDoNotTakeTheRoomOfOlderOnes(t *testing.T) {
	r := congestedRig(t, 4)
	c := r.dial()
	session := c.register("g", "c").Session
	c.sendBodies("seldom", "x", "y")
	c.pop(popRequest(session, "seldom", 1))
	c.start(protocol.OpPop, 0, popRequest(session, "jobs", 256))
	older := c.start(protocol.OpPop, 0, popRequest(session, "seldom", 1))
	r.commit()
	r.advance(time.Second)
	c.read()
	newer := c.start(protocol.OpPop, 0, popRequest(session, "jobs", 256))
	r.commit()
	for _, id := range []uint64{older, newer} {
		if a, ok := c.peekAnswer(id); !ok || a.Status != protocol.OK {
			t.Errorf("pop %d of %d and %d: answered %t, %s", id, older, newer, ok, a.Status)
		}
	}
}

func TestAClosedConnectionThatTookNothingIsForgotten(t *testing.T) {
	r := congestedRig(t, 1)
	c := r.dial()
	pop := popRequest(c.register("g", "c").Session, "jobs", 256)
	c.start(protocol.OpPop, 0, pop)
	c.start(protocol.OpPop, 0, pop)
	r.commit()
	for range 5 {
		r.advance(leader.FineTick)
	}
	if r.inspect(nil).Still != 0 {
		t.Error("a pause of 50 ms has a client looked at seldom")
	}
	r.advance(time.Second)
	before := r.inspect(nil).Still
	r.loop.Close(c)
	if r.advance(time.Second); before != 1 || r.inspect(nil).Still != 0 {
		t.Errorf("%d connections were listed, %d are", before, r.inspect(nil).Still)
	}
}

func TestAnEmptyPeekIsNoLargeAnswer(t *testing.T) {
	c := congestedRig(t, 1).dial()
	id := c.start(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "jobs", Offset: 64, Max: 1})
	if kept := c.kept; c.wait(id).Status != protocol.OK || kept != 0 {
		t.Errorf("%d bytes were counted for it", kept)
	}
}

func largeRig(t *testing.T) *rig {
	return newRig(t, func(o *Options) { o.SegmentBytes, o.RingBytes = 64<<20, 64<<20 })
}

// waitingCrowd is connections, each of a group of its own, for whose pops a large message has just come.
func waitingCrowd(r *rig) (crowd []*conn, sessions []uint64) {
	for i := range 100 {
		c := r.dial()
		crowd, sessions = append(crowd, c), append(sessions, c.register(fmt.Sprint("g", i), "c").Session)
		c.parkPop(sessions[i], "large")
	}
	r.commit()
	r.startSend("large", 1<<20)
	return crowd, sessions
}

func isUnanswered(c *conn) bool { return len(c.out) == 0 }

func TestOthersPassACrowdOfLargeAnswers(t *testing.T) {
	t.Parallel()
	for name, size := range map[string]int{"a small answer": 100, "a large one to a client that reads": 1 << 20} {
		t.Run(name, func(t *testing.T) {
			r := largeRig(t)
			other := r.dial()
			session := other.register("other", "c").Session
			other.send("jobs", codec.Message{Body: make([]byte, size)})
			other.pop(popRequest(session, "jobs", 1))
			id := other.parkPop(session, "jobs")
			crowd, _ := waitingCrowd(r)
			r.loop.Wake()
			r.startSend("jobs", size)
			for range 3 {
				r.loop.Wake()
			}
			if a, ok := other.peekAnswer(id); !ok || a.Status != protocol.OK {
				t.Error("the other client waits behind the crowd")
			}
			if n := r.loop.Pending(); n < len(crowd)-5 {
				t.Errorf("%d answers of %d are owed after four wake-ups", n, len(crowd))
			}
			for len(r.woken) > 0 {
				<-r.woken
				r.loop.Wake()
			}
			if i := slices.IndexFunc(crowd, isUnanswered); i >= 0 {
				t.Errorf("client %d got nothing, and nobody wakes the loop", i)
			}
		})
	}
}

func TestAnswersThatWaitForTheirTurn(t *testing.T) {
	r := largeRig(t)
	crowd, sessions := waitingCrowd(r)
	r.loop.Wake()
	closed, ended, other := crowd[50], crowd[51], r.dial()
	if !isUnanswered(closed) || !isUnanswered(ended) {
		t.Fatal("they have had their turn")
	}
	r.loop.Close(closed)
	again := other.start(protocol.OpPop, 0, popRequest(sessions[50], "large", 1))
	other.start(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: sessions[51]})
	if a := other.wait(again); a.Status != protocol.OK {
		t.Errorf("what a closed connection never got was not given back: %s", a.Status)
	}
	for r.commit(); r.loop.Pending() > 0; {
		r.await()
	}
	first, _ := protocol.ParseHeader(ended.out)
	if ended.read(); first.Opcode != protocol.OpPop || len(ended.pushes) != 1 {
		t.Errorf("%s came first, and there are %d pushes", first.Opcode, len(ended.pushes))
	}
	if n := r.inspect(nil).Unencoded; n != 0 || ended.kept != 0 || other.kept != 0 {
		t.Errorf("%d, %d and %d bytes are counted still", n, ended.kept, other.kept)
	}
}

// Later clients rely on these answers when they meet this release.
func TestHelloChoosesTheNewestCommonVersion(t *testing.T) {
	r := newRig(t, nil)
	for _, newest := range []uint8{1, 2, 3, 255} {
		c := r.dial()
		var hello protocol.HelloAnswer
		c.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: 1, MaxVersion: newest}, &hello)
		if hello.Version != min(newest, 3) {
			t.Errorf("the versions 1 to %d get version %d", newest, hello.Version)
		}
		c.sendBodies("jobs", "job")
	}
	r.dial().wantRefusal(protocol.OpHello, &protocol.HelloRequest{MinVersion: 4, MaxVersion: 255}, protocol.Unsupported, "this broker speaks 1 to 3")
}
