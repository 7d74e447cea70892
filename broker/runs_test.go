package broker

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// leasedRun returns a session that holds one run of three jobs of the task "charge".
func (r *rig) leasedRun() (c *conn, session uint64, sent []protocol.SendResult, held [][]byte) {
	c = r.greeted()
	session = c.register("g", "worker").Session
	sent = c.send("jobs", tagged("charge"), tagged("charge"), tagged("charge"))
	_, held = c.take(session, 3)
	if r.runMembers != 2 {
		r.t.Fatalf("the answer has %d members, want 2", r.runMembers)
	}
	return c, session, sent, held
}

func TestAMemberStoresResultsOnlyUnderItsOwnID(t *testing.T) {
	c, session, sent, held := newRig(t, nil).leasedRun()
	const serialAt, signatureAt = 56, 64
	forged := slices.Clone(held[1])
	copy(forged[serialAt:signatureAt], held[2][serialAt:])
	for request, status := range map[string]protocol.Status{
		"OUTPUT": c.emit(session, forged, 0, "forged").Status,
		"FINISH": c.finishWith(session, forged, "forged").Status,
		"ACK":    c.ack(session, held[0], forged)[1].Status,
	} {
		if status != protocol.InvalidReceipt {
			t.Errorf("%s with the id of a neighbor: %s", request, status)
		}
	}
	c.finishWith(session, held[1], "second")
	c.finishWith(session, held[2], "third")
	c.wantResult(sent[1].MessageID, protocol.ResultStored, "second")
	c.wantResult(sent[2].MessageID, protocol.ResultStored, "third")
}

func TestATailIsValidOnlyAfterItsStemInOneAck(t *testing.T) {
	c, session, _, held := newRig(t, nil).leasedRun()
	tail := held[1][protocol.ReceiptStemBytes:]
	c.ack(session, held[0])
	for where, result := range map[string]protocol.SettleResult{
		"first in the next ACK": c.ack(session, tail)[0],
		"after a bad receipt":   c.ack(session, held[0], []byte("bad"), tail)[2],
		"in a CHANGE_INVISIBLE": c.change(session, postponed(held[2], time.Second), postponed(tail, time.Second))[1],
	} {
		if result.Status != protocol.InvalidReceipt {
			t.Errorf("a tail %s: %s", where, result.Status)
		}
	}
}

func TestMessagesWithOwnLengthsKeepThemBesideRuns(t *testing.T) {
	c := newRig(t, nil).greeted()
	session := c.limited("g", protocol.GroupRules{InvisibleMs: 30_000})
	for range 2 { // the first pop finds the length only while it encodes a run
		c.send("jobs", tagged(""), asking("", 5000), tagged(""))
		var got []uint32
		for _, row := range c.pop(popRequest(session, "jobs", 3)).Rows {
			got = append(got, row.RemainingMs)
		}
		if want := []uint32{30_000, 5000, 30_000}; !slices.Equal(got, want) {
			t.Errorf("leases of %v ms, want %v", got, want)
		}
	}
	for range 2 {
		c.sendBodies("jobs", "a", "b")
		c.wantTaken(session, "a", "b")
	}
	if c.r.runMembers == 0 {
		t.Error("the connection gets no runs any more")
	}
}

func TestTaskStatisticsNameEachMemberOfARun(t *testing.T) {
	c, session, sent, held := newRig(t, nil).leasedRun()
	c.ack(session, held...)
	var a protocol.ListTasksAnswer
	c.ok(protocol.OpListTasks, 0, &protocol.ListTasksRequest{Group: "g", Topic: "jobs", Tag: "charge"}, &a)
	for i, m := range sent {
		if !slices.ContainsFunc(a.Jobs, func(j protocol.TaskJob) bool { return j.MessageID == m.MessageID }) {
			t.Errorf("job %d is missing from %+v", i, a.Jobs)
		}
	}
}

func TestTaskStatisticsCountAMemberOfARunThatBeginsWithoutATag(t *testing.T) {
	c := newRig(t, nil).greeted()
	session := c.register("g", "worker").Session
	c.send("jobs", tagged(""), tagged("charge"))
	_, held := c.take(session, 2)
	c.ack(session, held...)
	var a protocol.ListTasksAnswer
	c.ok(protocol.OpListTasks, 0, &protocol.ListTasksRequest{Group: "g", Topic: "jobs", Tag: "charge"}, &a)
	if c.r.omittedResults != 1 || len(a.Rows) != 1 || a.Rows[0].Done != 1 {
		t.Errorf("after an ack with %d omitted results, the rows are %+v", c.r.omittedResults, a.Rows)
	}
}
