package gateway

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/gateway/remoting"
)

func TestJobsOfAClassicConsumerThatLeavesMoveInTime(t *testing.T) {
	for name, c := range map[string]struct {
		leave func(*classicClient)
		limit time.Duration
	}{
		"shut down": {func(c *classicClient) { c.call(remoting.Unregister, "", "consumerGroup", testGroup) }, time.Second},
		"killed":    {func(c *classicClient) { c.conn.Close() }, 4500 * time.Millisecond},
		"frozen":    {func(*classicClient) {}, 32 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world, g *testGateway) {
				q, _ := g.runningJob()
				c.leave(q.c)
				g.classicQueue().wantJob("first", c.limit)
				g.wantAcked(0)
				g.wantMetric("sessions 1")
			})
		})
	}
}

func TestLongJobRunsOnceWhileConsumersJoinAndTheBrokerRestarts(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.createGroup(func(o *client.GroupOptions) { o.MaxInvisible = time.Minute })
		q, job := g.runningJob()
		g.classicClient().listen(func(classicJob) bool {
			w.Error("the job runs twice")
			return false
		})
		q.wantNothing(5 * time.Minute)
		w.stopBroker()
		q.finish(job)
		q.wantNothing(time.Minute)
		w.startBroker()
		q.wantNothing(30 * time.Second)
		g.wantAcked(1)
	})
}

func TestConsumerHoldsOneLongJobForEachThread(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		g := w.startGateway(func(o *Options) { o.ClassicThreads = 3 })
		g.classicClient().sendBodies(slices.Repeat([]string{"long"}, 10)...)
		var java, golang atomic.Int32
		hold := func(n *atomic.Int32) func(classicJob) bool {
			return func(classicJob) bool { n.Add(1); return false }
		}
		g.classicClient().with(func(s *classicSettings) { s.threads = 2 }).listen(hold(&java))
		g.classicClient().with(func(s *classicSettings) { s.fromGo = true }).listen(hold(&golang))
		if time.Sleep(20 * time.Second); java.Load() != 2 || golang.Load() != 3 {
			w.Errorf("the consumers hold %d and %d jobs, want 2 and 3", java.Load(), golang.Load())
		}
	})
}

func TestQuickJobsRunOnceBesideAStuckOne(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		const jobs = 600
		c := g.classicClient().with(func(s *classicSettings) { s.threads = 2 })
		c.sendBodies("stuck")
		c.sendBodies(slices.Repeat([]string{"quick"}, jobs)...)
		c.listen(func(job classicJob) bool { return job.body == "quick" })
		time.Sleep(2 * time.Second)
		g.wantAcked(jobs)
		g.wantMetric(fmt.Sprint("delivered_messages_total ", jobs+1))
	})
}

func TestBatchesGrowOnlyWhileJobsAreQuick(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q := g.classicClient().with(func(s *classicSettings) { s.threads = 1 }).openQueue(0)
		q.c.sendBodies(slices.Repeat([]string{"job"}, 100)...)
		var sizes []int
		for _, took := range []time.Duration{0, 0, 0, 0, 0, 0, time.Second, 0} {
			jobs := q.pullFor(time.Second)
			time.Sleep(took)
			q.finish(jobs...)
			sizes = append(sizes, len(jobs))
		}
		if want := []int{1, 2, 4, 8, 16, 32, 32, 1}; !slices.Equal(sizes, want) {
			w.Errorf("the batches have %v jobs, want %v", sizes, want)
		}
	})
}

func TestOrderlyListenerGetsAnOrderedGroup(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.classicClient().with(func(s *classicSettings) { s.fromGo = true })
		w.wantSuccess(c.heartbeat())
		granted := c.call(remoting.Lock, `{"consumerGroup":"billing","mqSet":[{"queueId":1}]}`)
		if string(granted.Body) != `{"lockOKMQSet":[{"queueId":1}]}` {
			w.Fatalf("the response to a lock is %s", granted.Body)
		}
		c.sendBodies("first", "second")
		a, b := c.openQueue(0), c.openQueue(1)
		first := a.wantJob("first", time.Second)
		w.wantSuccess(c.trySend("of another queue", "", "queueId", 7))
		b.finish(b.wantJob("of another queue", time.Second))
		b.wantNothing(time.Second)
		w.wantSuccess(c.sendToRetryTopic(first)) // the listener gives up
		b.wantJob("second", time.Second)
		if n := w.deadLetters(); n != 1 {
			w.Errorf("there are %d dead letters, want 1", n)
		}
	})
}

func TestUnsupportedConsumersAreRefusedWithTheReason(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.createGroup(func(*client.GroupOptions) {})
		g.classicClient().sendBodies("first")
		for reason, edit := range map[string]func(*classicSettings){
			"leasemq group update billing --ordered": func(s *classicSettings) { s.orderly = true },
			"pull consumers are not":                 func(s *classicSettings) { s.consumeType = "CONSUME_ACTIVELY" },
			"SQL filters are not":                    func(s *classicSettings) { s.language = "SQL92" },
		} {
			response := g.classicClient().with(edit).openQueue(0).tryPull(time.Second)
			if response.Code == remoting.OK || !strings.Contains(response.Remark, reason) {
				w.Errorf("got the response %d %q, want %q", response.Code, response.Remark, reason)
			}
			g.wantLog(reason)
		}
		withOwnOffsets := &classicQueue{c: g.classicClient(), id: 63}
		w.wantResponse(withOwnOffsets.tryPull(time.Second), remoting.Unsupported, "use a push consumer")
	})
}

func TestReconnectedGoClientIsMadeToSendAHeartbeat(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.classicClient().with(func(s *classicSettings) { s.fromGo = true })
		list := func() *remoting.Frame { return c.call(remoting.ListConsumers, "", "consumerGroup", testGroup) }
		c.openQueue(0).commit()
		w.wantResponse(c.await(c.requests, time.Second), remoting.Rebalance, "")
		w.wantResponse(list(), remoting.Unavailable, "heartbeat")
		w.wantSuccess(c.heartbeat())
		w.wantResponse(c.await(c.requests, 2*time.Second), remoting.Rebalance, "")
		if got := string(list().Body); got != `{"consumerIdList":["host@1"]}` {
			w.Errorf("the list of consumers is %s", got)
		}
	})
}

func TestHeartbeatWithoutSubscriptionsKeepsThem(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q := g.classicQueue()
		q.c.with(func(s *classicSettings) { s.fromGo = true }) // which is never asked for a description
		w.wantSuccess(q.c.call(remoting.Heartbeat,
			`{"clientID":"host@1","withoutSub":true,"consumerDataSet":[{"groupName":"billing"}]}`))
		q.c.sendBodies("first")
		q.wantJob("first", time.Second)
	})
}

func TestShutdownDeliversNothingNewAndWaitsForClassicJobs(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q, job := g.runningJob()
		free := q.c.openQueue(1).beginPull(15 * time.Second)
		synctest.Wait()
		var shutdown sync.WaitGroup
		shutdown.Go(func() { g.Shutdown(w.Context()) })
		synctest.Wait()
		q.c.sendBodies("second")
		q.wantNothing(10 * time.Second)
		q.finish(job)
		q.commit()
		finishedAt := time.Now()
		if shutdown.Wait(); time.Since(finishedAt) > time.Second {
			w.Errorf("the shutdown ended %v after the last job", time.Since(finishedAt))
		}
		w.wantResponse(<-free, remoting.Unavailable, "shutting down")
		g.wantAcked(1)
		w.startGateway(nil).classicQueue().wantJob("second", time.Second)
	})
}

func TestShutdownThatRunsOutOfTimeReleasesClassicJobs(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		g.runningJob()
		ctx, cancel := context.WithTimeout(w.Context(), time.Second)
		defer cancel()
		g.Shutdown(ctx)
		w.startGateway(nil).classicQueue().wantJob("first", time.Second)
	})
}

func TestCommitThatTheUnregistrationHasOvertakenStillAcks(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q, job := g.runningJob()
		response := q.c.begin(remoting.Unregister, "", "consumerGroup", testGroup)
		w.wantResponse(q.c.await(response, 100*time.Millisecond), noResponse, "")
		q.finish(job)
		q.commit()
		w.wantSuccess(q.c.await(response, 100*time.Millisecond))
		g.wantAcked(1)
		g.wantMetric("sessions 0")
	})
}

func TestConsumerWhoseRequestsWaitBehindItsSendsKeepsItsJobs(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q, job := g.runningJob()
		w.check(w.admin.CreateTopicWith(w.Context(), "mail", client.TopicOptions{Queues: 8}))
		w.wantSuccess(q.c.trySend("makes the topic known", "", "topic", "mail"))
		w.stopBroker()
		send := (&remoting.Frame{
			Code: remoting.Send, OneWay: true, Fields: remoting.Fields{{"topic", "mail"}}, Body: []byte("x"),
		}).Append(nil)
		var flood sync.WaitGroup
		flood.Go(func() { q.c.conn.Write(bytes.Repeat(send, 8200)) })
		time.Sleep(40 * time.Second)
		w.startBroker()
		flood.Wait()
		time.Sleep(10 * time.Second)
		q.finish(job)
		q.commit()
		g.wantAcked(1)
	})
}

func TestOnlyTheFirstHeartbeatOfAGroupStartsARebalance(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.classicClient()
		for _, want := range []int{remoting.Rebalance, noResponse} {
			w.wantSuccess(c.heartbeat())
			w.wantResponse(c.await(c.requests, time.Second), want, "")
		}
	})
}

func TestGroupThatCutsRetriesShortIsLogged(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.createGroup(func(o *client.GroupOptions) { o.MaxFailures = 1 })
		q, job := g.runningJob()
		w.wantSuccess(q.c.sendBack(job, 0, 20))
		g.wantLog("leasemq group update billing --max-failures 21")
	})
}

func TestConnectedProducersCanSendWhileAShutdownWaitsForJobs(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		g.runningJob()
		classic, grpc, idleConsumer := g.classicClient(), g.client("shop"), g.classicQueue().c
		classic.sendBodies("before")
		grpc.sendBodies("before")
		ctx, cancel := context.WithTimeout(w.Context(), 10*time.Second)
		defer cancel()
		var shutdown sync.WaitGroup
		defer shutdown.Wait()
		shutdown.Go(func() { g.Shutdown(ctx) })
		time.Sleep(7 * time.Second)
		classic.sendBodies("during")
		grpc.sendBodies("during")
		w.wantResponse(idleConsumer.heartbeat(), noResponse, "") // it is free to move to another gateway
	})
}

func TestLongShutdownReleasesAConsumerThatSharesItsConnectionWithAProducer(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		g.runningJob()
		q := g.classicQueue()
		q.wantNothing(time.Second)
		q.c.prepare("before")
		ctx, cancel := context.WithTimeout(w.Context(), time.Minute)
		defer cancel()
		var shutdown sync.WaitGroup
		defer shutdown.Wait()
		shutdown.Go(func() { g.Shutdown(ctx) })
		time.Sleep(9 * time.Second)
		q.c.sendBodies("during")
		time.Sleep(2 * time.Second)
		w.wantResponse(q.c.heartbeat(), noResponse, "")
	})
}

func TestJobThatAnOrderlyListenerRetriesDoesNotBlockOtherKeys(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		const running, waitingForRetry = `"transactionMsgCount":1`, `"cachedMsgCount":1`
		c := g.classicClient().with(func(s *classicSettings) { s.orderly, s.threads, s.firstQueue = true, 1, running })
		c.sendBodies("failing", "of the same key")
		c.openQueue(0).wantJob("failing", time.Second)
		w.wantSuccess(c.trySend("of another key", "", "queueId", 7))
		other := c.openQueue(1)
		other.wantNothing(10 * time.Second)
		c.with(func(s *classicSettings) { s.firstQueue = waitingForRetry })
		other.finish(other.wantJob("of another key", 2*time.Second))
		other.wantNothing(5 * time.Second)
	})
}

func TestThreadsThatAConsumerAddsGetJobs(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.classicClient().with(func(s *classicSettings) { s.threads = 2 })
		c.sendBodies(slices.Repeat([]string{"long"}, 30)...)
		c.listen(func(classicJob) bool { return false })
		time.Sleep(time.Second)
		g.wantMetric("delivered_messages_total 2")
		c.with(func(s *classicSettings) { s.threads = 20 })
		time.Sleep(6 * time.Second)
		g.wantMetric("delivered_messages_total 20")
	})
}

func TestTopicWithTotalOrderDeliversOneJobAtATime(t *testing.T) {
	for name, setUp := range map[string]func(w *world, g *testGateway) *testGateway{
		"one queue": func(w *world, g *testGateway) *testGateway {
			w.check(w.admin.CreateTopicWith(w.Context(), testTopic, client.TopicOptions{Queues: 1}))
			return g
		},
		"one queue for each priority": func(w *world, g *testGateway) *testGateway {
			w.check(w.admin.CreateTopicWith(w.Context(), testTopic, client.TopicOptions{Queues: 1, Priorities: true}))
			return g
		},
		"created again with one queue": func(w *world, g *testGateway) *testGateway {
			g.client("grpc").sendBodies("creates the topic")
			g.client("grpc").sendBodies("finds 8 queues")
			w.check(admin.DeleteTopic(w.Context(), w.admin, testTopic))
			w.check(w.admin.CreateTopicWith(w.Context(), testTopic, client.TopicOptions{Queues: 1}))
			time.Sleep(time.Minute)
			return g
		},
		"the flag": func(w *world, _ *testGateway) *testGateway {
			return w.startGateway(func(o *Options) { o.TotalOrderTopics = []string{testTopic} })
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world, g *testGateway) {
				g = setUp(w, g)
				c := g.classicClient().with(func(s *classicSettings) { s.orderly = true })
				w.wantSuccess(c.trySend("first", "", "queueId", 5))
				w.wantSuccess(c.trySend("second", "", "queueId", 6))
				g.client("grpc").sendBodies("third")
				q := c.openQueue(0)
				first := q.wantJob("first", time.Second)
				c.openQueue(1).wantNothing(time.Second)
				q.finish(first)
				q.finish(q.wantJob("second", time.Second))
				q.wantJob("third", time.Second)
			})
		})
	}
}

func TestFirstSendsToATopicWithOneQueueWaitForTheBroker(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.check(w.admin.CreateTopicWith(w.Context(), testTopic, client.TopicOptions{Queues: 1}))
		c := g.classicClient().with(func(s *classicSettings) { s.orderly = true })
		time.Sleep(time.Second)
		w.stopBroker()
		for queue, body := range []string{"first", "second"} {
			fields := remoting.Fields{{"topic", testTopic}, {"queueId", strconv.Itoa(queue)}}
			c.conn.Write((&remoting.Frame{Code: remoting.Send, OneWay: true, Fields: fields, Body: []byte(body)}).Append(nil))
		}
		time.Sleep(time.Minute)
		w.startBroker()
		time.Sleep(10 * time.Second)
		q := c.openQueue(0)
		first := q.wantJob("first", time.Second)
		c.openQueue(1).wantNothing(time.Second)
		q.finish(first)
		q.wantJob("second", time.Second)
	})
}

func TestRetriesAndDeadLettersNameTheirOrigin(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		wantOrigin := func(job classicJob, topic, id string) {
			w.Helper()
			if job.properties["RETRY_TOPIC"] != topic || job.properties["ORIGIN_MESSAGE_ID"] != id {
				w.Errorf("got the properties %q, want the origin %q and %q", job.properties, topic, id)
			}
		}
		q, job := g.runningJob()
		wantOrigin(job, "", "")
		w.wantSuccess(q.c.sendBack(job, 1, 1))
		q.finish(job)
		job = q.wantJob("first", 3*time.Second)
		wantOrigin(job, testTopic, "ID1")
		w.wantSuccess(q.c.sendBack(job, 1, 1))
		time.Sleep(5 * time.Second)
		reader := g.classicClient().with(func(s *classicSettings) { s.group, s.topic = "repair", "%DLQ%billing" })
		wantOrigin(reader.openQueue(0).wantJob("first", 5*time.Second), testTopic, "ID1")
	})
}

func TestRetryWithADelayAboveTheLongestLeaseStillCountsAsAFailure(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		const twoHours = 18
		w.createGroup(func(o *client.GroupOptions) { o.MaxInvisible = time.Minute })
		q, job := g.runningJob()
		w.wantSuccess(q.c.sendBack(job, twoHours, 16))
		q.finish(job)
		if job = q.wantJob("first", 2*time.Minute); job.Failures != 1 {
			w.Errorf("the job has %d failures, want 1", job.Failures)
		}
		g.wantLog("the retry comes earlier")
	})
}
