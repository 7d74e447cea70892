package main

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestMoveWithoutAnAnswerSaysThatTheBrokerMayRefuseChanges(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		c, err := client.Dial(t.Context(), b.Addr, client.Options{Dialer: dialerOf(t)})
		noError(t, err)
		defer c.Close()
		b.crash()
		a := &app{timeout: time.Second}
		if err := a.move(t.Context(), c, time.Minute, true); err == nil || !strings.Contains(err.Error(), "may refuse all changes") {
			t.Errorf("the move returned %v", err)
		}
	})
}
