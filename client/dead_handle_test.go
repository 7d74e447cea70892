package client

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func wantDead(t *testing.T, got DeadResult, matched, done, gone, failed uint64) {
	t.Helper()
	if got.Matched != matched || got.Done != done || got.Gone != gone || got.Failed != failed {
		t.Errorf("%+v, want %d matched, %d done, %d gone, %d failed", got, matched, done, gone, failed)
	}
}

// Everything that matches is handled, on all pages, and nothing else.
func TestRetryAndDropOfAllThatMatches(t *testing.T) {
	withDead(t, 3000, []string{"a", "bb"}, func(t *testing.T, c *Client, d *deadStore) {
		kind := DeadQuery{Kind: "0000000000000002"}
		r, err := c.RetryDead(t.Context(), "billing", kind, DeadOptions{DryRun: true})
		ok(t, err)
		wantDead(t, r, 2000, 0, 0, 0)
		refuse := errors.New("not now")
		_, err = c.RetryDead(t.Context(), "billing", kind, DeadOptions{Found: func(r DeadResult) error {
			wantDead(t, r, 2000, 0, 0, 0)
			return refuse
		}})
		wantErr(t, err, refuse)
		if len(d.retried) != 0 {
			t.Errorf("%d letters are retried by a dry run, or although the caller does not want it", len(d.retried))
		}
		reports := 0
		r, err = c.RetryDead(t.Context(), "billing", kind, DeadOptions{Progress: func(r DeadResult) { reports++ }})
		ok(t, err)
		wantDead(t, r, 2000, 2000, 0, 0)
		if reports < 4 || len(d.retried) != 2000 || len(d.letters) != 4000 {
			t.Errorf("%d reports, %d retried, %d left", reports, len(d.retried), len(d.letters))
		}
		r, err = c.RetryDead(t.Context(), "billing", kind, DeadOptions{})
		ok(t, err)
		wantDead(t, r, 0, 0, 0, 0)
		r, err = c.DropDead(t.Context(), "billing", DeadQuery{}, DeadOptions{})
		ok(t, err)
		wantDead(t, r, 4000, 4000, 0, 0)
		if len(d.dropped) != 4000 || len(d.letters) != 0 {
			t.Errorf("%d dropped, %d left", len(d.dropped), len(d.letters))
		}
		_, err = c.DropDead(t.Context(), "billing", DeadQuery{}, DeadOptions{To: "a"})
		wantErr(t, err, ErrInvalid)
		_, err = c.RetryDead(t.Context(), "billing", DeadQuery{}, DeadOptions{Rate: -1})
		wantErr(t, err, ErrInvalid)
	})
}

// An interrupted run tells what it has done, and the same call does the rest.
func TestRetryGoesOnAfterAnInterruption(t *testing.T) {
	withDead(t, 300, []string{"a"}, func(t *testing.T, c *Client, d *deadStore) {
		var all []codec.MessageID
		for i := range d.letters {
			all = append(all, d.letters[i].MessageID)
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		began := time.Now()
		d.before = func(op protocol.Opcode) {
			if op == protocol.OpRetryDead && time.Since(began) > 900*time.Millisecond {
				stop() // while the request is under way
			}
		}
		r, err := c.RetryDead(ctx, "billing", DeadQuery{}, DeadOptions{Rate: 100})
		wantErr(t, err, context.Canceled)
		synctest.Wait()
		if done := uint64(len(d.retried)); r.Done != done || done < 90 || done > 110 {
			t.Errorf("%+v is said to be done, %d are", r, done)
		}
		d.before = nil
		rest, err := c.RetryDead(t.Context(), "billing", DeadQuery{}, DeadOptions{Rate: 100})
		ok(t, err)
		wantDead(t, rest, 300-r.Done, 300-r.Done, 0, 0)
		if !slices.Equal(d.retried, all) {
			t.Errorf("%d letters were retried, not each of %d once", len(d.retried), len(all))
		}
		if took := time.Since(began); took < 2800*time.Millisecond || took > 3100*time.Millisecond {
			t.Errorf("300 letters at 100 a second took %v", took)
		}
	})
}

// Jobs that fail again at once are not tried for ever.
func TestRetryLeavesWhatDiesMeanwhile(t *testing.T) {
	withDead(t, 10, []string{"a"}, func(t *testing.T, c *Client, d *deadStore) {
		last := d.letters[9]
		d.before = func(op protocol.Opcode) {
			if op == protocol.OpRetryDead {
				last.Offset++
				last.DiedMs += 60_000
				d.letters = append(d.letters, last)
			}
		}
		r, err := c.RetryDead(t.Context(), "billing", DeadQuery{}, DeadOptions{Rate: 10})
		ok(t, err)
		if wantDead(t, r, 10, 10, 0, 0); len(d.letters) != 10 {
			t.Errorf("%d letters are left", len(d.letters))
		}
	})
}

// Dead letters that another client has handled since they were listed, and those of a deleted topic, are counted
// separately.
func TestRetryOfWhatIsGone(t *testing.T) {
	withDead(t, 10, []string{"a", "bb", "ccc"}, func(t *testing.T, c *Client, d *deadStore) {
		d.before = func(op protocol.Opcode) {
			if op == protocol.OpRetryDead && !d.deleted["bb"] {
				d.letters = slices.Delete(d.letters, 2, 5)
				d.deleted["bb"] = true
			}
		}
		r, err := c.RetryDead(t.Context(), "billing", DeadQuery{}, DeadOptions{})
		ok(t, err)
		wantDead(t, r, 30, 17, 13, 0)
		_, err = c.RetryDead(t.Context(), "billing", DeadQuery{Topic: "bb"}, DeadOptions{})
		wantErr(t, err, ErrTopicNotFound)
	})
}

// A letter that is sent to a topic is dropped once its message is stored. A run that ends in between names the message
// as before, so that it is stored once.
func TestRetryToATopic(t *testing.T) {
	withDead(t, 10, []string{"a", "bb"}, func(t *testing.T, c *Client, d *deadStore) {
		d.letters[3].Record = []byte("damaged")
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		d.mute = protocol.OpDropDead
		d.before = func(op protocol.Opcode) {
			if op == protocol.OpDropDead {
				stop()
			}
		}
		r, err := c.RetryDead(ctx, "billing", DeadQuery{}, DeadOptions{To: "again"})
		wantErr(t, err, context.Canceled)
		synctest.Wait()
		wantDead(t, r, 20, 0, 0, 1)
		if len(d.sent) != 9 || len(d.letters) != 20 {
			t.Errorf("%d messages are sent, %d letters left", len(d.sent), len(d.letters))
		}

		d.mute, d.before = 0, nil
		r, err = c.RetryDead(t.Context(), "billing", DeadQuery{}, DeadOptions{To: "again"})
		if wantDead(t, r, 20, 19, 0, 1); err == nil || !strings.Contains(err.Error(), "1 dead letters could not be sent to again") {
			t.Errorf("error %v", err)
		}
		if len(d.sent) != 19 || len(d.dropped) != 19 || len(d.letters) != 1 || len(d.retried) != 0 {
			t.Errorf("%d messages are sent, %d letters dropped, %d left", len(d.sent), len(d.dropped), len(d.letters))
		}
		for name := range d.sent {
			if !strings.HasPrefix(name, "again dead letter 0000000") {
				t.Errorf("a message is named %q", name)
			}
		}

		d.letters = newDeadStore(t, 10, "a").letters
		d.refuseSends = protocol.TopicNotFound
		r, err = c.RetryDead(t.Context(), "billing", DeadQuery{}, DeadOptions{To: "nowhere"})
		wantErr(t, err, ErrTopicNotFound)
		if wantDead(t, r, 10, 0, 0, 0); len(d.letters) != 10 {
			t.Errorf("%d letters are left", len(d.letters))
		}
	})
}

// Bodies are sent a few at a time: decompressed they may be much longer than a page.
func TestRetryToATopicWithLongBodies(t *testing.T) {
	withDead(t, 10, []string{"a"}, func(t *testing.T, c *Client, d *deadStore) {
		long := codec.Message{Body: make([]byte, 3<<20)}
		if err := long.Compress(codec.Zstd); err != nil {
			t.Fatal(err)
		}
		for i := range d.letters {
			d.letters[i].Record = messageRecord(t, uint64(i), long)
		}
		drops := 0
		d.before = func(op protocol.Opcode) {
			if op == protocol.OpDropDead {
				drops++
			}
		}
		r, err := c.RetryDead(t.Context(), "billing", DeadQuery{}, DeadOptions{To: "again"})
		ok(t, err)
		if wantDead(t, r, 10, 10, 0, 0); drops != 10 {
			t.Errorf("%d requests", drops)
		}
	})
}

// A broker that goes away ends a run after the time for one answer.
func TestRetryWithoutAnAnswer(t *testing.T) {
	withDead(t, 10, []string{"a"}, func(t *testing.T, c *Client, d *deadStore) {
		d.mute = protocol.OpRetryDead
		began := time.Now()
		r, err := c.RetryDead(t.Context(), "billing", DeadQuery{AnswerWithin: 10 * time.Second}, DeadOptions{})
		if took := time.Since(began); took != 10*time.Second || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%v after %v", err, took)
		}
		wantDead(t, r, 10, 0, 0, 0)
	})
}
