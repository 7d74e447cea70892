package client_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

func TestAReaderLearnsOfACutAtOnceAndOnlyOnce(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		job := sendJob(t, c, client.Message{})
		s, d := popJob(t, c, "g")
		chunks := make(chan client.Chunk, 10)
		go c.Follow(t.Context(), job, func(chunk client.Chunk) error {
			chunks <- chunk
			return nil
		})
		mustSucceed(t, d.Emit([]byte("kept")))
		if chunk := <-chunks; string(chunk.Data) != "kept" || chunk.Cut {
			t.Fatalf("%+v", chunk)
		}
		for range 3 {
			_ = d.Emit(make([]byte, client.MaxOutputBytes))
			time.Sleep(100 * time.Millisecond)
			if len(chunks) != 1 {
				t.Fatalf("%d chunks after the cut, want 1", len(chunks))
			}
		}
		ackWith(t, s, d, "whole")
		synctest.Wait()
		if chunk := <-chunks; !chunk.Cut || len(chunk.Data) > 0 || len(chunks) > 0 {
			t.Errorf("%+v, and %d more", chunk, len(chunks))
		}
	})
}

func TestOutputThatIsTakenBackRestartsItsReaders(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		job := sendJob(t, c, client.Message{})
		s, d := popJob(t, c, "g")
		reader := follow(t, c, job)
		mustSucceed(t, d.Emit([]byte("wrong")))
		reader.shows(t, "wrong", 0)
		_ = d.Emit(make([]byte, client.MaxOutputBytes)) // the restart also takes the cut back
		clienthook.Of(d).RestartOutput()
		reader.shows(t, "", 1)
		mustSucceed(t, d.Emit([]byte("right")))
		reader.shows(t, "right", 1)
		ackWith(t, s, d, "")
		if end := reader.endsAs(t, client.EndingDone); end.OutputIncomplete {
			t.Error("the output is incomplete")
		}

		stale := client.OutputPosition{Token: d.Token, Offset: uint32(len("wrong"))}
		resume := func() (chunks []client.Chunk, isIncomplete bool) {
			end, err := c.FollowFrom(t.Context(), job, stale, func(chunk client.Chunk) error {
				chunks = append(chunks, chunk)
				return nil
			})
			mustSucceed(t, err)
			return chunks, end.OutputIncomplete
		}
		if chunks, isIncomplete := resume(); len(chunks) != 1 || !chunks[0].Restarted || isIncomplete {
			t.Errorf("a reader that reconnects gets %+v, incomplete: %t", chunks, isIncomplete)
		}
		time.Sleep(2 * time.Minute)
		if _, isIncomplete := resume(); !isIncomplete {
			t.Error("a reader keeps the wrong text after the output was freed, and is not told")
		}
	})
}

func TestOutputThatIsTakenBackTooOftenIsCut(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		job := sendJob(t, c, client.Message{})
		s, d := popJob(t, c, "g")
		for range protocol.MaxOutputRevision + 1 {
			mustSucceed(t, d.Emit([]byte("x")))
			clienthook.Of(d).RestartOutput()
		}
		ackWith(t, s, d, "")
		if view, err := c.InspectJob(t.Context(), job); err != nil || !view.OutputCut || !view.OutputIncomplete {
			t.Errorf("%+v, %v", view, err)
		}
	})
}

// The streams share the worker's connection with its heartbeats, and run over TCP in real time. The group has the
// heartbeats "realtime".
func TestManyStreamsEndNoRealtimeSession(t *testing.T) {
	testsize.NeedLong(t, "it streams for 10 seconds")
	const streams, tokens = 2000, 200
	addr, stop := startBroker()
	defer stop()
	dial := func() *client.Client {
		c, err := client.Dial(t.Context(), addr, client.Options{})
		mustSucceed(t, err)
		return c
	}
	web, worker := dial(), dial()
	defer web.Close()
	defer worker.Close()
	var want strings.Builder
	for i := range tokens {
		fmt.Fprint(&want, "token ", i)
	}
	mustSucceed(t, web.CreateTopicWith(t.Context(), "jobs", client.TopicOptions{Queues: 8}))
	mustSucceed(t, web.CreateGroupWith(t.Context(), "group", client.GroupOptions{Heartbeat: time.Second, SessionTimeout: 3 * time.Second}))
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var allRunning, readers sync.WaitGroup
	allRunning.Add(streams)
	r := start(worker, client.ConsumerOptions{Workers: streams, Invisible: 5 * time.Minute},
		func(_ context.Context, d *client.Delivery) error {
			if d.Attempt == 1 {
				allRunning.Done()
			}
			allRunning.Wait()
			for i := range tokens {
				if err := d.Emit(fmt.Append(nil, "token ", i)); err != nil {
					return err
				}
				time.Sleep(50 * time.Millisecond)
			}
			return d.SetResult([]byte(d.ID.String()))
		})
	defer r.stop(t)
	for range streams {
		readers.Go(func() {
			sent, err := web.Producer(client.ProducerOptions{}).Send(t.Context(), &client.Message{Topic: "jobs"})
			if err != nil {
				t.Error(err)
				allRunning.Done()
				return
			}
			var text []byte
			end, err := web.Follow(ctx, client.JobRef{ID: sent.ID}, func(chunk client.Chunk) error {
				text = append(text, chunk.Data...)
				return nil
			})
			if err != nil || string(end.Result) != sent.ID.String() || string(text) != want.String() {
				t.Errorf("job %s: %d of %d bytes, %+v, %v", sent.ID, len(text), want.Len(), end, err)
			}
		})
	}
	readers.Wait()
	if n := statOf(t, web, "sessions_ended"); n != 0 {
		t.Errorf("%d sessions have ended", n)
	}
	t.Logf("%d WAIT and %d OUTPUT requests", statOf(t, web, "requests_wait"), statOf(t, web, "requests_output"))
}
