package client_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestWorkersOfSeveralTopicsShareTheMaxRunningThatTheyState(t *testing.T) {
	const limit, jobsPerTopic, jobTime = 3, 60, 10 * time.Millisecond
	inHouse(t, func(t *testing.T, h *house) {
		sender, _ := h.process()
		defer sender.Close()
		topics := []string{"images", "videos"}
		for i := range jobsPerTopic * len(topics) {
			m := &client.Message{Topic: topics[i%len(topics)]}
			if _, err := sender.Producer(client.ProducerOptions{Create: true}).Send(t.Context(), m); err != nil {
				t.Fatal(err)
			}
		}
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		var mu sync.Mutex
		var running, most, done int
		inFirstHalf := map[string]int{}
		handle := func(_ context.Context, d *client.Delivery) error {
			mu.Lock()
			running++
			most = max(most, running)
			mu.Unlock()
			time.Sleep(jobTime)
			mu.Lock()
			defer mu.Unlock()
			running--
			if done++; done <= jobsPerTopic {
				inFirstHalf[d.Topic]++
			} else if done == jobsPerTopic*len(topics) {
				stop()
			}
			return nil
		}
		var workers sync.WaitGroup
		for i := range 2 * len(topics) {
			c, _ := h.process()
			defer c.Close()
			o := client.ConsumerOptions{Create: true, MaxRunning: limit, Workers: 2, Prefetch: 50}
			workers.Go(func() {
				if err := c.Consumer("render", topics[i%len(topics)], o).Run(ctx, handle); err != nil {
					t.Error(err)
				}
			})
		}
		workers.Wait()
		if most != limit || done != jobsPerTopic*len(topics) {
			t.Errorf("%d jobs are done, and at most %d ran at once; the limit is %d", done, most, limit)
		}
		for _, topic := range topics {
			if inFirstHalf[topic] < jobsPerTopic/4 {
				t.Errorf("the topic %s is starved: the first half of the jobs are %v", topic, inFirstHalf)
			}
		}
	})
}
