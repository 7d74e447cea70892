package gateway

import (
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/grpcapi"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/protocol"
)

// startPoll begins a receive and does not read its reply.
func (c *testClient) startPoll(r *wire.ReceiveRequest) {
	stream := c.open(c.context(), "ReceiveMessage")
	c.w.check(stream.SendMsg(r))
	c.w.check(stream.CloseSend())
	synctest.Wait()
}

func TestDeadConsumerLosesALongLease(t *testing.T) {
	for name, x := range map[string]struct {
		start  func(*testClient)
		die    func(*testClient)
		within time.Duration
	}{
		"killed": {
			func(c *testClient) { c.start(consumerSettings()) },
			func(c *testClient) { c.conn.Close() },
			10 * time.Second,
		},
		"killed while it polls": {
			func(c *testClient) { c.start(consumerSettings()) },
			func(c *testClient) {
				c.startPoll(receiveRequest(time.Hour, time.Minute))
				c.conn.Close()
			},
			10 * time.Second,
		},
		"silent": {func(*testClient) {}, func(*testClient) {}, 45 * time.Second},
		"shut down": {
			func(c *testClient) { c.start(consumerSettings()) },
			func(c *testClient) {
				c.w.wantOK(c.call("NotifyClientTermination", &wire.GroupRequest{Group: named(testGroup)}))
			},
			time.Second,
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world, g *testGateway) {
				w.createGroup(func(o *client.GroupOptions) { o.SessionTimeout = 5 * time.Minute })
				dead := g.client("dead")
				x.start(dead)
				dead.sendBodies("job")
				m := dead.receiveOne(6*time.Hour, "job")
				x.die(dead)
				began := time.Now()
				heir := g.consumer("heir")
				if heir.receiveOne(time.Hour, "job"); time.Since(began) > x.within {
					w.Errorf("the message came after %v, want at most %v", time.Since(began), x.within)
				}
				w.wantStatus(g.client("dead").ack(m), wire.Code_BAD_HANDLE, "")
			})
		})
	}
}

func TestPollOfAClientThatHasLeftTakesNoMessage(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		gone, heir := g.consumer("gone"), g.consumer("heir")
		gone.startPoll(receiveRequest(6*time.Hour, time.Minute))
		gone.conn.Close()
		synctest.Wait()
		heir.sendBodies("job")
		got := heir.receive(time.Hour, time.Second)
		if w.wantBodies(got, "job"); got[0].Header.GetAttempt() != 1 {
			w.Errorf("the message came as attempt %d, want 1", got[0].Header.GetAttempt())
		}
	})
}

// Each disturbance returns the gateway that the consumer uses afterwards.
func TestHeldMessageSurvives(t *testing.T) {
	restartAfter := func(w *world, downtime time.Duration) *testGateway {
		time.Sleep(downtime)
		return w.startGateway(nil)
	}
	for name, disturb := range map[string]func(*world, *testGateway, *testClient) *testGateway{
		"a killed gateway": func(w *world, g *testGateway, _ *testClient) *testGateway {
			g.kill()
			return restartAfter(w, 20*time.Second)
		},
		"a graceful restart": func(w *world, g *testGateway, _ *testClient) *testGateway {
			g.Shutdown(w.Context())
			return restartAfter(w, 20*time.Second)
		},
		"a move to another gateway": func(w *world, _ *testGateway, c *testClient) *testGateway {
			c.conn.Close()
			return restartAfter(w, 2*time.Second)
		},
		"a second stream to another gateway": func(w *world, _ *testGateway, c *testClient) *testGateway {
			other := w.startGateway(nil)
			other.consumer(c.id)
			time.Sleep(time.Second)
			c.conn.Close()
			time.Sleep(time.Minute)
			return other
		},
		"a reconnect": func(_ *world, g *testGateway, c *testClient) *testGateway {
			c.conn.Close()
			time.Sleep(5 * time.Second)
			return g
		},
		"a restart of the broker": func(w *world, g *testGateway, _ *testClient) *testGateway {
			w.stopBroker()
			time.Sleep(2 * time.Minute)
			w.startBroker()
			time.Sleep(10 * time.Second)
			return g
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world, g *testGateway) {
				w.createGroup(func(o *client.GroupOptions) {
					if name == "a second stream to another gateway" {
						o.Heartbeat = 10 * time.Second // longer than the grace period
					}
				})
				c := g.consumer("a")
				c.sendBodies("held")
				m, before := c.receiveOne(time.Hour, "held"), w.sessions()

				g = disturb(w, g, c)
				c = g.consumer("a")
				w.wantBodies(c.receive(time.Hour, 2*time.Minute))
				if after := w.sessions(); !slices.Equal(after, before) {
					w.Errorf("the sessions were %v and are %v", before, after)
				}
				w.wantOK(c.change(m, time.Hour))
				w.wantOK(c.ack(m))
			})
		})
	}
}

func TestPushMessageWhoseReplyWasLostReturnsSoon(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.consumer("a")
		c.sendBodies("job")
		w.server.Load().Drop(brokertest.ToClients, protocol.OpPop, 1)
		c.startPoll(pushRequest(time.Minute))
		time.Sleep(100 * time.Millisecond)
		g.kill()
		got := w.startGateway(nil).consumer("a").receiveBy(pushRequest(40 * time.Second))
		if w.wantBodies(got, "job"); got[0].Header.GetAttempt() != 2 {
			w.Errorf("the message came as attempt %d, so no reply was lost", got[0].Header.GetAttempt())
		}
	})
}

func TestShutdownAnswersLongPolls(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c, began := g.consumer("a"), time.Now()
		if code := g.get("/healthz").Code; code != http.StatusOK {
			w.Errorf("/healthz returned %d", code)
		}
		stopped := make(chan time.Duration)
		time.AfterFunc(time.Second, func() {
			g.Shutdown(w.Context())
			stopped <- time.Since(began)
		})
		w.wantBodies(c.receive(time.Hour, time.Minute))
		if took := <-stopped; took > 2*grpcapi.PopWait {
			w.Errorf("the shutdown ended after %v", took)
		}
		if code := g.get("/healthz").Code; code != http.StatusServiceUnavailable {
			w.Errorf("/healthz returned %d after the shutdown", code)
		}
	})
}

func TestCallsReportThatTheBrokerIsAway(t *testing.T) {
	inWorld(t, func(w *world, connected *testGateway) {
		first := connected.consumer("a")
		first.sendBodies("held")
		m := first.receiveOne(time.Hour, "held")
		w.stopBroker()
		fresh := w.startGateway(nil)
		clients := []*testClient{first, fresh.consumer("a")}
		for _, c := range clients {
			w.wantStatus(c.trySend(c.message("refused")).Status, wire.Code_UNAVAILABLE, "no connection")
			w.wantStatus(c.ack(m), wire.Code_UNAVAILABLE, "no connection")
			w.wantStatus(c.change(m, time.Hour), wire.Code_UNAVAILABLE, "no connection")
			result, _ := c.tryReceive(receiveRequest(time.Hour, time.Second))
			w.wantStatus(result, wire.Code_UNAVAILABLE, "no connection")
			w.wantOK(c.call("Heartbeat", &wire.GroupRequest{Group: named(testGroup)}))
		}
		fresh.wantLog("cannot connect to the broker")

		w.startBroker()
		time.Sleep(10 * time.Second)
		for _, c := range clients {
			w.wantOK(c.ack(m))
			w.wantBodies(c.receive(time.Hour, time.Second))
		}
	})
}

func TestLongPollOutlastsAGracefulRestartOfTheBroker(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c, producer := g.consumer("a"), g.client("p")
		done := make(chan struct{})
		defer func() { <-done }()
		time.AfterFunc(time.Second, func() {
			defer close(done)
			w.engine.Drain()
			time.Sleep(3 * time.Second)
			w.stopBroker()
			w.startBroker()
			time.Sleep(6 * time.Second)
			producer.sendBodies("after")
		})
		c.receiveOne(time.Hour, "after")
	})
}
