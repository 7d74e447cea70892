package gateway

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/remoting"
	"github.com/leasemq/leasemq/internal/gateway/wire"
)

// These tests check that an offset never acks a job that the listener has not finished.

// runningJob returns a new consumer that runs the job "first".
func (g *testGateway) runningJob() (*classicQueue, classicJob) {
	g.w.Helper()
	q := g.classicQueue()
	q.c.sendBodies("first")
	return q, q.wantJob("first", time.Second)
}

func TestCommitAcksOnlyTheJobsBelowIt(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q := g.classicClient().with(func(s *classicSettings) { s.threads = 3 * 32 }).openQueue(0)
		q.c.sendBodies("a", "b", "c")
		jobs := q.pullFor(time.Second)
		if len(jobs) != 3 {
			w.Fatalf("got %d jobs, want one for each thread of the queue", len(jobs))
		}
		q.finish(jobs[0], jobs[2])
		q.wantNothing(5 * time.Second)
		g.wantAcked(1)
		q.finish(jobs[1])
		q.commit()
		g.wantAcked(3)
	})
}

func TestRepeatedPullGetsTheJobsOfTheLostResponse(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q := g.classicQueue()
		q.c.sendBodies("first")
		w.wantSuccess(q.tryPull(time.Second))
		q.commit()
		if job := q.wantJob("first", time.Second); job.Failures != 0 {
			w.Errorf("the lost response counts as %d failures", job.Failures)
		}
		q.wantNothing(time.Second)
		g.wantAcked(0)
		g.wantMetric("lost_replies_total 1")
	})
}

func TestReopenedQueueReleasesItsJobs(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q, _ := g.runningJob()
		q = q.c.openQueue(0)
		q.commit()
		q.wantJob("first", time.Second)
		g.wantAcked(0)
	})
}

func TestReconnectedConsumerKeepsItsJobs(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q, job := g.runningJob()
		q.c.conn.Close()
		time.Sleep(3 * time.Second)
		q.c = g.classicClient() // without a heartbeat
		q.wantNothing(10 * time.Second)
		g.classicQueue().wantNothing(time.Second)
		q.finish(job)
		q.commit()
		g.wantAcked(1)
	})
}

func TestCommitOfAClientWithTheSameIDAcksNothing(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		g.runningJob()
		twin, job := g.runningJob()
		twin.finish(job)
		twin.wantNothing(time.Second)
		g.wantAcked(1)
		g.wantMetric("sessions 2")
	})
}

func TestCommitForAnEarlierGatewayAcksNothing(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q, old := g.runningJob()
		q.wantNothing(time.Second) // the broker learns the close grace from the session's first heartbeat
		g.kill()
		g = w.startGateway(nil)
		q.c = g.classicClient()
		q.wantNothing(6 * time.Second) // the queue is still busy
		q.finish(old)
		again := q.wantJob("first", time.Second)
		q.commit()
		g.wantAcked(0)
		if token := "leasemq-fencing-token"; again.properties[token] == old.properties[token] {
			w.Error("both deliveries have the same fencing token")
		}
	})
}

func TestOffsetsContinueAboveThoseOfAGatewayWithAFastClock(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q := g.classicQueue()
		q.offset += int64(time.Hour)
		q.committed = q.offset
		q.c.sendBodies("first")
		q.wantJob("first", time.Second)
		q.wantNothing(time.Second)
		g.wantAcked(0)
	})
}

func TestPullWithChangedTagsGetsNoJobThatItWouldDiscard(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q := g.classicQueue()
		q.wantNothing(time.Second) // leaves a pop for all tags waiting
		q.c.with(func(s *classicSettings) { s.tags, s.version = "B", 2 })
		response := q.beginPull(time.Second)
		w.wantSuccess(q.c.trySend("first", "TAGS=A"))
		w.wantResponse(<-response, remoting.NoMessage, "")
		w.wantResponse(q.tryPull(5*time.Second), remoting.BadFilter, "leasemq group filter")
		g.classicQueue().wantJob("first", time.Second)
	})
}

func TestJobThatAClassicClientCannotDecodeBecomesADeadLetter(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		sender := g.client("a")
		damaged := sender.message("this is not gzip")
		damaged.Header.Encoding = wire.Header_GZIP
		sender.send(damaged)
		_, err := w.admin.Producer(client.ProducerOptions{}).Send(w.Context(),
			&client.Message{Topic: testTopic, Body: make([]byte, remoting.MaxFrameBytes)})
		w.check(err)
		g.classicQueue().wantNothing(time.Second)
		if n := w.deadLetters(); n != 2 {
			w.Errorf("there are %d dead letters, want 2", n)
		}
	})
}

func TestPropertiesCannotChangeTheTagThatAClassicClientSees(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		sender := g.client("a")
		m := sender.message("first")
		m.Header.Tag, m.Properties = new("A"), map[string]string{"TAGS": "B", "note": "x\x02RETRY_TOPIC\x01other"}
		sender.send(m)
		if p := g.classicQueue().wantJob("first", time.Second).properties; p["TAGS"] != "A" || p["RETRY_TOPIC"] != "" {
			w.Errorf("the client sees the properties %q", p)
		}
	})
}

// The client does the same when a listener exceeds consumeTimeout, and reports the job again if it then fails.
func TestJobThatWasSentBackIsRetriedAndNotAcked(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		const maxRetries = 2
		q, job := g.runningJob()
		for _, retry := range []struct {
			level int
			delay time.Duration
		}{{0, 10 * time.Second}, {2, 5 * time.Second}} {
			w.wantSuccess(g.classicClient().sendBack(job, retry.level, maxRetries)) // as if to the job's store host
			q.finish(job)
			q.wantNothing(retry.delay - time.Second)
			failed := job
			job = q.wantJob("first", 2*time.Second)
			w.wantSuccess(q.c.sendBack(failed, -1, maxRetries))
		}
		w.wantSuccess(q.c.sendBack(job, 0, maxRetries))
		q.finish(job)
		q.commit()
		g.wantAcked(0)
		if n := w.deadLetters(); n != 1 || job.Failures != maxRetries {
			w.Errorf("there are %d dead letters after %d retries, want 1 after %d", n, job.Failures, maxRetries)
		}
	})
}

func (c *classicClient) sendToRetryTopic(job classicJob) *remoting.Frame {
	return c.call(remoting.SendShort, job.body,
		"b", "%RETRY%"+testGroup, "i", string(remoting.AppendProperties(nil, job.properties)), "l", 16)
}

func TestSendToTheRetryTopicFailsTheJobItself(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q, job := g.runningJob()
		w.wantSuccess(q.c.sendToRetryTopic(job))
		q.finish(job)
		q.wantJob("first", 11*time.Second)
		g.wantAcked(0)
		g.wantMetric("sent_messages_total 1")
	})
}

func TestGatewayWithoutTheLeaseConfirmsNoSendBack(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q, job := g.runningJob()
		other := w.startGateway(nil)
		q.c = other.classicClient()
		q.wantNothing(time.Second)
		w.wantResponse(q.c.sendBack(job, 0, 16), remoting.Illegal, "no lease")
		w.wantResponse(q.c.sendToRetryTopic(job), remoting.Illegal, "no lease")
		w.wantResponse(q.tryPull(time.Second), remoting.OffsetMoved, "") // ends the client's own retries

		ignoresStatus := other.classicClient().with(func(s *classicSettings) { s.fromGo = true })
		w.wantResponse(ignoresStatus.sendBack(job, 0, 16), noResponse, "")
	})
}

func TestEmptyBodyArrivesCompressed(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		g.client("a").sendBodies("")
		job := g.classicQueue().pullFor(time.Second)[0]
		if _, err := remoting.Decompress([]byte(job.body), int64(job.SystemFlag), 0); err != nil || job.body == "" {
			w.Errorf("the body is %q: %v", job.body, err)
		}
	})
}

func TestOrderlyListenerMustDiscardAJobWithoutALease(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q, _ := g.runningJob()
		q.c = w.startGateway(nil).classicClient()
		w.wantSuccess(q.c.call(remoting.Lock, `{"consumerGroup":"billing"}`))
		w.wantResponse(q.tryPull(time.Second), remoting.OffsetMoved, "")
	})
}

func TestLastPullOfADiscardedQueueReleasesNothing(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q, job := g.runningJob()
		discarded := *q
		discarded.offset -= int64(time.Minute)
		w.wantResponse(discarded.tryPull(time.Second), remoting.NoMessage, "")
		q.finish(job)
		q.commit()
		g.wantAcked(1)
	})
}

func TestOvertakenCommitDoesNotStopAQueue(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q, job := g.runningJob()
		earlier := *q
		q.finish(job)
		response := q.beginPull(15 * time.Second)
		earlier.commit()
		q.c.sendBodies("second")
		w.wantSuccess(<-response)
	})
}

func TestGoPullThatBeganWithFewerTagsGetsNoJob(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.classicClient().with(func(s *classicSettings) { s.fromGo, s.version, s.tags = true, 0, "A" })
		w.wantSuccess(c.heartbeat())
		q := c.openQueue(0)
		q.wantNothing(15 * time.Second)
		response := q.beginPull(20 * time.Second)
		_, err := w.admin.SetFilter(w.Context(), testGroup, testTopic, client.FilterOptions{Tags: []string{"A", "B"}})
		w.check(err)
		w.wantSuccess(c.with(func(s *classicSettings) { s.tags = "A||B" }).heartbeat())
		w.wantSuccess(c.trySend("first", "TAGS=B"))
		if jobs := decodeJobs((<-response).Body); len(jobs) > 0 {
			w.Fatal("the pull got a job that the client discards")
		}
		q.wantJob("first", 10*time.Second)
	})
}
