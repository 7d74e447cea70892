package broker

import (
	"fmt"
	"runtime"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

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

// startSend has a message committed, and gives the loop no wake-up.
func (r *rig) startSend(topic string, size int) {
	r.dial().start(protocol.OpSend, 0, &protocol.SendRequest{Topic: topic, Queue: protocol.AnyQueue, Messages: [][]byte{encoded(r.t, string(make([]byte, size)))}})
	for r.e.Log().Committed() < r.e.Log().Appended() {
		r.e.Log().Kick()
		runtime.Gosched()
	}
}

func isUnanswered(c *conn) bool { return len(c.out) == 0 }

func TestOthersPassACrowdOfLargeAnswers(t *testing.T) {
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
