package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// note tells the progress of a session's work on messages.
func (c *conn) note(session uint64, notes ...protocol.ProgressNote) {
	c.r.t.Helper()
	c.ok(protocol.OpProgress, 0, &protocol.ProgressRequest{Session: session, Notes: notes}, nil)
}

// TestProgress: whoever looks at a lease sees the newest note of its holder and its age, and of nobody else.
func TestProgress(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.hello(protocol.Features)
	sent := c.sendBodies("jobs", "x")[0]
	r.commit()
	s, other := c.register("g", "s").Session, c.register("g", "other").Session
	token := c.pop(popRequest(s, "jobs", 1)).Rows[0].Token
	shown := func(text string, agoMs uint64) {
		t.Helper()
		row := c.leases(protocol.ListLeasesRequest{Group: "g", Max: 1})[0]
		var found protocol.FindMessageAnswer
		c.ok(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{MessageID: sent.MessageID}, &found)
		if row.Progress != text || row.ProgressMs != agoMs || found.Groups[0].Progress != text || found.Groups[0].ProgressMs != agoMs {
			t.Errorf("%q, %d ms ago; %q, %d ms ago; want %q, %d", row.Progress, row.ProgressMs, found.Groups[0].Progress, found.Groups[0].ProgressMs, text, agoMs)
		}
	}
	at := protocol.ProgressNote{Token: token, Queue: sent.Queue, Offset: sent.Offset}
	with := func(text string, agoMs uint32) protocol.ProgressNote {
		x := at
		x.Text, x.AgoMs = text, agoMs
		return x
	}
	shown("", 0)
	c.note(s, with("page 1", 300))
	r.advance(2 * time.Second)
	shown("page 1", 2300)
	c.note(s, with("page 2", 0))
	shown("page 2", 1)
	c.note(other, with("nonsense", 0))
	shown("page 2", 1)

	r.advance(time.Second)
	c.ok(protocol.OpChangeLease, 0, &protocol.ChangeLeaseRequest{Group: "g", Topic: "jobs", Queue: sent.Queue, Offset: sent.Offset}, nil)
	if got := c.pop(popRequest(other, "jobs", 1)); len(got.Rows) != 1 {
		t.Fatalf("%+v", got)
	}
	shown("", 0) // the next holder has said nothing yet

	for want, request := range map[protocol.Status]*protocol.ProgressRequest{
		protocol.SessionNotFound: {Session: 1, Notes: []protocol.ProgressNote{at}}, protocol.Invalid: {Session: s},
	} {
		if got, _ := c.refusal(protocol.OpProgress, request); got != want {
			t.Errorf("%+v: %s", request, got)
		}
	}
}
