package broker

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// stats are the figures of STATS.
func (c *conn) stats() map[string]uint64 {
	c.r.t.Helper()
	var a protocol.StatsAnswer
	c.ok(protocol.OpStats, 0, nil, &a)
	figures := map[string]uint64{}
	for _, x := range a.Stats {
		figures[x.Name] = x.Value
	}
	return figures
}

// TestEveryRequestBeginsAndEnds: each type of request is counted once, and gives back its credit, whoever answers it:
// the event loop, the section, a worker, the log when it has stored something, or nobody.
func TestEveryRequestBeginsAndEnds(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "a").Session
	c.sendBodies("jobs", "x")
	c.pop(popRequest(s, "jobs", 1))
	c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "jobs", Max: 1}, nil)
	c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s}, nil)
	before := c.stats()
	for _, code := range protocol.Opcodes() {
		if code != protocol.OpStats && code != protocol.OpDrain && code != protocol.OpSessionEnded {
			c.call(code, 0, nil) // without a body: most are refused
		}
	}
	after := c.stats()
	for _, code := range protocol.Opcodes() {
		name := "requests_" + strings.ToLower(code.String())
		if code == protocol.OpDrain || code == protocol.OpSessionEnded {
			if after[name] != 0 {
				t.Errorf("%s is no request", code)
			}
			continue
		}
		if n := after[name] - before[name]; n != 1 {
			t.Errorf("%s: counted %d times", code, n)
		}
		if after[name+"_bytes_received"]-before[name+"_bytes_received"] != protocol.HeaderBytes || after[name+"_bytes_sent"] == before[name+"_bytes_sent"] {
			t.Errorf("%s: %d bytes received, %d sent", code, after[name+"_bytes_received"], after[name+"_bytes_sent"])
		}
	}
	for _, name := range []string{"send", "pop", "ack", "heartbeat", "reject", "peek"} {
		if n := after["requests_"+name+"_refused"] - before["requests_"+name+"_refused"]; n != 1 {
			t.Errorf("%s: %d refused", name, n)
		}
	}
	if x := r.inspect(c); x.Unanswered != 0 || x.OfSessions != 0 {
		t.Errorf("%d and %d bytes of credit are not given back", x.Unanswered, x.OfSessions)
	}
}

// TestWaitingCountsAsTime of a request, and one whose connection has gone is counted, too.
func TestWaitingCountsAsTime(t *testing.T) {
	disk := &faultFS{FS: mmaplog.OS}
	r := newRig(t, func(o *Options) { o.FS, o.Fsync = disk, mmaplog.SyncAlways })
	c, gone := r.dial(), r.dial()
	pop := popRequest(c.register("g", "a").Session, "jobs", 1)
	pop.AwaitMs = 60_000
	id := c.start(protocol.OpPop, protocol.FlagCreate, pop)
	r.advance(5 * time.Second)
	c.sendBodies("jobs", "x")
	c.wait(id)
	if us := c.stats()["requests_pop_us_total"]; us < 5e6 || us > 6e6 {
		t.Errorf("a pop that has waited for 5 s took %d us", us)
	}
	disk.hold.Lock()
	gone.start(protocol.OpSend, protocol.FlagCreate, &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, "y")}})
	r.loop.Close(gone)
	disk.hold.Unlock()
	r.commit()
	r.loop.Wake()
	if x := c.stats(); x["requests_send"] != 2 || x["requests_send_unanswered"] != 1 {
		t.Errorf("%d sends, %d unanswered", x["requests_send"], x["requests_send_unanswered"])
	}
}
