package client

import (
	"testing"
	"testing/synctest"

	"github.com/leasemq/leasemq/client/internal/cork"
	"github.com/leasemq/leasemq/protocol"
)

// The heartbeat that is repeated on the new connection still claims the will of the old one.
func TestAConnectionWithoutAWillIsReportedAtOnce(t *testing.T) {
	if !cork.Supported() {
		t.Skip("the kernel has no wills")
	}
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.Features = protocol.Features
		c, err := newClient(t.Context(), nodeA, lookupOf(b, nil), Options{Dialer: b.dial})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		p := b.accept()
		s := p.graceful(c)
		p.answer(p.expect(protocol.OpHeartbeat, nil), protocol.OK, &protocol.HeartbeatAnswer{})
		synctest.Wait()
		// A deposit needs a real socket, which a bubble cannot have.
		s.mu.Lock()
		s.wantsWill = true
		s.mu.Unlock()
		c.link.will.hasWorked.Store(true)
		var beat protocol.HeartbeatRequest
		if p.expect(protocol.OpHeartbeat, &beat); !beat.Will {
			t.Fatal("the session does not rely on the will")
		}

		b.set(func() { b.hello.Features &^= protocol.FeatureWills })
		p.close()
		p = b.accept()
		for synctest.Wait(); len(p.frames) > 0; {
			p.expect(protocol.OpHeartbeat, &beat)
		}
		if beat.Will {
			t.Error("the last heartbeat claims a will")
		}
	})
}
