//go:build linux

package main

import (
	"bytes"
	"fmt"
	"strconv"

	"github.com/leasemq/leasemq/client"
)

const (
	topic, group, tag = "jobs", "jobs", "job"

	bodyBytes = 200
	fillBatch = 1000
)

var padding = bytes.Repeat([]byte("x"), bodyBytes-numberBytes)

func (t *trial) createGroup() {
	rules := t.group
	rules.Profile = "jobs"
	must(t.client.CreateTopicWith(ctx, topic, client.TopicOptions{}))
	must(t.client.CreateGroupWith(ctx, group, rules))
	get(t.client.Subscribe(ctx, group, topic, client.SubscribeOptions{}))
}

func (t *trial) newMessage(job int) *client.Message {
	m := &client.Message{Topic: topic, Body: fmt.Appendf(make([]byte, 0, bodyBytes), "%0*d%s", numberBytes, job, padding)}
	if t.keys > 0 {
		m.OrderKey = "key-" + strconv.Itoa(job%t.keys)
	}
	if t.message != nil {
		t.message(job, m)
	}
	return m
}

// fill sends all jobs in order.
func (t *trial) fill() {
	for first := 0; first < t.numJobs; first += fillBatch {
		var batch []*client.Message
		for job := first; job < min(first+fillBatch, t.numJobs); job++ {
			batch = append(batch, t.newMessage(job))
		}
		for _, sent := range get(t.producer.SendBatch(ctx, topic, batch)) {
			must(sent.Err)
		}
	}
}

func (t *trial) backlog() client.Backlog {
	return get(t.client.Backlog(ctx, client.BacklogFilter{Topic: topic, Group: group}))[0]
}

// awaitAcks returns when the broker has stored the acks of all jobs.
func (t *trial) awaitAcks() {
	await(func() bool {
		var done uint64
		for _, cursor := range get(t.client.ShowGroup(ctx, group)).Cursors {
			done += cursor.Settled
		}
		return done >= uint64(t.numJobs)
	})
}
