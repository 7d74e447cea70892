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

func TestAWillIsDirectOnlyWithoutAnySignOfAProxy(t *testing.T) {
	samePort, otherPort := limits{}, limits{proxied: true}
	for name, c := range map[string]struct {
		main, carrier limits
		options       Options
		wantDialed    string
		wantKeepsPort bool
	}{
		"no sign":                            {main: samePort, carrier: samePort, wantDialed: nodeA},
		"the carrier has another port":       {main: samePort, carrier: otherPort},
		"the carrier has its port by chance": {main: otherPort, carrier: samePort},
		"a stated proxy":                     {main: samePort, carrier: samePort, options: Options{BehindProxy: true}, wantKeepsPort: true},
	} {
		if dialed, keepsPort := describePath(nodeA, &c.main, &c.carrier, &c.options); dialed != c.wantDialed || keepsPort != c.wantKeepsPort {
			t.Errorf("%s: dialed is %q, and keeps port is %t", name, dialed, keepsPort)
		}
	}
}
