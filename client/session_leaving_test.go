package client

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A slow broker must not keep handlers running after Close. Run waits for it instead, because the process may then exit.
func TestCloseStopsHandlersAtOnceAndRunAwaitsTheAnnouncement(t *testing.T) {
	const brokerDelay = leaveTimeout / 2
	for name, start := range map[string]func(*testing.T, *fakeBroker, Handler) *stage{
		"shared": func(t *testing.T, b *fakeBroker, h Handler) *stage {
			s := stageFor(t, b, ConsumerOptions{Prefetch: 1}).run(h)
			s.give("running", "prefetched")
			return s
		},
		"assigned": func(t *testing.T, b *fakeBroker, h Handler) *stage {
			s := runAssigned(t, b, ConsumerOptions{}, h, protocol.OwnedQueue{Claim: 1})
			s.gives(0, "running", "prefetched")
			return s.stage
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				h := newHeld()
				s := start(t, b, h.handle)
				h.wantBegun(t, "running")
				s.setMute(true)
				began := time.Now()
				waitForClose := going(s.c.Close)
				var heartbeat protocol.HeartbeatRequest
				announcement := s.expect(protocol.OpHeartbeat, &heartbeat)
				if !heartbeat.Leaving {
					t.Errorf("the heartbeat does not announce the shutdown: %+v", heartbeat)
				}
				time.AfterFunc(brokerDelay, func() { s.p.answer(announcement, protocol.OK, &protocol.HeartbeatAnswer{}) })

				within(h.ended)
				if took := time.Since(began); took != 0 {
					t.Errorf("the handler was cancelled after %v, want at once", took)
				}
				wantErr(t, s.wait(), ErrClosed)
				if took := time.Since(began); took != brokerDelay {
					t.Errorf("Run returned after %v, want %v", took, brokerDelay)
				}
				ok(t, waitForClose())
				h.idle(t)
				s.quiet(acks, changes, commits, leaves)
			})
		})
	}
}
