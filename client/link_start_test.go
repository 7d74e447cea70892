package client

import (
	"testing"
	"testing/synctest"

	"github.com/leasemq/leasemq/protocol"
)

// A broker that is shutting down can send DRAIN before Dial has returned. The test stops where newLink returns.
func TestPushBeforeDialReturnsIsHandled(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, o := &Client{}, Options{Dialer: b.dial}
		c.heart.client = c
		l, err := newLink(t.Context(), []string{"broker:1"}, o.withDefaults(), c)
		if err != nil {
			t.Fatal(err)
		}
		b.accept().push(protocol.OpDrain, protocol.OK, nil)
		synctest.Wait()
		if !l.draining.Load() {
			t.Error("the push was ignored")
		}
		c.Close()
	})
}
