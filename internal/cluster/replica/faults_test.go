package replica

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

// Each test here is a failure that another replicated broker has had.

// story is a cluster of three with one topic of one queue, one group, and a client that reaches the current leader.
type story struct {
	*cluster
	*client.Client
	ctx      context.Context
	first    *node // the first leader
	producer *client.Producer
}

func tell(t *testing.T, change func(*cluster), run func(*testing.T, *story)) {
	seed := *seedFlag
	if seed == 0 {
		seed = testsize.Seed()
	}
	synctest.Test(t, func(t *testing.T) {
		t.Logf("seed %d", seed)
		s := &story{cluster: newCluster(t, seed, 3, change), ctx: t.Context()}
		s.Client = s.dial(s.connect)
		s.producer = s.Producer(client.ProducerOptions{Compression: client.CompressNone})
		must(t, s.CreateTopicWith(s.ctx, topic, client.TopicOptions{Queues: 1}))
		must(t, s.CreateGroupWith(s.ctx, "g", client.GroupOptions{
			Invisible: time.Minute, Heartbeat: 500 * time.Millisecond, SessionTimeout: 6 * time.Second,
		}))
		s.first = s.awaitLeader()
		run(t, s)
		s.heal()
		s.wantEqualNodes()
	})
}

func (s *story) send(body string) client.SendResult {
	s.t.Helper()
	r, err := s.producer.Send(s.ctx, &client.Message{Topic: topic, Body: []byte(body)})
	must(s.t, err)
	return r
}

func (s *story) register(cl *client.Client) *client.Session {
	s.t.Helper()
	session, err := cl.Register(s.ctx, "g", client.RegisterOptions{})
	must(s.t, err)
	return session
}

func (s *story) pop(session *client.Session) []*client.Delivery {
	s.t.Helper()
	batch, err := session.Pop(s.ctx, client.PopOptions{Topic: topic, Max: 100})
	must(s.t, err)
	return batch.Deliveries
}

func (s *story) ack(session *client.Session, deliveries []*client.Delivery) {
	s.t.Helper()
	results, err := session.Ack(s.ctx, deliveries...)
	must(s.t, err)
	for _, r := range results {
		must(s.t, r.Err)
	}
}

// wantStored checks the first bytes of all messages in the queue.
func (s *story) wantStored(want ...string) {
	s.t.Helper()
	peeked, err := s.Peek(s.ctx, topic, 0, 0, 100)
	must(s.t, err)
	var got []string
	for _, m := range peeked.Messages {
		body, _ := m.Body()
		got = append(got, string(body[:min(len(body), 20)]))
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		s.t.Fatalf("the queue has %q, want %q", got, want)
	}
}

// sendAlone has the first leader append messages that no other node gets. None of them may be confirmed.
func (s *story) sendAlone(count, bytes int) {
	p := s.dial(s.first.connect).Producer(client.ProducerOptions{RetryFor: -1, Compression: client.CompressNone})
	e, _ := s.first.serving()
	s.net.isolate(s.first)
	before := e.Log().Appended()
	ctx, cancel := context.WithTimeout(s.ctx, 300*time.Millisecond)
	defer cancel()
	var sending sync.WaitGroup
	for range count {
		sending.Go(func() {
			if _, err := p.Send(ctx, &client.Message{Topic: topic, Body: []byte(strings.Repeat("-", bytes))}); err == nil {
				s.t.Error("a leader without a majority has confirmed a message")
			}
		})
	}
	sending.Wait()
	if grown := e.Log().Appended() - before; grown < uint64(bytes) || grown > uint64(s.options.RingBytes) {
		s.t.Fatalf("the log of a leader without a majority has grown by %d bytes", grown)
	}
}

func TestLeasesOutliveTheLeader(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("one")
		holder := s.register(s.Client)
		held := s.pop(holder)
		s.first.kill()
		s.send("two")
		later := s.pop(s.register(s.Client))
		if len(held) != 1 || len(later) != 1 || later[0].Offset != 1 || later[0].Token <= held[0].Token {
			t.Fatalf("the new leader has granted %v after %v", later, held)
		}
		s.ack(holder, held)
	})
}

func TestLeaderThatIsCutOffConfirmsNothing(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("one")
		pinned := s.dial(s.first.connect)
		session := s.register(pinned)
		time.Sleep(time.Second)
		s.first.freeze()
		s.net.isolate(s.first)
		synctest.Wait()
		alive := session.AliveUntil()
		ctx, cancel := context.WithTimeout(s.ctx, 3*time.Second)
		defer cancel()
		var asking sync.WaitGroup
		asking.Go(func() {
			if _, err := pinned.ListTopics(ctx); err == nil {
				t.Error("it has answered a read")
			}
		})
		if _, err := session.Pop(ctx, client.PopOptions{Topic: topic, Max: 1}); err == nil {
			t.Error("it has answered a pop")
		}
		asking.Wait()
		if session.AliveUntil().After(alive) {
			t.Error("it has answered a heartbeat")
		}
	})
}

func TestHeartbeatsDoNotWaitForDisks(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		session := s.register(s.Client)
		for _, x := range s.nodes {
			x.stalled.Store(true)
		}
		time.Sleep(20 * time.Second)
		if session.Err() != nil || time.Until(session.AliveUntil()) < 3*time.Second {
			t.Errorf("the session is confirmed for %v more, and has the error %v", time.Until(session.AliveUntil()), session.Err())
		}
	})
}

func TestGrantThatWaitsForItsCommitTellsTheTimeThatIsLeft(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		must(t, s.CreateGroupWith(s.ctx, "prompt", client.GroupOptions{BackOff: client.BackOffNone}))
		session, err := s.Register(s.ctx, "prompt", client.RegisterOptions{})
		must(t, err)
		// The first lease ends, and the waiting pop gets the message while nothing can be committed.
		s.send("again")
		_, err = session.Pop(s.ctx, client.PopOptions{Topic: topic, Invisible: time.Second})
		must(t, err)
		time.AfterFunc(500*time.Millisecond, func() {
			for _, x := range s.nodes {
				x.stalled.Store(true)
			}
		})
		time.AfterFunc(20*time.Second, func() {
			for _, x := range s.nodes {
				x.stalled.Store(false)
			}
		})
		second, err := session.Pop(s.ctx, client.PopOptions{Topic: topic, Invisible: 30 * time.Second, Await: 30 * time.Second})
		must(t, err)
		var left time.Duration
		for lease, err := range admin.Leases(s.ctx, s.Client, "prompt", admin.LeaseQuery{}) {
			must(t, err)
			left = lease.Left
		}
		const tick = 250 * time.Millisecond // of the broker's lease clock
		if believed := time.Until(second.Deliveries[0].Deadline()); believed > left+tick || believed < left/2 {
			t.Errorf("the lease has %v left, and the client counts on %v", left, believed)
		}
	})
}

func TestFrozenLeaderEndsNoSession(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("one")
		var avoid sync.Map
		cl := s.dial(func(ctx context.Context, addr string) (net.Conn, error) {
			for {
				if x := s.leader(); x != nil {
					if _, avoided := avoid.Load(x); !avoided {
						return x.connect(ctx, addr)
					}
				}
				if time.Sleep(20 * time.Millisecond); ctx.Err() != nil {
					return nil, ctx.Err()
				}
			}
		})
		session := s.register(cl)
		held := s.pop(session)
		_, server := s.first.serving()
		avoid.Store(s.first, true)
		s.first.freeze()
		server.CutAll()
		time.Sleep(time.Minute)
		s.first.wake()
		time.Sleep(10 * time.Second)
		s.ack(session, held)
	})
}

func TestTailOfALoneLeaderIsCut(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("before")
		s.sendAlone(100, 10<<10) // more than the log's buffer
		s.awaitSuccessor(s.first)
		s.send("after")
		s.heal()
		s.wantEqualNodes()
		s.wantStored("before", "after")
		if s.cuts.Load() == 0 {
			t.Error("no log was cut")
		}
	})
}

func TestLoneLeaderPublishesNoSnapshot(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		e, _ := s.first.serving()
		s.sendAlone(1, 100)
		if r, err := e.Snapshot(); err == nil {
			t.Errorf("it has published a snapshot at position %d", r.Position)
		}
	})
}

func TestPowerFailsAtEachStepOfACut(t *testing.T) {
	t.Parallel()
	for step, reached := 1, true; reached && !t.Failed(); step++ {
		tell(t, nil, func(t *testing.T, s *story) {
			s.send("before")
			// One batch becomes one entry that is flushed and spans segments.
			p := s.dial(s.first.connect).Producer(client.ProducerOptions{RetryFor: -1, Compression: client.CompressNone})
			s.net.isolate(s.first)
			for range 3 {
				must(t, p.SendAsync(s.ctx, &client.Message{Topic: topic, Body: make([]byte, 40<<10)}, func(client.SendResult, error) {}))
				time.Sleep(30 * time.Millisecond)
			}
			s.first.kill()
			s.awaitSuccessor(s.first)
			s.send("after")
			s.first.start()
			time.Sleep(300 * time.Millisecond)
			cuts := s.cuts.Load()
			s.first.disk.FreezeAt(step)
			s.net.heal()
			s.eventually("the node has caught up or lost power", time.Minute, func() bool {
				return s.first.disk.Frozen() || s.cuts.Load() > cuts && s.first.replica.Status().CaughtUp
			})
			if reached = s.first.disk.Frozen(); !reached && step < 10 {
				t.Errorf("a cut took only %d steps", step)
			}
			s.losePower(s.first)
			s.wantStored("before", "after")
		})
	}
}

func TestPowerFailsEverywhere(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		var want []string
		for i := range 10 {
			want = append(want, fmt.Sprint(i))
			s.send(want[i])
			s.losePower(s.nodes...)
			s.heal()
		}
		s.wantStored(want...)
	})
}

func TestPausedFollowerAndOneThatLostPowerKeepEverything(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		followers := s.others(s.first)
		s.net.isolate(followers[0])
		followers[1].flush.Store(int64(200 * time.Millisecond))
		s.send("confirmed")
		s.losePower(followers[1], s.first)
		s.net.heal()
		followers[1].start()
		s.wantStored("confirmed")
	})
}

func TestRepeatedSendIsStoredOnce(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		_, server := s.first.serving()
		server.Drop(brokertest.ToClients, protocol.OpSend, -1)
		result := make(chan client.SendResult, 1)
		must(t, s.producer.SendAsync(s.ctx, &client.Message{Topic: topic, Body: []byte("once")}, func(r client.SendResult, _ error) {
			result <- r
		}))
		time.Sleep(100 * time.Millisecond)
		peeked, err := s.Peek(s.ctx, topic, 0, 0, 1)
		must(t, err)
		s.first.kill()
		if r := <-result; r.Err != nil || len(peeked.Messages) != 1 || r.ID != peeked.Messages[0].ID {
			t.Fatalf("the repeated send has the result %+v, and the first one stored %v", r, peeked.Messages)
		}
		s.wantStored("once")
	})
}

func TestNewLeaderInheritsUncommittedEntries(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		p := s.dial(s.first.connect).Producer(client.ProducerOptions{RetryFor: -1})
		time.Sleep(100 * time.Millisecond)
		for _, x := range s.others(s.first) {
			s.net.cutOneWay(x, s.first)
		}
		ctx, cancel := context.WithTimeout(s.ctx, 100*time.Millisecond)
		defer cancel()
		if _, err := p.Send(ctx, &client.Message{Topic: topic, Body: []byte("inherited")}); err == nil {
			t.Fatal("the leader has confirmed a message without hearing from a follower")
		}
		s.first.kill()
		if r := s.send("next"); r.Offset != 1 {
			t.Errorf("the next message has offset %d", r.Offset)
		}
		s.wantStored("inherited", "next")
	})
}

func TestRepeatedPopGetsTheSameLeases(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("one")
		s.send("two")
		session := s.register(s.Client)
		e, server := s.first.serving()
		epoch := e.Epoch()
		server.Drop(brokertest.ToClients, protocol.OpPop, -1)
		popped := make(chan []*client.Delivery)
		go func() { popped <- s.pop(session) }()
		time.Sleep(100 * time.Millisecond)
		s.first.kill()
		held := <-popped
		if len(held) != 2 || held[0].Attempt != 1 || uint32(held[0].Token>>32) != epoch {
			t.Fatalf("the repeated pop got %v, want the two leases of epoch %x", held, epoch)
		}
		s.ack(session, held)
	})
}

// The leader is frozen and woken again and again, the lead moves quickly back and forth, and nodes restart, while a
// message falls due every 10 ms. The wall clocks are hours apart.
func TestDelayedMessagesComeOnceAndNeverEarly(t *testing.T) {
	t.Parallel()
	const count, delay = 2000, 5 * time.Second
	skew := func(c *cluster) {
		c.options.Internal.Verify = false
		for i, x := range c.nodes {
			x.skew = time.Duration(i) * time.Hour
		}
	}
	tell(t, skew, func(t *testing.T, s *story) {
		sentAt, began := map[string]time.Time{}, time.Now()
		for i := range count {
			sentAt[fmt.Sprint(i)] = began.Add(time.Duration(i) * 10 * time.Millisecond)
		}
		var running sync.WaitGroup
		running.Go(func() {
			for i := range count {
				m := &client.Message{Topic: topic, Key: fmt.Sprint(i), Delay: delay}
				time.Sleep(time.Until(sentAt[m.Key]))
				_ = s.producer.SendAsync(s.ctx, m, func(_ client.SendResult, err error) {
					if err != nil {
						t.Error(err)
					}
				})
			}
		})
		offsets := map[string]uint64{}
		running.Go(func() {
			for next := uint64(0); len(offsets) < count && time.Since(began) < 5*time.Minute; time.Sleep(20 * time.Millisecond) {
				peeked, err := s.Peek(s.ctx, topic, 0, next, 100)
				for i := 0; err == nil && i < len(peeked.Messages); i, next = i+1, next+1 {
					key := peeked.Messages[i].Key()
					if first, twice := offsets[key]; twice || time.Since(sentAt[key]) < delay {
						t.Errorf("message %s came at offset %d after %v; earlier: %t, at %d", key, next, time.Since(sentAt[key]), twice, first)
					}
					offsets[key] = next
				}
			}
		})
		for round := 0; time.Since(began) < 30*time.Second; round++ {
			leader := s.awaitLeader()
			switch round % 6 {
			case 0, 3:
				leader.freeze()
				time.Sleep(s.rnd.upTo(2 * time.Second))
			case 5: // the next leader has received nothing since its restart
				s.losePower(s.nodes...)
				for _, x := range s.others(leader) {
					x.start()
				}
				s.awaitLeader()
			default:
				leader.handOver()
			}
			s.heal()
			time.Sleep(s.rnd.upTo(400 * time.Millisecond))
		}
		running.Wait()
		rows, err := s.Backlog(s.ctx, client.BacklogFilter{Topic: topic})
		must(t, err)
		if len(offsets) != count || rows[0].Sent != count || rows[0].Delayed != 0 || s.terms.Load() < 10 {
			t.Errorf("%d of %d messages came under %d leaders: %+v", len(offsets), count, s.terms.Load(), rows[0])
		}
	})
}

func TestFollowersStayBoundedUnderRetention(t *testing.T) {
	t.Parallel()
	short := func(c *cluster) { c.options.Retention.Age, c.options.Internal.Verify = time.Second, false }
	tell(t, short, func(t *testing.T, s *story) {
		session := s.register(s.Client)
		work := func(rounds int) {
			for range rounds {
				batch := make([]*client.Message, 20)
				for i := range batch {
					batch[i] = &client.Message{Body: make([]byte, 1000), Delay: 50 * time.Millisecond}
				}
				_, err := s.producer.SendBatch(s.ctx, topic, batch)
				must(t, err)
				time.Sleep(250 * time.Millisecond)
				s.ack(session, s.pop(session))
			}
		}
		// The leader keeps what a follower that is down will need.
		absent := s.others(s.first)[0]
		absent.kill()
		work(100)
		absent.start()
		s.wantEqualNodes()
		work(100)
		time.Sleep(time.Minute)
		for _, x := range s.nodes {
			e, _ := x.serving()
			stats := map[string]uint64{}
			for _, stat := range e.Stats() {
				stats[stat.Name] = stat.Value
			}
			entries := stats["delay_index_memory"] + stats["delay_index_entries"]
			if kept := e.Log().Appended() - e.Log().First(); kept > 256<<10 || entries > 0 {
				t.Errorf("node %s keeps %d of %d bytes of log, and %d ended delayed messages", x.name, kept, e.Log().Appended(), entries)
			}
		}
	})
}
