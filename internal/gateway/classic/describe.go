package classic

import (
	"bytes"
	"context"
	"encoding/json"
	"strconv"
	"time"

	"github.com/leasemq/leasemq/internal/gateway/remoting"
)

const (
	// describeInterval is how often a consumer with jobs is asked for its threads, whose number can change.
	describeInterval = 5 * time.Second
	// startTime is how long a client with a free thread may take to start a job.
	startTime = 500 * time.Millisecond
)

// localRetries names the queues in which an orderly listener was waiting to retry a job, which occupies no thread. The
// client reports no such failure, so only its description distinguishes the job from one that runs for long.
type localRetries struct {
	at     time.Time
	queues []clientQueue
}

type clientQueue struct {
	Topic   string
	QueueID int
}

// describe asks a Java client for the settings of a consumer. Only this answer has the number of threads, and it spares
// the wait for a heartbeat after a reconnect.
func (c *conn) describe(ctx context.Context, group string) {
	askedAt := time.Now()
	body := c.ask(ctx, remoting.DescribeConsumer,
		remoting.Fields{{"consumerGroup", group}, {"clientId", c.name()}, {"jstackEnable", "false"}})
	var settings map[string]string
	var subscriptions []subscriptionData
	ok := findMember(body, `"properties":{`, &settings) && findMember(body, `"subscriptionSet":[`, &subscriptions)
	if ctx.Err() != nil {
		return
	}
	c.peer.declare(group, func(d *declaration) {
		d.askedAt = askedAt
		if d.described = ok || d.topics != nil; !ok {
			return
		}
		d.set(settings["PROP_CONSUME_TYPE"], settings["messageModel"], subscriptions)
		d.orderly = settings["PROP_CONSUMEORDERLY"] == "true"
		d.threads, _ = strconv.Atoi(settings["PROP_THREADPOOL_CORE_SIZE"])
		d.perCall, _ = strconv.Atoi(settings["consumeMessageBatchMaxSize"])
		if d.orderly {
			d.retries = localRetries{askedAt, retryingQueues(body, d.threads)}
		}
	})
}

// findMember decodes the value that begins with the last byte of start. The whole description of a consumer is not
// valid JSON, because it has objects as keys.
func findMember(body []byte, start string, v any) bool {
	i := bytes.Index(body, []byte(start))
	return i >= 0 && json.NewDecoder(bytes.NewReader(body[i+len(start)-1:])).Decode(v) == nil
}

// retryingQueues returns the queues of an orderly listener whose jobs do not run although a thread is free.
func retryingQueues(description []byte, threads int) (queues []clientQueue) {
	_, rest, _ := bytes.Cut(description, []byte(`"mqTable":{`))
	decodeNext := func(v any) bool {
		decoder := json.NewDecoder(bytes.NewReader(rest))
		err := decoder.Decode(v)
		rest = bytes.TrimLeft(rest[decoder.InputOffset():], ":,")
		return err == nil
	}
	for running := 0; running < threads; {
		var queue clientQueue
		var jobs struct {
			NotRunning int `json:"cachedMsgCount"`
			Running    int `json:"transactionMsgCount"`
		}
		switch {
		case !decodeNext(&queue) || !decodeNext(&jobs):
			return queues
		case jobs.Running > 0:
			running++
		case jobs.NotRunning > 0 && 0 <= queue.QueueID && queue.QueueID < readQueues:
			queues = append(queues, queue)
		}
	}
	return nil
}

// watchThreads keeps track of the free threads of a Java client, for as long as the consumer fetches jobs.
func (x *consumer) watchThreads() {
	for sleep(x.fetching, watchInterval) {
		c := x.currentConn()
		if x.needsDescription(c.peer.declared(x.group)) {
			// The consumers of the group's other topics use the same answer.
			c.peer.declare(x.group, func(d *declaration) { d.askedAt = time.Now() })
			c.describe(x.fetching, x.group)
		}
		x.noteRetries(c.peer.declared(x.group).retries)
		x.mayFetch.raise()
	}
}

func (x *consumer) needsDescription(d declaration) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	active, slow := false, 0
	for _, q := range &x.set.queues {
		active = active || q.busy() || q.filledAt.After(d.askedAt)
		if q.needsThread() && time.Since(q.filledAt) >= startTime {
			slow++
		}
	}
	interval := describeInterval
	if d.orderly && slow >= d.threads {
		interval = watchInterval
	}
	return d.threads > 0 && active && time.Since(d.askedAt) >= interval
}

func (x *consumer) noteRetries(retries localRetries) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, queue := range retries.queues {
		q := &x.set.queues[queue.QueueID]
		if queue.Topic == x.topic && q.batch != nil && retries.at.Sub(q.filledAt) >= startTime {
			q.batch.retrying = true
		}
	}
}
