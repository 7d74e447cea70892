package gateway

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/protocol"
)

func attemptRequest(attempt string, wait time.Duration) *wire.ReceiveRequest {
	r := pushRequest(wait)
	r.Attempt = attempt
	return r
}

// pushOne sends a FIFO message and receives it as a push consumer, with the attempt id "first".
func (c *testClient) pushOne() *wire.Message {
	c.w.Helper()
	m := c.message("job")
	m.Header.Kind, m.Header.MessageGroup = wire.Kind_FIFO, new("account")
	c.send(m)
	got := c.receiveBy(attemptRequest("first", time.Second))
	c.w.wantBodies(got, "job")
	return got[0]
}

// The gateway has written the reply, and the client acts as if it had not arrived.
func TestLostReplyIsDeliveredAgainWithinAMinute(t *testing.T) {
	for name, x := range map[string]struct {
		version string
		// fault returns the client as it continues, and its next attempt id.
		fault       func(*world, *testGateway, *testClient) (*testClient, string)
		wantAttempt int32
	}{
		"the receive times out": {"5.2.2", func(_ *world, _ *testGateway, c *testClient) (*testClient, string) {
			time.Sleep(12 * time.Second) // includes a heartbeat
			return c, "first"
		}, 1},
		"the connection breaks": {"5.2.2", func(_ *world, g *testGateway, c *testClient) (*testClient, string) {
			c.conn.Close()
			time.Sleep(1500 * time.Millisecond)
			return g.consumer(c.id), "first"
		}, 1},
		"the client forgets its attempt id": {"5.2.1", func(_ *world, g *testGateway, c *testClient) (*testClient, string) {
			c.conn.Close()
			time.Sleep(1500 * time.Millisecond)
			return g.consumer(c.id), "second"
		}, 2},
		"the client moves to another gateway": {"5.2.2", func(w *world, _ *testGateway, c *testClient) (*testClient, string) {
			time.Sleep(time.Second)
			c.conn.Close()
			return w.startGateway(nil).consumer(c.id), "first"
		}, 2},
		"a call gets through before the client moves": {"5.2.2", func(w *world, _ *testGateway, c *testClient) (*testClient, string) {
			time.Sleep(1500 * time.Millisecond)
			otherQueue := attemptRequest("other", 0)
			otherQueue.Queue.Id = 1
			c.receiveBy(otherQueue)
			c.conn.Close()
			return w.startGateway(nil).consumer(c.id), "first"
		}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world, g *testGateway) {
				w.createGroup(func(o *client.GroupOptions) { o.Ordered, o.Invisible = true, time.Hour })
				c := g.consumer("a")
				c.headers.Set("x-mq-client-version", x.version)
				c.pushOne()
				began := time.Now()
				c, attempt := x.fault(w, g, c)
				got := c.receiveBy(attemptRequest(attempt, time.Minute-time.Since(began)))
				if w.wantBodies(got, "job"); got[0].Header.GetAttempt() != x.wantAttempt {
					w.Errorf("the message came as attempt %d, want %d", got[0].Header.GetAttempt(), x.wantAttempt)
				}
				w.wantOK(c.ack(got[0]))
			})
		})
	}
}

func TestReceiveThatWasRepeatedTakesNoMessage(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		g.consumer("a").startPoll(attemptRequest("first", time.Minute)) // on a connection that only seems to be open
		c := g.consumer("a")
		w.wantBodies(c.receiveBy(attemptRequest("first", 0)))
		c.sendBodies("job")
		w.wantBodies(c.receiveBy(attemptRequest("second", time.Minute)), "job")
	})
}

// Each case returns the gateway that the consumer uses afterwards.
func TestReplyThatArrivedIsNotDeliveredAgain(t *testing.T) {
	for name, after := range map[string]func(*world, *testGateway, *testClient) *testGateway{
		"the next receive confirms it": func(w *world, _ *testGateway, c *testClient) *testGateway {
			c.receiveBy(attemptRequest("second", 0))
			c.conn.Close()
			return w.startGateway(nil)
		},
		"a heartbeat confirms it": func(w *world, _ *testGateway, c *testClient) *testGateway {
			time.Sleep(11 * time.Second)
			c.conn.Close()
			return w.startGateway(nil)
		},
		"it is confirmed after a reconnect": func(_ *world, g *testGateway, c *testClient) *testGateway {
			c.conn.Close()
			time.Sleep(2 * time.Second)
			return g
		},
		"the gateway is killed": func(w *world, g *testGateway, _ *testClient) *testGateway {
			time.Sleep(time.Second)
			g.kill()
			return w.startGateway(nil)
		},
		"the gateway shuts down": func(w *world, g *testGateway, _ *testClient) *testGateway {
			g.Shutdown(w.Context())
			return w.startGateway(nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world, g *testGateway) {
				c := g.consumer("a")
				m := c.pushOne()
				g = after(w, g, c)
				c = g.consumer("a")
				w.wantBodies(g.consumer("b").receive(time.Hour, 70*time.Second))
				w.wantOK(c.ack(m))
			})
		})
	}
}

func TestMessageThatIsTooLargeForItsConsumerBecomesADeadLetter(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.createGroup(func(o *client.GroupOptions) { o.MaxFailures = 1 })
		c := g.consumer("a")
		c.sendBodies(strings.Repeat("x", protocol.MaxBodyBytes))
		c.receiveBy(attemptRequest("first", time.Second))
		if got := c.receiveBy(attemptRequest("first", 5*time.Second)); len(got) > 0 || w.deadLetters() != 1 {
			w.Errorf("received %d messages, and the group has %d dead letters", len(got), w.deadLetters())
		}
		g.wantMetric("lost_replies_total 1")
	})
}

func TestMessageThatItsConsumerCannotDecodeBecomesADeadLetterAlone(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.createGroup(func(o *client.GroupOptions) { o.MaxFailures = 1 })
		c := g.consumer("a")
		c.sendBodies("unreadable", "good", "good")
		unreadable := func(m *wire.Message) bool { return string(m.Body) == "unreadable" }
		for attempt, receives, done := 0, 0, 0; done < 2 || w.deadLetters() == 0; receives++ {
			if receives == 30 {
				w.Fatalf("%d messages are done, and the group has %d dead letters", done, w.deadLetters())
			}
			got := c.receiveBy(attemptRequest(strconv.Itoa(attempt), time.Second))
			if slices.ContainsFunc(got, unreadable) {
				continue // the client repeats a receive that has failed
			}
			for _, m := range got {
				w.wantOK(c.ack(m))
			}
			attempt, done = attempt+1, done+len(got)
		}
	})
}

func TestPushConsumerOfAnOrderedGroupLeavesRetriesToTheBroker(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.createGroup(func(o *client.GroupOptions) { o.Ordered = true })
		settings, _ := g.client("a").start(consumerSettings())
		if settings.GetConsumer().GetFifo() {
			w.Error("the consumer was told to retry in its own process")
		}
		var total time.Duration
		for _, wait := range settings.Retries.GetSteps().Waits[:settings.Retries.MaxAttempts-1] {
			total += wait.AsDuration()
		}
		if want := 4*time.Hour + 45*time.Minute + 40*time.Second; total != want {
			w.Errorf("the retries take %v, want the %v of the group's back-off", total, want)
		}
	})
}

func TestLeaseOfAPushConsumerIsRenewed(t *testing.T) {
	start := func(w *world, g *testGateway, maxTotal time.Duration) (a, b *testClient, m *wire.Message) {
		w.createGroup(func(o *client.GroupOptions) {
			o.Ordered, o.Invisible, o.MaxInvisible, o.MaxTotal = true, 3*time.Second, 3*time.Second, maxTotal
		})
		a, b = g.consumer("a"), g.consumer("b")
		m = a.pushOne()
		w.wantBodies(b.receiveBy(pushRequest(40 * time.Second)))
		return a, b, m
	}
	t.Run("until the listener fails", func(t *testing.T) {
		inWorld(t, func(w *world, g *testGateway) {
			a, b, m := start(w, g, 0)
			w.wantOK(a.change(m, time.Second))
			w.wantBodies(b.receiveBy(pushRequest(15*time.Second)), "job")
		})
	})
	t.Run("until the consumer dies", func(t *testing.T) {
		inWorld(t, func(w *world, g *testGateway) {
			a, b, _ := start(w, g, 0)
			time.Sleep(time.Second) // a heartbeat is due now, and would count as a sign of life if it crossed the close
			a.conn.Close()
			w.wantBodies(b.receiveBy(pushRequest(10*time.Second)), "job")
		})
	})
	t.Run("until the group's limit", func(t *testing.T) {
		inWorld(t, func(w *world, g *testGateway) {
			_, b, _ := start(w, g, 50*time.Second)
			w.wantBodies(b.receiveBy(pushRequest(15*time.Second)), "job")
		})
	})
}

func TestPushConsumerKeepsItsLeaseAndBacksOff(t *testing.T) {
	for name, edit := range map[string]func(*client.GroupOptions){
		"gateway's rules": func(*client.GroupOptions) {},
		"limited leases":  func(o *client.GroupOptions) { o.MaxRenewals, o.MaxTotal = 3, 10*time.Minute },
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world, g *testGateway) {
				w.createGroup(edit)
				a, b := g.consumer("a"), g.consumer("b")
				a.sendBodies("slow")
				got := a.receiveBy(pushRequest(time.Second))
				w.wantBodies(got, "slow")
				w.wantBodies(b.receiveBy(pushRequest(2 * time.Minute)))

				w.wantOK(a.change(got[0], time.Millisecond)) // the listener has failed
				began := time.Now()
				if w.wantBodies(b.receiveBy(pushRequest(time.Minute)), "slow"); time.Since(began) < 8*time.Second {
					w.Errorf("the message came again after %v, want the group's back-off of 10s", time.Since(began))
				}
			})
		})
	}
}
