package gateway

import (
	"compress/zlib"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/remoting"
	"github.com/leasemq/leasemq/internal/gateway/wire"
)

func TestRouteNamesTheAdvertisedAddressAndAFixedNumberOfQueues(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		c := w.startGateway(func(o *Options) { o.Advertise = "127.0.0.9:9876" }).classicClient()
		for topic, want := range map[string]string{
			testTopic:        `"perm":6,"readQueueNums":32,"writeQueueNums":64`,
			"%RETRY%billing": `"perm":6,"readQueueNums":1,`,
			"TBW102":         `"perm":4,`,
		} {
			route := string(c.call(remoting.Route, "", "topic", topic).Body)
			if !strings.Contains(route, want) || !strings.Contains(route, `{"0":"127.0.0.9:9876"}`) {
				w.Errorf("the route of %s is %s, want %s", topic, route, want)
			}
		}
		c.sendBodies("first")
		if host := c.openQueue(0).wantJob("first", time.Second).StoreHost; host != 0x7f000009<<32|9876 {
			w.Errorf("clients would send the job back to %#x", host)
		}
	})
}

func TestClassicMessageReachesBothProtocolsDecompressed(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q, body := g.classicQueue(), strings.Repeat("text", 2000)
		var compressed strings.Builder
		writer := zlib.NewWriter(&compressed)
		io.WriteString(writer, body)
		w.check(writer.Close())
		w.wantSuccess(q.c.trySend(compressed.String(), "TAGS=paid,KEYS=k1 k2,DELAY=1,city=北京",
			"sysFlag", remoting.Compressed, "flag", -7))

		job := q.wantJob(body, 2*time.Second)
		maps.DeleteFunc(job.properties, func(name, _ string) bool { return strings.HasPrefix(name, "leasemq-") })
		want := map[string]string{
			"UNIQ_KEY": "ID1", "DELAY": "1", "TAGS": "paid", "KEYS": "k1 k2", "city": "北京", "TRACE_ON": "false",
		}
		if !maps.Equal(job.properties, want) || job.Flag != -7 {
			w.Errorf("the classic consumer got the flag %d and %q", job.Flag, job.properties)
		}
		q.c.conn.Close()
		m := g.consumer("a").receiveOne(time.Hour, body)
		if h := m.Header; h.Id != "ID1" || h.GetTag() != "paid" || len(h.Keys) != 2 || h.Kind != wire.Kind_NORMAL {
			w.Errorf("the gRPC consumer got %v", h)
		}
	})
}

func TestClassicDelays(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q := g.classicQueue()
		exact := fmt.Sprint("TIMER_DELIVER_MS=", time.Now().Add(5*time.Second).UnixMilli())
		hosted := fmt.Sprint("__STARTDELIVERTIME=", time.Now().Add(10*time.Second).UnixMilli())
		for _, delay := range []string{exact, hosted, "DELAY=2", "DELAY=0,TIMER_DELAY_SEC=5", "TIMER_DELAY_MS=5000"} {
			w.wantSuccess(q.c.trySend(delay, delay))
			q.wantNothing(4900 * time.Millisecond)
			q.finish(q.wantJob(delay, 200*time.Millisecond))
		}
		w.wantResponse(q.c.trySend("x", "TIMER_DELAY_SEC=9223372036854775807"), remoting.Illegal, "365 days")
		w.wantResponse(q.c.trySend("x", "DELAY=soon"), remoting.Illegal, "must be a number")
	})
}

func TestOwnDelayLevelsApplyAndAHigherLevelIsLogged(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		g := w.startGateway(func(o *Options) { o.DelayLevels = []time.Duration{3 * time.Second, 7 * time.Second} })
		q := g.classicQueue()
		for level, delay := range map[string]time.Duration{"1": 3 * time.Second, "19": 7 * time.Second} {
			w.wantSuccess(q.c.trySend(level, "DELAY="+level))
			q.wantNothing(delay - 100*time.Millisecond)
			q.finish(q.wantJob(level, 200*time.Millisecond))
		}
		g.wantLog("delay_level=19 delay=7s")
	})
}

func (g *testGateway) wantStored(bodies ...string) {
	g.w.Helper()
	g.w.wantBodies(g.client("reader").receiveAll(receiveRequest(time.Hour, 10*time.Second)), bodies...)
}

func TestClassicBatchIsStoredInOrderOrNotAtAll(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		entry := func(body, properties string) string {
			b := append(binary.BigEndian.AppendUint32(make([]byte, 16), uint32(len(body))), body...)
			return string(binary.BigEndian.AppendUint16(b, uint16(len(properties)))) + encodeProperties(properties)
		}
		c, a := g.classicClient(), entry("a", "UNIQ_KEY=1")
		w.wantSuccess(c.call(remoting.SendBatch, a+a+entry("b", ""), "b", testTopic))
		w.wantResponse(c.call(remoting.SendBatch, a+entry("c", "leasemq-rmq-born=1"), "b", testTopic), remoting.Illegal, "reserved")
		w.wantResponse(c.call(remoting.SendBatch, a+a[:20], "b", testTopic), remoting.Illegal, "whole messages")
		g.wantStored("a", "a", "b")
	})
}

func TestEachSendOfOneMessageObjectIsStored(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.classicClient()
		c.sendBodies("same", "same")
		w.stopBroker()
		first, second := c.beginSend("same", ""), c.beginSend("same", "")
		synctest.Wait()
		w.startBroker()
		w.wantSuccess(<-first)
		w.wantSuccess(<-second)
		g.wantStored("same", "same", "same", "same")
	})
}

func TestRetriesOfAnUnconfirmedSendAreStoredOnce(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c, closing := g.classicClient(), g.classicClient()
		c.sendBodies("before")
		w.stopBroker()
		w.wantResponse(closing.trySend("once", "DELAY=2", "queueId", 1), noResponse, "")
		closing.conn.Close()
		second := c.beginSend("once", "DELAY=2", "queueId", 2)
		time.Sleep(requestTimeout)
		third := c.beginSend("once", "DELAY=2", "queueId", 3)
		synctest.Wait()
		w.startBroker()
		w.wantResponse(<-second, remoting.Unavailable, "later send")
		w.wantSuccess(<-third)
		g.wantStored("before", "once")
	})
}

func TestTracesAreTurnedOffAndDiscarded(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		response := w.wantSuccess(g.classicClient().trySend("trace", "", "topic", "RMQ_SYS_TRACE_TOPIC"))
		topics, err := w.admin.ListTopics(w.Context())
		if w.check(err); len(topics) > 0 || response.Fields.Get("TRACE_ON") != "false" {
			w.Errorf("the topics are %v, and the response has %v", topics, response.Fields)
		}
	})
}

func (c *classicClient) prepare(body string) *remoting.Frame {
	return c.w.wantSuccess(c.trySend(body, "TRAN_MSG=true,PGROUP=shop"))
}

func (c *classicClient) decide(about *remoting.Frame, decision int) {
	c.w.Helper()
	c.w.wantSuccess(c.call(remoting.EndTransaction, "",
		"transactionId", about.Fields.Get("transactionId"), "commitOrRollback", decision))
}

func TestOnlyTheProducerGroupIsAskedAboutAClassicTransaction(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		const undecided = 0
		c := g.classicClient()
		c.decide(c.prepare("committed"), remoting.Commit)
		c.decide(c.prepare("rolled back"), remoting.RollBack)
		c.decide(c.prepare("open"), undecided)
		g.kill()

		g = w.startGateway(nil)
		member := func(group string) *classicClient {
			c := g.classicClient()
			w.wantSuccess(c.call(remoting.Heartbeat, `{"producerDataSet":[{"groupName":"`+group+`"}]}`))
			return c
		}
		stranger := member("other")
		_, grpcChecks := g.client("grpc").start(producerSettings())
		if time.Sleep(3 * DefaultTransactionCheck); len(stranger.requests)+len(grpcChecks) > 0 {
			w.Fatal("a producer outside the group was asked")
		}
		heir := member("shop")
		check := w.wantResponse(heir.await(heir.requests, 2*DefaultTransactionCheck), remoting.CheckTransaction, "")
		m := decodeJobs(check.Body)[0]
		if m.body != "open" || m.properties["PGROUP"] != "shop" || m.properties["TRANSACTION_CHECK_TIMES"] != "1" {
			w.Fatalf("the producer was asked about %v", m)
		}
		heir.decide(check, remoting.Commit)
		g.wantStored("committed", "open")
	})
}

func TestSendWithAnotherDelayIsNoRetry(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.classicClient()
		c.sendBodies("before")
		w.stopBroker()
		w.wantResponse(c.trySend("job", "DELAY=18"), noResponse, "")
		undelayed := c.beginSend("job", "")
		synctest.Wait()
		w.startBroker()
		w.wantSuccess(<-undelayed)
		g.wantStored("before", "job")
	})
}

func TestQueuesOfDifferentTopicsDoNotBlockEachOther(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.createGroup(func(o *client.GroupOptions) { o.Ordered = true })
		q, _ := g.runningJob()
		w.wantSuccess(q.c.trySend("letter", "", "topic", "mail"))
		request := receiveRequest(time.Hour, time.Second)
		request.Queue.Topic = named("mail")
		w.wantBodies(g.client("a").receiveBy(request), "letter")
	})
}

func TestForwardedMessageOfATransactionOpensNoNewOne(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q := g.classicQueue()
		q.c.decide(q.c.prepare("committed"), remoting.Commit)
		job := q.wantJob("committed", time.Second)
		if q.finish(job); job.properties["TRAN_MSG"] != "true" {
			w.Errorf("the properties %q do not mark a transaction", job.properties)
		}
		w.wantSuccess(q.c.trySend("forwarded", string(remoting.AppendProperties(nil, job.properties))))
		q.wantJob("forwarded", time.Second)
	})
}

func TestSendersCommitOverridesTheRollbackOfAClassicCheck(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.classicClient()
		slow := c.prepare("slow")
		check := w.wantResponse(c.await(c.requests, 2*DefaultTransactionCheck), remoting.CheckTransaction, "")
		w.wantSuccess(c.call(remoting.EndTransaction, "", "transactionId", check.Fields.Get("transactionId"),
			"commitOrRollback", remoting.RollBack, "fromTransactionCheck", true))
		w.wantResponse(c.await(c.requests, time.Minute), noResponse, "")
		c.decide(slow, remoting.Commit)
		g.wantStored("slow")
	})
}

func TestCommitAfterTheRollbackOfACheckSurvivesAnOutageOfTheBroker(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.classicClient()
		slow := c.prepare("slow")
		check := w.wantResponse(c.await(c.requests, 2*DefaultTransactionCheck), remoting.CheckTransaction, "")
		w.wantSuccess(c.call(remoting.EndTransaction, "", "transactionId", check.Fields.Get("transactionId"),
			"commitOrRollback", remoting.RollBack, "fromTransactionCheck", true))
		w.stopBroker()
		c.begin(remoting.EndTransaction, "", "transactionId", slow.Fields.Get("transactionId"),
			"commitOrRollback", remoting.Commit)
		time.Sleep(2 * time.Minute)
		w.startBroker()
		time.Sleep(20 * time.Second)
		g.wantStored("slow")
	})
}

func TestOnlyClientsThatCanDecodeIPv6AddressesGetThem(t *testing.T) {
	const release452, release460, bothHostsAreIPv6, systemFlagAt = 317, 333, 0x30, 36
	inWorld(t, func(w *world, _ *testGateway) {
		g := w.startGateway(func(o *Options) { o.Advertise = "[::1]:9876" })
		sender := g.client("sender")
		for release, want := range map[int]uint32{release452: 0, release460: bothHostsAreIPv6} {
			m := sender.message("job")
			m.Header.BornHost = "[::1]:4000"
			sender.send(m)
			q := g.classicClient().with(func(s *classicSettings) { s.release = release }).openQueue(0)
			body := w.wantSuccess(q.tryPull(time.Second)).Body
			if got := binary.BigEndian.Uint32(body[systemFlagAt:]); got != want {
				w.Errorf("release %d got the system flag %#x, want %#x", release, got, want)
			}
		}
	})
}

func TestRetryOnAnotherConnectionIsStoredOnceInATopicThatIsNewToTheGateway(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c, closing := g.classicClient(), g.classicClient()
		c.sendBodies("before")
		w.stopBroker()
		w.wantResponse(closing.trySend("once", ""), noResponse, "")
		retry := c.beginSend("once", "")
		synctest.Wait()
		w.startBroker()
		w.wantSuccess(<-retry)
		g.wantStored("before", "once")
	})
}

func TestRetryOnTheSameConnectionIsStoredOnceInATopicThatIsNewToTheGateway(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.classicClient()
		c.sendBodies("before")
		w.stopBroker()
		first := c.beginSend("once", "")
		for i := range 20 { // each waits for the broker, which meanwhile confirms the first attempt
			c.beginSend("other", "", "topic", fmt.Sprint("other-", i))
		}
		time.Sleep(requestTimeout)
		retry := c.beginSend("once", "")
		synctest.Wait()
		w.startBroker()
		w.wantResponse(<-first, remoting.Unavailable, "later send")
		w.wantSuccess(<-retry)
		g.wantStored("before", "once")
	})
}
