//go:build linux

package main

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/events"
)

const (
	topic, group, tag = "jobs", "jobs", "job"

	// numCallers is the number of concurrent calls where each call waits for its answer.
	numCallers = 64
	// fillBytes is the size of the batches that fill a topic.
	fillBytes = 200_000
	// noiseBytes is the distance after which random bodies recur. It exceeds every batch, so that they do not compress.
	noiseBytes = 4 << 20
)

// setUp creates the topics and the group.
func (t *trial) setUp() {
	rules := t.group
	rules.Profile, t.topic.Queues = "jobs", 8
	must(t.client.CreateGroupWith(ctx, group, rules))
	if t.action == book {
		<-start(t.leasemq("group", "update", group, "--budget", unreachedBudget))
	}
	t.topics = []string{topic}
	for i := 1; i < t.numTopics; i++ {
		t.topics = append(t.topics, topic+strconv.Itoa(i))
	}
	var filter []string
	if t.numOthers > 0 {
		filter = []string{tag}
	}
	inParallel(len(t.topics), func(i int) {
		must(t.client.CreateTopicWith(ctx, t.topics[i], t.topic))
		get(t.client.Subscribe(ctx, group, t.topics[i], client.SubscribeOptions{Tags: filter}))
	})
	t.newBody = bodyMaker(cmp.Or(t.bodies, *bodies), t.meanBodyBytes())
	t.ids = make([]client.MessageID, t.numJobs)
}

func (t *trial) meanBodyBytes() int { return cmp.Or(t.bodyBytes, *bodyBytes) }

// bodyMaker returns a function that copies a prepared body, so that making bodies adds little to a measurement.
func bodyMaker(kind string, size int) func(job int) []byte {
	if kind == "json" {
		pool := events.Pool(size)
		return func(job int) []byte { return events.Renumber(pool[job%len(pool)], job) }
	}
	noise := make([]byte, noiseBytes+size)
	rand.NewChaCha8([32]byte{}).Read(noise)
	text := base64.StdEncoding.EncodeToString(noise)
	return func(job int) []byte {
		return fmt.Appendf(nil, "%0*d%s", events.NumberDigits, job, text[job*size%noiseBytes:][:size-events.NumberDigits])
	}
}

func (t *trial) newMessage(job int) *client.Message {
	m := &client.Message{Topic: t.topics[job%len(t.topics)], Tag: tag, Body: t.newBody(job)}
	if t.numKeys > 0 {
		m.OrderKey = "key-" + strconv.Itoa(t.keyOf(job))
	}
	if t.message != nil {
		t.message(job, m)
	}
	return m
}

// appendOthers appends the messages before a job that the group's filter skips. Their numbers follow those of the jobs.
func (t *trial) appendOthers(batch []*client.Message, job int) []*client.Message {
	for i := range t.numOthers {
		m := t.newMessage(t.numJobs + job*t.numOthers + i)
		m.Tag = "other"
		batch = append(batch, m)
	}
	return batch
}

// fill sends all jobs in batches, in the order of their numbers within each topic.
func (t *trial) fill() {
	step := len(t.topics)
	inParallel(step, func(job int) {
		for job < t.numJobs {
			first := job
			var batch []*client.Message
			for ; job < t.numJobs && len(batch)*t.meanBodyBytes() < fillBytes; job += step {
				batch = append(t.appendOthers(batch, job), t.newMessage(job))
			}
			for i, sent := range get(t.producer.SendBatch(ctx, batch[0].Topic, batch)) {
				must(sent.Err)
				if batch[i].Tag == tag {
					t.ids[first+i/(1+t.numOthers)*step] = sent.ID
				}
			}
		}
	})
}

// backlog returns the sums for all topics.
func (t *trial) backlog() (sum client.Backlog) {
	for _, b := range get(t.client.Backlog(ctx, client.BacklogFilter{Group: group})) {
		sum.Open, sum.Ready, sum.Leased = sum.Open+b.Open, sum.Ready+b.Ready, sum.Leased+b.Leased
		sum.Delayed, sum.Dead = sum.Delayed+b.Delayed, sum.Dead+b.Dead
	}
	return sum
}

// awaitEnd returns when the broker has stored the end of every job. Each question costs the broker CPU time, so it
// asks often only when the end is near.
func (t *trial) awaitEnd() {
	began, b := time.Now(), t.backlog()
	for ; b.Open > 0; b = t.backlog() {
		elapsed, numEnded := time.Since(began), max(1, t.numJobs-int(b.Open))
		remaining := elapsed * time.Duration(b.Open) / time.Duration(numEnded)
		time.Sleep(max(time.Millisecond, min(elapsed, remaining)/4))
	}
	if t.action == reject {
		expect("dead letters", int(b.Dead), t.numJobs)
	} else {
		expect("dead letters", b.Dead, 0)
	}
}

// checkStored verifies that the broker has each job once. It runs them, unless they are delayed.
func (t *trial) checkStored() {
	if b := t.backlog(); b.Delayed > 0 {
		expect("delayed and open jobs", [2]int{int(b.Delayed), int(b.Open)}, [2]int{t.numJobs, 0})
		t.recordAll()
		return
	}
	t.drain()
}

// checkRemoved verifies that the broker has no job left.
func (t *trial) checkRemoved() {
	b := t.backlog()
	expect("jobs left", b.Open+b.Delayed+b.Dead, 0)
	t.recordAll()
}

// inParallel calls f with each number below n, in numCallers goroutines.
func inParallel(n int, f func(int)) {
	var next atomic.Int64
	var callers sync.WaitGroup
	for range numCallers {
		callers.Go(func() {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				f(i)
			}
		})
	}
	callers.Wait()
}
