package classic

import (
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/remoting"
)

func FuzzParseMessage(f *testing.F) {
	f.Add("UNIQ_KEY\x01A\x02DELAY\x0199\x02KEYS\x01a b")
	f.Add("UNIQ_KEY\x01A\x02TIMER_DELAY_SEC\x0131536000\x02TIMER_DELIVER_MS\x011")
	f.Fuzz(func(t *testing.T, properties string) {
		g := &Gateway{
			Bridge: &bridge.Bridge{Log: slog.New(slog.DiscardHandler)}, delayLevels: []time.Duration{time.Second},
		}
		m, err := g.parseMessage(remoting.Sent{Properties: properties})
		if err != nil {
			return
		}
		out, err := m.ToBroker()
		if err == nil && (out.Delay < 0 || out.Delay > client.MaxDelay || out.Delay > 0 && !out.DeliverAt.IsZero()) {
			t.Errorf("the broker would refuse the delay %v with the time %v", out.Delay, out.DeliverAt)
		}
	})
}

// modelClient keeps one queue as a push consumer does.
type modelClient struct {
	offset, commit int64
	running        map[int64]*client.Delivery
	commits        []int64 // any of them may still be on its way
}

func (c *modelClient) advance() {
	next := c.offset
	for offset := range c.running {
		next = min(next, offset)
	}
	c.commit = max(c.commit, next)
	c.commits = append(c.commits, c.commit)
}

// FuzzOnlyFinishedJobsAreAcked lets a client move between two gateways with different clocks. Each byte is an event.
func FuzzOnlyFinishedJobsAreAcked(f *testing.F) {
	const (
		pull = iota
		pullAndLoseResponse
		finishJob
		failJob
		commitLate
		reopenQueue
		switchGateway
		restartGateway
		kinds
	)
	for i := range byte(50) {
		events := make([]byte, 200)
		rand.NewChaCha8([32]byte{i}).Read(events)
		f.Add(events)
	}
	f.Fuzz(func(t *testing.T, events []byte) {
		now, finished := time.Now(), map[*client.Delivery]bool{}
		s, other := new(queueSet), new(queueSet)
		clock, otherClock := &offsetClock{next: maxOffset - 1<<40}, &offsetClock{next: maxOffset - 1<<41}
		c := &modelClient{offset: clock.take(), running: map[int64]*client.Delivery{}}
		c.advance()
		for i, event := range events {
			q, choice, running := &s.queues[0], int(event/kinds), slices.Sorted(maps.Keys(c.running))
			switch kind := event % kinds; {
			case kind == pull || kind == pullAndLoseResponse:
				if s.notePull(q, c.offset, c.commit, now); q.busy() {
					break
				}
				first, jobs := s.firstOffset(clock), make([]*client.Delivery, 1+choice%3)
				for j := range jobs {
					if jobs[j] = new(client.Delivery); kind == pull {
						c.running[first+int64(j)], c.offset = jobs[j], first+int64(j)+1
					}
				}
				s.fill(q, first, jobs, now)
			case (kind == finishJob || kind == failJob) && len(running) > 0:
				offset := running[choice%len(running)]
				finished[c.running[offset]] = kind == finishJob
				if kind == finishJob || s.sendBack(offset, func(*client.Delivery) client.Change { return client.Change{} }) {
					delete(c.running, offset)
					c.advance()
				}
			case kind == commitLate:
				s.noteCommit(q, c.commits[max(len(c.commits)-1-choice%4, 0)], now)
			case kind == reopenQueue:
				clear(c.running)
				c.offset, c.commit = clock.take(), 0
				c.advance()
			case kind == switchGateway:
				s, other, clock, otherClock = other, s, otherClock, clock
			case kind == restartGateway:
				s = new(queueSet)
			}
			if slices.ContainsFunc(s.acks, func(d *client.Delivery) bool { return !finished[d] }) {
				t.Fatalf("event %d has acked a job that has not finished", i)
			}
			s.acks = nil
		}
	})
}
