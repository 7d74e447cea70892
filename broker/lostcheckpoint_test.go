package broker

import (
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func TestACheckpointIsSavedForAGrantLostInACrash(t *testing.T) {
	// begin pops two jobs, crashes the broker without the grant, and saves a checkpoint with the second job.
	begin := func(t *testing.T) (r *rig, session uint64, receipt []byte) {
		r = newRig(t, nil)
		c, session := r.keyed(protocol.GroupRules{})
		c.takes(session, 1)
		c.sendBodies("jobs", "first", "second")
		r.commit()
		beforeGrant := r.e.Log().Appended()
		receipt = c.takes(session, 2, "first", "second")[1]
		r.commit()
		r.e.Abort()
		(&randomHistory{rig: r}).cut(beforeGrant)
		r.open()

		var saved protocol.AckAnswer
		request := protocol.CheckpointRequest{Session: session, Receipt: receipt, Data: []byte("page 7")}
		r.dial().ok(protocol.OpCheckpoint, 0, &request, &saved)
		if res := saved.Results[0]; res.Status != protocol.OK {
			t.Fatalf("checkpoint: %s %s", res.Status, res.Reason)
		}
		r.restart()
		return r, session, receipt
	}
	wantCheckpoint := func(r *rig) {
		r.t.Helper()
		c := r.dial()
		p := c.pop(popRequest(c.register("g", "a").Session, "jobs", 10))
		got := map[string]string{}
		for i := range p.Rows {
			got[c.bodyOf(&p, i)] = string(p.Rows[i].Checkpoint)
		}
		if len(got) != 2 || got["first"] != "" || got["second"] != "page 7" {
			r.t.Errorf("the next worker gets the checkpoints %q", got)
		}
	}

	t.Run("the next worker gets it", func(t *testing.T) {
		r, _, _ := begin(t)
		r.take()
		r.restart()
		wantCheckpoint(r)
	})
	t.Run("the holder can still renew", func(t *testing.T) {
		r, session, receipt := begin(t)
		renewal := protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, InvisibleMs: 60_000}
		if res := r.dial().change(session, renewal)[0]; res.Status != protocol.OK {
			t.Fatalf("renewal: %s %s", res.Status, res.Reason)
		}
		wantCheckpoint(r)
	})
	t.Run("the holder can still ack", func(t *testing.T) {
		r, session, receipt := begin(t)
		c := r.dial()
		if res := c.ack(session, receipt)[0]; res.Status != protocol.OK {
			t.Fatalf("ack: %s %s", res.Status, res.Reason)
		}
		c.takes(session, 10, "first")
	})
}
