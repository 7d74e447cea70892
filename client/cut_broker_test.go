package client_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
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
