package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// withClient runs f with a broker and one client. Its sleeps pass on the bubble's clock.
func withClient(t *testing.T, f func(t *testing.T, h *house, c *client.Client)) {
	t.Helper()
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		f(t, h, c)
	})
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// sendJob sends m to the topic "jobs".
func sendJob(t *testing.T, c *client.Client, m client.Message) client.JobRef {
	t.Helper()
	m.Topic = "jobs"
	sent, err := c.Producer(client.ProducerOptions{Create: true}).Send(t.Context(), &m)
	mustSucceed(t, err)
	return client.JobRef{Topic: "jobs", ID: sent.ID}
}

// popJob leases the next job of a group in a new session.
func popJob(t *testing.T, c *client.Client, group string) (*client.Session, *client.Delivery) {
	t.Helper()
	s, err := c.Register(t.Context(), group, client.RegisterOptions{Create: true})
	mustSucceed(t, err)
	b, err := s.Pop(t.Context(), client.PopOptions{Topic: "jobs", Max: 1, Await: 10 * time.Second})
	mustSucceed(t, err)
	if len(b.Deliveries) != 1 {
		t.Fatalf("popped %d jobs", len(b.Deliveries))
	}
	return s, b.Deliveries[0]
}

func ackWith(t *testing.T, s *client.Session, d *client.Delivery, result string) {
	t.Helper()
	mustSucceed(t, d.SetResult([]byte(result)))
	_, err := s.Ack(t.Context(), d)
	mustSucceed(t, err)
}

// follower is a call of Follow in the background.
type follower struct {
	done chan struct{}
	end  client.JobEnd
	err  error
	at   time.Time

	mu       sync.Mutex
	text     []byte
	restarts int
}

// follow starts following a job, and returns when the request waits or has ended.
func follow(t *testing.T, c *client.Client, job client.JobRef) *follower {
	f := &follower{done: make(chan struct{})}
	go func() {
		defer close(f.done)
		f.end, f.err = c.Follow(t.Context(), job, func(chunk client.Chunk) error {
			f.mu.Lock()
			defer f.mu.Unlock()
			if chunk.Restarted {
				f.text, f.restarts = nil, f.restarts+1
			}
			f.text = append(f.text, chunk.Data...)
			return nil
		})
		f.at = time.Now()
	}()
	synctest.Wait()
	return f
}

// shows checks what f has read after a moment.
func (f *follower) shows(t *testing.T, text string, restarts int) {
	t.Helper()
	time.Sleep(50 * time.Millisecond)
	f.mu.Lock()
	defer f.mu.Unlock()
	if string(f.text) != text || f.restarts != restarts {
		t.Fatalf("read %.40q (%d bytes) with %d restarts, want %.40q (%d bytes) with %d", f.text, len(f.text), f.restarts, text, len(text), restarts)
	}
}

// ends checks that f ends within a second, and returns its results.
func (f *follower) ends(t *testing.T) (client.JobEnd, error) {
	t.Helper()
	select {
	case <-f.done:
	case <-time.After(time.Second):
		t.Fatal("the wait has not ended")
	}
	return f.end, f.err
}

func (f *follower) endsAs(t *testing.T, want client.Ending) client.JobEnd {
	t.Helper()
	end, err := f.ends(t)
	if err != nil || end.Ending != want {
		t.Fatalf("ended as %q with %v, want %q", end.Ending, err, want)
	}
	return end
}

func (f *follower) returns(t *testing.T, result string) {
	t.Helper()
	if end := f.endsAs(t, client.EndingDone); !end.HasResult || string(end.Result) != result {
		t.Fatalf("got the result %.40q (present: %v), want %.40q", end.Result, end.HasResult, result)
	}
}

func (f *follower) fails(t *testing.T, want error, text string) {
	t.Helper()
	if _, err := f.ends(t); !errors.Is(err, want) || !strings.Contains(err.Error(), text) {
		t.Fatalf("got %v, want %v with %q", err, want, text)
	}
}

func (f *follower) stillWaits(t *testing.T) {
	t.Helper()
	select {
	case <-f.done:
		t.Fatalf("the wait has ended: %+v, %v", f.end, f.err)
	case <-time.After(time.Second):
	}
}

func statOf(t *testing.T, c *client.Client, name string) uint64 {
	t.Helper()
	stats, err := admin.Stats(t.Context(), c)
	mustSucceed(t, err)
	for _, x := range stats {
		if x.Name == name {
			return x.Value
		}
	}
	t.Fatalf("there is no metric %s", name)
	return 0
}

func TestWaitReturnsTheResultOfAHandler(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		job := sendJob(t, c, client.Message{Body: []byte("hello"), UniqueKey: "k"})
		byID, byKey := follow(t, c, client.JobRef{ID: job.ID}), follow(t, c, client.JobRef{Topic: "jobs", UniqueKey: "k"})
		time.Sleep(11 * time.Minute) // no group reads the topic yet, and the key expires
		sendJob(t, c, client.Message{})
		late := follow(t, c, client.JobRef{Topic: "jobs", UniqueKey: "k"})

		r := start(c, client.ConsumerOptions{}, func(_ context.Context, d *client.Delivery) error {
			body, _ := d.Body()
			return errors.Join(d.Emit(body), d.SetResult(bytes.ToUpper(body)))
		})
		defer r.stop(t)
		for _, f := range []*follower{byID, byKey, late, follow(t, c, job)} {
			f.returns(t, "HELLO")
			if f.shows(t, "hello", 0); f.end.OutputIncomplete || f.end.Group != "group" || f.end.ID != job.ID {
				t.Errorf("%+v", f.end)
			}
		}
		follow(t, c, client.JobRef{Topic: "jobs", UniqueKey: "k"}).fails(t, client.ErrMessageNotFound, `does not remember the unique key "k"`)
	})
}

func TestResultsOfEverySize(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		sizes := []int{-1, 0, 1, client.MaxResultBytes + 1}
		for range 40 { // several requests, and more than a connection may have on its way
			sizes = append(sizes, client.MaxResultBytes)
		}
		mustSucceed(t, c.CreateTopicWith(t.Context(), "jobs", client.TopicOptions{Queues: 1}))
		var followers []*follower
		for range sizes {
			followers = append(followers, follow(t, c, sendJob(t, c, client.Message{})))
		}
		s, err := c.Register(t.Context(), "g", client.RegisterOptions{Create: true})
		mustSucceed(t, err)
		b, err := s.Pop(t.Context(), client.PopOptions{Topic: "jobs", Max: len(sizes)})
		mustSucceed(t, err)
		resultOf := func(i int) string { return strings.Repeat(string(rune('0'+i)), sizes[i]) }
		for i, d := range b.Deliveries {
			if sizes[i] < 0 {
				continue
			}
			if err := d.SetResult([]byte(resultOf(i))); err != nil {
				t.Fatalf("%d bytes: %v", sizes[i], err)
			}
		}
		_, err = s.Ack(t.Context(), b.Deliveries...)
		mustSucceed(t, err)
		for i, f := range followers {
			switch {
			case sizes[i] < 0:
				if end := f.endsAs(t, client.EndingDone); end.HasResult {
					t.Error("a plain ack has a result")
				}
			case sizes[i] > client.MaxResultBytes:
				if f.fails(t, client.ErrResultLost, "262145 bytes"); f.end.Ending != client.EndingDone || f.end.HasResult {
					t.Errorf("%+v", f.end)
				}
			default:
				f.returns(t, resultOf(i))
			}
		}
		if stored, discarded := statOf(t, c, "results_stored"), statOf(t, c, "results_discarded"); stored != 42 || discarded != 1 {
			t.Errorf("%d results were stored and %d discarded", stored, discarded)
		}
	})
}

func TestAFormerHolderStoresNeitherResultNorOutput(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		job := sendJob(t, c, client.Message{})
		f := follow(t, c, job)
		frozen, first := popJob(t, c, "g")
		mustSucceed(t, first.Emit([]byte("old")))
		time.Sleep(time.Second)
		f.shows(t, "old", 0)
		time.Sleep(time.Minute)

		s, second := popJob(t, c, "g")
		f.shows(t, "", 1) // before the new attempt has any output
		follow(t, c, job).shows(t, "", 0)
		first.Emit([]byte(" and stale"))
		mustSucceed(t, second.Emit([]byte("new")))
		f.shows(t, "new", 1)
		if err := first.Emit([]byte("!")); !errors.Is(err, client.ErrStale) {
			t.Errorf("Emit of the former holder: %v", err)
		}
		mustSucceed(t, first.SetResult([]byte("stale")))
		if _, err := frozen.Ack(t.Context(), first); !errors.Is(err, client.ErrStale) {
			t.Fatalf("ack of the former holder: %v", err)
		}
		f.stillWaits(t)

		ackWith(t, s, second, "fresh")
		f.returns(t, "fresh")
		ackWith(t, s, second, "repeated")
		follow(t, c, job).returns(t, "fresh")
	})
}

func TestWaitGoesOnThroughRetriesAndEndsAtADeadLetter(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		job := sendJob(t, c, client.Message{})
		f := follow(t, c, job)
		calls := 0
		r := start(c, client.ConsumerOptions{}, func(_ context.Context, d *client.Delivery) error {
			calls++
			d.Emit(fmt.Append(nil, "call ", calls))
			d.SetResult(fmt.Append(nil, "result ", calls))
			return []error{errors.New("flaky"), client.ErrReject("no such model"), client.ErrDuplicate}[calls-1]
		})
		defer r.stop(t)
		time.Sleep(5 * time.Second)
		if end := f.endsAs(t, client.EndingDead); end.Error != "no such model" || end.HasResult {
			t.Errorf("%+v", end)
		}
		f.shows(t, "call 2", 1)

		_, err := c.RetryDead(t.Context(), "group", client.DeadQuery{}, client.DeadOptions{})
		mustSucceed(t, err)
		follow(t, c, job).returns(t, "result 3")
	})
}

func TestWaitLearnsOfEveryEndingAtOnce(t *testing.T) {
	delayed := func(t *testing.T, c *client.Client) (client.DelayedID, *follower) {
		sent, err := c.Producer(client.ProducerOptions{}).Send(t.Context(), &client.Message{Topic: "jobs", Delay: time.Hour})
		mustSucceed(t, err)
		id, _ := sent.Delayed()
		return id, follow(t, c, client.JobRef{ID: id.ID})
	}
	for name, test := range map[string]func(*testing.T, *client.Client, client.JobRef, *follower){
		"cancel": func(t *testing.T, c *client.Client, job client.JobRef, f *follower) {
			_, err := c.CancelJob(t.Context(), client.JobRef{ID: job.ID})
			mustSucceed(t, err)
			f.endsAs(t, client.EndingCancelled)
		},
		"purge": func(t *testing.T, c *client.Client, _ client.JobRef, f *follower) {
			mustSucceed(t, admin.PurgeTopic(t.Context(), c, "jobs"))
			f.endsAs(t, client.EndingDropped)
		},
		"delete the topic": func(t *testing.T, c *client.Client, _ client.JobRef, f *follower) {
			mustSucceed(t, admin.DeleteTopic(t.Context(), c, "jobs"))
			f.fails(t, client.ErrTopicNotFound, "deleted")
		},
		"delete the group": func(t *testing.T, c *client.Client, _ client.JobRef, f *follower) {
			mustSucceed(t, admin.DeleteGroup(t.Context(), c, "g"))
			f.fails(t, client.ErrGroupNotFound, "deleted")
		},
		"recall": func(t *testing.T, c *client.Client, _ client.JobRef, _ *follower) {
			id, f := delayed(t, c)
			_, err := c.CancelJob(t.Context(), client.JobRef{Delayed: id})
			mustSucceed(t, err)
			f.endsAs(t, client.EndingCancelled)
		},
		"delayed job": func(t *testing.T, c *client.Client, job client.JobRef, _ *follower) {
			_, err := c.CancelJob(t.Context(), client.JobRef{ID: job.ID})
			mustSucceed(t, err)
			f := follow(t, c, sendJob(t, c, client.Message{Delay: 5 * time.Second}))
			s, d := popJob(t, c, "g")
			ackWith(t, s, d, "on time")
			f.returns(t, "on time")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withClient(t, func(t *testing.T, h *house, c *client.Client) {
				job := sendJob(t, c, client.Message{})
				s, _ := popJob(t, c, "g")
				mustSucceed(t, s.Close(t.Context()))
				f := follow(t, c, job)
				f.stillWaits(t)
				test(t, c, job, f)
			})
		})
	}
}

func TestWaitRefusesBadInput(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		job := sendJob(t, c, client.Message{})
		popJob(t, c, "first")
		popJob(t, c, "second")
		mustSucceed(t, c.CreateTopicWith(t.Context(), "other", client.TopicOptions{Queues: 1}))
		mustSucceed(t, c.CreateGroupWith(t.Context(), "assigned", client.GroupOptions{Assigned: true}))
		for _, x := range []struct {
			job  client.JobRef
			want error
			text string
		}{
			{client.JobRef{Topic: "jobs"}, client.ErrInvalid, "by its id"},
			{client.JobRef{UniqueKey: "k"}, client.ErrInvalid, "by its topic"},
			{client.JobRef{Topic: "jobs", UniqueKey: strings.Repeat("k", 256)}, client.ErrInvalid, "256 bytes"},
			{client.JobRef{ID: job.ID, Group: strings.Repeat("g", 300)}, client.ErrInvalid, "group"},
			{client.JobRef{ID: client.MessageID{1, 2, 3}}, client.ErrMessageNotFound, "there is no message"},
			{client.JobRef{ID: job.ID, Topic: "other"}, client.ErrMessageNotFound, "the topic other has no message"},
			{client.JobRef{ID: job.ID, Topic: "none"}, client.ErrTopicNotFound, "none"},
			{client.JobRef{ID: job.ID, Group: "none"}, client.ErrGroupNotFound, "none"},
			{client.JobRef{ID: job.ID, Group: "assigned"}, client.ErrGroupMode, "assigned queues"},
			{job, client.ErrInvalid, "2 groups read the topic jobs: first, second"},
		} {
			follow(t, c, x.job).fails(t, x.want, x.text)
		}
	})
}

func TestGivingUpLeavesTheJobAndFreesTheRequest(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		job := sendJob(t, c, client.Message{})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := c.Wait(ctx, job); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		other, _ := h.process()
		f := follow(t, other, job)
		other.Close()
		f.fails(t, client.ErrClosed, "")
		time.Sleep(time.Second)
		if n := statOf(t, c, "waits_parked"); n != 0 {
			t.Errorf("%d requests still wait", n)
		}

		inspect := func(state, output string) client.JobView {
			t.Helper()
			v, err := c.InspectJob(t.Context(), job)
			if err != nil || v.State != state || string(v.Output) != output {
				t.Fatalf("%+v, %v; want the state %s", v, err, state)
			}
			return v
		}
		inspect("ready", "")
		s, d := popJob(t, c, "g")
		mustSucceed(t, d.Emit([]byte("so far")))
		synctest.Wait()
		inspect("leased", "so far")
		clienthook.Of(d).DiscardResult("not JSON")
		_, err := s.Ack(t.Context(), d)
		mustSucceed(t, err)
		if v := inspect("done", "so far"); v.ResultLost != "not JSON" || v.HasResult {
			t.Errorf("%+v", v)
		}
	})
}

func TestOutputIsCutAtItsLimitAndFreedAfterAMinute(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		job := sendJob(t, c, client.Message{})
		s, d := popJob(t, c, "g")
		f, text := follow(t, c, job), strings.Repeat("x", client.MaxOutputBytes-1)
		mustSucceed(t, d.Emit([]byte(text)))
		for _, more := range []string{"no", "!"} { // the last byte would fit, but would follow a gap
			if err := d.Emit([]byte(more)); !errors.Is(err, client.ErrTooLarge) {
				t.Fatalf("Emit of %q: %v", more, err)
			}
		}
		ackWith(t, s, d, "whole")
		f.returns(t, "whole")
		if f.shows(t, text, 0); !f.end.OutputIncomplete {
			t.Error("the reader was not told that output is missing")
		}

		time.Sleep(61 * time.Second)
		late := follow(t, c, job)
		late.returns(t, "whole")
		if late.shows(t, "", 0); !late.end.OutputIncomplete || statOf(t, c, "output_bytes") != 0 {
			t.Errorf("%+v with %d bytes of output in memory", late.end, statOf(t, c, "output_bytes"))
		}
	})
}

func TestLostFramesCostNoByteAndRepeatNone(t *testing.T) {
	for _, op := range []protocol.Opcode{protocol.OpOutput, protocol.OpFinish, protocol.OpWait} {
		withClient(t, func(t *testing.T, h *house, c *client.Client) {
			job := sendJob(t, c, client.Message{})
			s, d := popJob(t, c, "g")
			f := follow(t, c, job)
			h.server.Drop(brokertest.ToClients, op, 1)
			time.AfterFunc(time.Second, h.server.CutAll)
			for _, word := range []string{"one ", "two ", "three"} {
				mustSucceed(t, d.Emit([]byte(word)))
				time.Sleep(100 * time.Millisecond)
			}
			ackWith(t, s, d, "3")
			time.Sleep(2 * time.Second)
			f.returns(t, "3")
			if f.shows(t, "one two three", 0); f.end.OutputIncomplete {
				t.Errorf("%s: the output is reported as incomplete", op)
			}
		})
	}
}

func TestAReclaimedLeaseKeepsResultAndOutput(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		worker, way := h.process()
		defer worker.Close()
		f := follow(t, c, sendJob(t, c, client.Message{}))
		finish, calls := make(chan struct{}), 0
		r := start(worker, client.ConsumerOptions{OnOutage: client.ContinueInOutage, Invisible: time.Hour}, func(_ context.Context, d *client.Delivery) error {
			calls++
			d.Emit([]byte("before "))
			<-finish
			d.Emit([]byte("after"))
			return d.SetResult([]byte("kept"))
		})
		defer r.stop(t)
		time.Sleep(time.Second)
		way.set(true)
		time.Sleep(2 * time.Minute) // the session ends
		close(finish)
		way.set(false)
		time.Sleep(10 * time.Second)
		f.returns(t, "kept")
		if f.shows(t, "before after", 1); calls != 1 || f.end.OutputIncomplete {
			t.Errorf("%d calls of the handler, %+v", calls, f.end)
		}
	})
}
