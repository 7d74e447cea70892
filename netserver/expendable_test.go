package netserver

import (
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func TestExpendableConnectionGivesWayAtTheLimit(t *testing.T) {
	fx := start(t, Options{MaxConnections: 2}, &fake{})
	makeAllExpendable := func(want bool) {
		fx.onLoop(func(l *loop) {
			for _, p := range l.peers {
				if p.MakeExpendable() != want {
					t.Errorf("MakeExpendable must return %v", want)
				}
			}
		})
	}
	expendable := fx.greeted()
	makeAllExpendable(true)
	fx.greeted()
	fx.greeted()
	expendable.expectGoodbye(protocol.TooManyConnections)
	makeAllExpendable(false)
	fx.connect().expectGoodbye(protocol.TooManyConnections)
}
