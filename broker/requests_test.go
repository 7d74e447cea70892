package broker

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

// Every request of the protocol has a row in the table, but for those that the document says are not served yet.
func TestEveryRequestHasARow(t *testing.T) {
	unserved := map[protocol.Opcode]bool{protocol.OpReject: true}
	rows := newRequests()
	for _, code := range protocol.Opcodes() {
		row := &rows[code]
		if want := code < 0x80 && code != protocol.OpHello && code != protocol.OpLogin && !unserved[code]; (row.read != nil) != want || (row.decide != nil) != want {
			t.Errorf("%s is served: %t; it has a row: %t, %t", code, want, row.read != nil, row.decide != nil)
		}
	}
}

// A request that appends more than it was promised is found by any test that makes it.
func TestAppendingWithoutAPromise(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	r.e.requests[protocol.OpCreateTopic].worst = nil
	id := c.start(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1})
	if a := c.wait(id); a.Status != protocol.StoreFailed || r.e.Err() == nil {
		t.Errorf("%s, %v", a.Status, r.e.Err())
	}
}

// Requests that each speak of a thousand dead letters do not share a hold of the section.
func TestRetriesOfDeadLettersHaveAHoldEach(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("jobs", "x")
	c.pop(popRequest(c.register("g", "w").Session, "jobs", 1))
	body := (&protocol.DeadRequest{Group: "g", Topic: "jobs", Entries: make([]protocol.DeadRef, protocol.MaxDeadEntries)}).Append(nil)
	for _, code := range []protocol.Opcode{protocol.OpRetryDead, protocol.OpDropDead} {
		before := r.e.locked.sections
		for i := range 3 {
			h := protocol.Header{Version: protocol.Version, Opcode: code, RequestID: uint64(code)<<8 | uint64(i) | 1<<20, BodyLen: uint32(len(body))}
			if !r.loop.Frame(c, h, body) {
				t.Fatal("the engine has no room")
			}
		}
		r.loop.Flush(c)
		if n := r.e.locked.sections - before; n < 3 {
			t.Errorf("3 %s took %d holds of the section", code, n)
		}
	}
}

// Who adds a request decides whether it is an action, which the log of actions notes, or not: then it stands here.
func TestEveryRequestIsAnActionOrNot(t *testing.T) {
	reads := []protocol.Opcode{
		protocol.OpPeek, protocol.OpFindMessage, protocol.OpListLeases, protocol.OpListSessions, protocol.OpListStalled, protocol.OpShowAttempts, protocol.OpListDead,
		protocol.OpListDelayed, protocol.OpListTopics, protocol.OpListTopicRules, protocol.OpListGroups, protocol.OpShowGroup, protocol.OpListBacklog, protocol.OpStats,
		protocol.OpListActions, protocol.OpMeasureGroup, protocol.OpListUsers, protocol.OpListKeys,
		protocol.OpReadBackup, protocol.OpEndBackup, protocol.OpQueryOffset,
	}
	// What a client does with its own messages, leases and sessions.
	own := []protocol.Opcode{
		protocol.OpSend, protocol.OpPop, protocol.OpAck, protocol.OpChangeInvisible, protocol.OpCheckpoint,
		protocol.OpRegister, protocol.OpHeartbeat, protocol.OpUnregister, protocol.OpProgress,
		protocol.OpJoinTopic, protocol.OpGiveUpQueues, protocol.OpPull, protocol.OpCommitOffset,
	}
	rows := newRequests()
	for _, code := range protocol.Opcodes() {
		if rows[code].decide == nil {
			continue
		}
		if other := slices.Contains(reads, code) || slices.Contains(own, code); (rows[code].action != "") == other {
			t.Errorf("%s: its action is %q. If it changes something for others than its sender, it has one in the table; else it stands in this test",
				code, rows[code].action)
		}
	}
}
