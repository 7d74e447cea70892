package broker

import (
	"fmt"
	"math"
	"testing"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/protocol"
)

func TestARefusedCancelCancelsInNoGroup(t *testing.T) {
	const groups = 100
	r := newRig(t, nil)
	c := r.dial()
	c.createTopic("jobs", 1)
	for i := range groups {
		c.pop(popRequest(c.register(fmt.Sprint("g", i), "w").Session, "jobs", 1))
	}
	cancel := &protocol.CancelRequest{MessageID: c.sendBodies("jobs", "x")[0].MessageID}
	r.commit()

	// The buffer has room for the record of one group, but not for those of all groups.
	taken := r.e.Log().RingFree() - node.SmallRecordBytes
	r.e.node.Journal.Promise(taken, math.MaxInt64)
	status, why := c.refusal(protocol.OpCancel, cancel)
	r.e.node.Journal.Return(taken)
	if n := c.stat("messages_cancelled"); status != protocol.LimitExceeded || n != 0 {
		t.Fatalf("CANCEL got %s %q, and cancelled the message in %d groups", status, why.Message, n)
	}

	var a protocol.CancelAnswer
	c.ok(protocol.OpCancel, 0, cancel, &a)
	for _, g := range a.Groups {
		if !g.Cancelled {
			t.Errorf("the second try got %+v", g)
		}
	}
	if n := c.stat("messages_cancelled"); n != groups || len(a.Groups) != groups {
		t.Errorf("the second try names %d groups and cancelled in %d, want %d", len(a.Groups), n, groups)
	}
}

func TestARefusedRegistrationFencesNoSession(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	old := c.register("g", "a").Session
	c.register("g", "b")
	r.e.Adjust(Adjustable{Limits: Limits{Sessions: 1}})
	status, _ := c.refusal(protocol.OpRegister, &protocol.RegisterRequest{Group: "g", ConsumerID: "a"})
	if status != protocol.LimitExceeded || !r.lives(old) {
		t.Errorf("REGISTER got %s; the previous session lives: %t", status, r.lives(old))
	}

	// At the limit, a consumer can still replace its own session.
	r.e.Adjust(Adjustable{Limits: Limits{Sessions: 2}})
	if c.register("g", "a"); r.lives(old) {
		t.Error("the previous session was not fenced")
	}
}
