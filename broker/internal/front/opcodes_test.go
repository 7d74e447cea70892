package front

import (
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

func TestHandlersFollowTheTableOfOpcodes(t *testing.T) {
	fr := openLoop(t).front
	for number := range 256 {
		code := protocol.Opcode(number)
		ofLeader := fr.Leader().Handler(code)
		byLeader, byQuery := ofLeader != nil, fr.queries[code].Decide != nil
		byFront := code == protocol.OpHello || code == protocol.OpLogin || code == protocol.OpOpenWill || code == protocol.OpWill
		switch {
		case code.IsRequest() != (byLeader || byQuery || byFront):
			t.Errorf("%s: IsRequest is %t, but leader serves it: %t, query: %t", code, code.IsRequest(), byLeader, byQuery)
		case byLeader && byQuery:
			t.Errorf("%s is served by both leader and query", code)
		case code.Writes() && !byLeader:
			t.Errorf("%s writes, but leader does not serve it", code)
		case !code.Writes() && byLeader && ofLeader.LogBytes != nil:
			t.Errorf("%s is read-only, but reserves space in the log", code)
		}
	}
}

func TestVerifyFindsAReadOnlyRequestThatAppends(t *testing.T) {
	l := openLoop(t)
	l.front.Options.Verify = true
	appending := &leader.Handler{Decide: func(*leader.Request) {
		if _, err := l.front.Tx.Write(journal.Need{Bytes: 1 << 10}, (*journal.Tx).AppendClock); err != nil {
			t.Error(err)
		}
	}}
	decide := func(code protocol.Opcode) error {
		o := &leader.Request{Handler: appending}
		o.Code, o.UserChanges = code, l.front.UserChanges.Load()
		l.decideSome([]*leader.Request{o})
		return l.front.Err()
	}
	if got := decide(protocol.OpAck); got != nil {
		t.Errorf("an ACK that appends failed the broker: %v", got)
	}
	if got := decide(protocol.OpPull); !strings.Contains(fmt.Sprint(got), "PULL appended") {
		t.Errorf("after a PULL that appends the error is %v, want one that names PULL", got)
	}
}
