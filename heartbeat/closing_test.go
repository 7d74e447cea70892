package heartbeat

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/leasemq/leasemq/codec"
)

// Connections open and close while sessions send heartbeats over any of them, and end. A session is bound to at most
// one connection, and its close grace runs only while it is bound to none.
func TestClosedAgainstBind(t *testing.T) {
	rnd := newRand(t)
	s := newStory(t)
	const sessions, conns, rounds = 20, 4, 3000
	var lives []*Live
	for i := range sessions {
		lives = append(lives, s.start(1, fmt.Sprint(i)))
	}
	r := s.registry
	var journalMu sync.Mutex
	var done sync.WaitGroup
	open := make([]*Conn, conns)
	for i := range open {
		open[i] = &Conn{}
		rnd := rand.New(rand.NewPCG(rnd.Uint64(), 0))
		done.Go(func() { // an event loop that serves one connection after another
			for now := range int64(rounds) {
				l := lives[rnd.IntN(sessions)]
				switch {
				case rnd.IntN(10) == 0:
					journalMu.Lock()
					for r.Bound(open[i]) {
						r.Closed(open[i], now, 1+rnd.IntN(3))
					}
					journalMu.Unlock()
					open[i] = &Conn{}
				case l.Refresh(now):
					r.Bind(l, open[i], uint32(rnd.IntN(3))*100)
				}
			}
		})
	}
	done.Wait()
	s.end(lives[0].ID, codec.EndLeft)
	bound := 0
	for _, c := range open {
		for l := range c.sessions {
			if bound++; l.conn.Load() != c || l.graceEndMs.Load() != 0 {
				t.Errorf("session %d is among those of a connection that it does not end with, or ends at %d", l.ID, l.graceEndMs.Load())
			}
		}
	}
	for _, l := range lives {
		if l.conn.Load() != nil {
			bound--
		}
	}
	if bound != 0 || lives[0].conn.Load() != nil {
		t.Errorf("%d sessions too many are among those of connections", bound)
	}
}

// A heartbeat without a grace refreshes the session, and then the previous connection closes. The heartbeat's Bind
// still cancels the close grace.
func TestClosedBeforeBind(t *testing.T) {
	s := newStory(t)
	l, before, c := s.start(1, "me"), &Conn{Opened: 1}, &Conn{Opened: 2}
	s.registry.Bind(l, before, 100)
	l.Refresh(0)
	s.registry.Closed(before, 0, 1)
	s.registry.Bind(l, c, 0)
	if _, silent := s.registry.Silent(l, 100); silent {
		t.Error("the session ends by a rule that was taken back")
	}
}
