package broker

import (
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func TestOnlyClientsOfVersion3GetTheReasonsOfRefusals(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("shop", "send topic:*", "consume group:*")
	root.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g"}, nil)
	var roots protocol.RegisterAnswer
	root.ok(protocol.OpRegister, 0, &protocol.RegisterRequest{Group: "g", ConsumerID: "a", Nonce: [16]byte{1}}, &roots)

	current, old := r.as("shop"), r.dial()
	old.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: 1, MaxVersion: 2, Features: protocol.Features}, nil)
	if got := old.login("shop", "shop"); got != protocol.OK {
		t.Fatal(got)
	}
	for _, x := range []struct {
		code    protocol.Opcode
		flags   protocol.Flags
		body    protocol.Body
		status  protocol.Status
		reason  protocol.Reason
		message string // clients of version 2 look for these words
	}{
		{protocol.OpDeleteGroup, 0, &protocol.NameRequest{Name: "g"},
			protocol.NotAllowed, protocol.ReasonNone, `user shop lacks the right "manage group:g"`},
		{protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: roots.Session},
			protocol.NotAllowed, protocol.ReasonNotGrantable, "the session belongs to another user"},
		{protocol.OpRegister, protocol.FlagCreate, &protocol.RegisterRequest{Group: "h", ConsumerID: "b", Nonce: [16]byte{2}},
			protocol.GroupNotFound, protocol.ReasonCreateDenied, `no group h, and user shop lacks the right "manage group:h" to create it`},
		{0x7e, 0, &protocol.NameRequest{},
			protocol.Unsupported, protocol.ReasonUnknownOpcode, "opcode " + protocol.Opcode(0x7e).String() + " is not served"},
	} {
		for c, reason := range map[*conn]protocol.Reason{current: x.reason, old: protocol.ReasonNone} {
			want := protocol.ErrorBody{Message: x.message, Reason: reason}
			if status, why := c.refused(x.code, x.flags, x.body); status != x.status || why != want {
				t.Errorf("%s: %s with %+v, want %s with %+v", x.code, status, why, x.status, want)
			}
		}
	}
}
