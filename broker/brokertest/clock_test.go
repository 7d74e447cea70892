package brokertest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
)

func TestClockFollowsOnlyTheBubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, began := NewClock(), time.Now()
		time.Sleep(time.Hour)
		if c.Mono() != time.Hour || !c.Wall().Equal(began.Add(time.Hour)) {
			t.Errorf("an hour after %v the clock shows %v and %v", began, c.Mono(), c.Wall())
		}
		if _, ok := c.(broker.BootClock); ok {
			t.Error("the clock reports an uptime")
		}
	})
}
