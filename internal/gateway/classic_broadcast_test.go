package gateway

import (
	"strconv"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/gateway/remoting"
)

func (g *testGateway) broadcaster() *classicClient {
	return g.classicClient().with(func(s *classicSettings) { s.model = "BROADCASTING" })
}

func (c *classicClient) askForEnd() *remoting.Frame {
	return c.call(remoting.MaxOffset, "", "topic", c.settings().topic, "queueId", 0)
}

// openAtEnd opens queue 0 as a broadcasting consumer without a saved offset does.
func (c *classicClient) openAtEnd() *classicQueue {
	c.w.Helper()
	offset, err := strconv.ParseInt(c.w.wantSuccess(c.askForEnd()).Fields.Get("offset"), 10, 64)
	c.w.check(err)
	return &classicQueue{c: c, offset: offset}
}

func (w *world) createTopic(queues int) {
	w.check(w.admin.CreateTopicWith(w.Context(), testTopic, client.TopicOptions{Queues: queues}))
}

func TestEachBroadcastingConsumerGetsItsTagsThroughRestarts(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		all := g.broadcaster().openAtEnd() // before the topic exists
		golang := g.classicClient().with(func(s *classicSettings) { s.fromGo, s.model, s.tags = true, "BroadCasting", "B" })
		w.wantSuccess(golang.heartbeat())
		onlyB := golang.openAtEnd()
		w.createTopic(1)
		for _, tag := range []string{"A", "B"} {
			time.AfterFunc(time.Second, func() { golang.trySend(tag, "TAGS="+tag) })
			all.wantJob(tag, 1200*time.Millisecond)
		}
		onlyB.wantJob("B", time.Second)

		open := golang.prepare("committed")
		g.kill()
		w.stopBroker()
		w.startBroker()
		all.c = w.startGateway(nil).broadcaster()
		all.wantNothing(time.Second)
		all.c.decide(open, remoting.Commit)
		job := all.wantJob("committed", 2*time.Second)
		w.wantSuccess(all.c.sendToRetryTopic(job)) // an orderly listener gives up
		if groups, err := admin.ListGroups(w.Context(), w.admin); err != nil || len(groups) > 0 {
			w.Errorf("got the groups %v and the error %v, want neither", groups, err)
		}
	})
}

func TestBroadcastingConsumerBeginsAtItsFirstHeartbeat(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.createTopic(1)
		c := g.broadcaster()
		c.sendBodies("before the start")
		w.wantSuccess(c.heartbeat())
		c.sendBodies("after the start")
		time.Sleep(20 * time.Second)
		c.openAtEnd().wantJob("after the start", time.Second)

		empty := &classicQueue{c: c, id: 1}
		for _, want := range []int{remoting.NoMessage, noResponse} { // the first response lets it save its offset
			w.wantResponse(c.await(empty.beginPull(15*time.Second), time.Second), want, "")
		}
	})
}

func TestBroadcastingConsumerThatSkipsItsHeartbeatCanSaveItsFirstOffset(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.createTopic(1)
		c := g.broadcaster()
		// The route query of a producer in the same client looks like that of a consumer, and must not mark a start.
		w.wantSuccess(c.call(remoting.Route, "", "topic", testTopic))
		c.sendBodies("before the start")
		time.Sleep(time.Second)
		q := c.openAtEnd()
		w.wantResponse(c.await(q.beginPull(15*time.Second), time.Second), remoting.NoMessage, "")

		w.wantSuccess(c.heartbeat())
		second := q.beginPull(15 * time.Second)
		w.wantResponse(c.await(second, time.Second), noResponse, "")
		c.sendBodies("after the start")
		w.wantSuccess(c.await(second, time.Second))
	})
}

func TestBroadcastingConsumerContinuesAfterItsOffsetHasBecomeInvalid(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.createTopic(1)
		q := g.broadcaster().openAtEnd()
		q.c.sendBodies("deleted")
		w.check(admin.PurgeTopic(w.Context(), w.admin, testTopic))
		q.c.sendBodies("kept")
		time.Sleep(time.Second)
		q.wantJob("kept", time.Second)

		w.check(admin.DeleteTopic(w.Context(), w.admin, testTopic))
		w.createTopic(1)
		q.c.sendBodies("1", "2", "3")
		time.Sleep(time.Second)
		saved := q.offset
		if jobs := q.pullFor(time.Second); len(jobs) != 3 || jobs[0].Offset < saved {
			w.Errorf("after the offset %d of the deleted topic, the consumer got %v", saved, jobs)
		}

		for origin, offset := range map[string]int64{"from RocketMQ": 1, "from before a restore": q.offset + 100} {
			q.offset = offset
			q.wantNothing(time.Second)
			q.c.sendBodies(origin)
			q.wantJob(origin, time.Second)
		}
		g.wantLog("has an unknown offset")
	})
}

func TestBroadcastingConsumerThatFallsBehindRetentionIsLogged(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.check(w.admin.CreateTopicWith(w.Context(), testTopic, client.TopicOptions{Queues: 1, MaxAge: time.Minute}))
		q := g.broadcaster().openAtEnd()
		q.c.sendBodies("expired")
		time.Sleep(3 * time.Minute)
		q.c = g.broadcaster()
		q.c.sendBodies("kept")
		q.wantJob("kept", time.Second)
		g.wantLog("has missed messages that were deleted")
	})
}

func TestBroadcastingIsRefusedWhereItWouldDeliverTheWrongMessages(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.createTopic(32)
		sql := g.broadcaster().with(func(s *classicSettings) { s.language = "SQL92" })
		w.wantResponse(sql.openAtEnd().tryPull(time.Second), remoting.BadFilter, "SQL")
		q := g.broadcaster().openAtEnd()
		q.wantNothing(time.Second)
		w.check(w.admin.UpdateTopicWith(w.Context(), testTopic, client.TopicOptions{Queues: 33}))
		w.wantResponse(q.tryPull(time.Second), remoting.Unsupported, "at most 32 queues")
		g.wantMetric(`refused_consumers{code="40014",group="billing",topic="orders"} 1`)
	})
}

func TestBroadcastingNeedsTheRightToLookAtTheTopicAndAValidKey(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		w.createTopic(1)
		g := w.startGatewayWithRights(func(*Options) {}, "send,look topic:orders")
		stranger := g.broadcaster().sign("K", "secret").with(func(s *classicSettings) { s.topic = "mail" })
		w.wantResponse(stranger.askForEnd(), remoting.NoPermission, "look")
		q := g.broadcaster().sign("K", "secret").openAtEnd()
		q.c.sendBodies("first")
		q.wantJob("first", time.Second)
		g.wantLog("grant the right 'consume topic:orders'")

		response := q.beginPull(15 * time.Second)
		time.Sleep(time.Second)
		keys, err := ParseKeys("NEW secret shop " + testPassword)
		w.check(err)
		g.SetKeys(keys)
		g.classicClient().sign("NEW", "secret").sendBodies("second")
		w.wantResponse(<-response, remoting.NoMessage, "")
	})
}

func TestOnlyABroadcastLetsATopicWithoutAGroupExpire(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.createTopic(1)
		wantExpiring := func(want bool) {
			rows, err := w.admin.Backlog(w.Context(), client.BacklogFilter{Topic: testTopic})
			if w.check(err); len(rows) != 1 || rows[0].Expiring != want {
				w.Errorf("the backlog is %+v, want Expiring to be %t", rows, want)
			}
		}
		w.wantSuccess(g.classicClient().askForEnd())
		wantExpiring(false)
		g.broadcaster().openAtEnd().wantNothing(time.Second)
		wantExpiring(true)
		if limits, err := w.admin.TopicLimits(w.Context()); err != nil || limits[1] != (client.TopicLimits{}) {
			w.Errorf("the topic has the limits %v (%v)", limits, err)
		}
	})
}
