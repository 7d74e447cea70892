package client_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

// prefetcher is a consumer of one assigned queue of 2,000 messages. Every second message has the tag "odd".
type prefetcher struct {
	admin *client.Client
	line  *line
	ids   []client.MessageID

	mu      sync.Mutex
	started []uint64 // offsets
}

func (p *prefetcher) starts() []uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.started)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func withPrefetcher(t *testing.T, handle client.Handler, f func(*testing.T, *prefetcher)) {
	inHouse(t, func(t *testing.T, h *house) {
		p := new(prefetcher)
		p.admin, _ = h.process()
		defer p.admin.Close()
		must(t, p.admin.CreateTopicWith(t.Context(), "jobs", client.TopicOptions{Queues: 1}))
		messages := make([]*client.Message, 2000)
		for i := range messages {
			messages[i] = &client.Message{Tag: []string{"even", "odd"}[i%2], Body: []byte("x")}
		}
		results, err := p.admin.Producer(client.ProducerOptions{}).SendBatch(t.Context(), "jobs", messages)
		must(t, err)
		for _, r := range results {
			p.ids = append(p.ids, r.ID)
		}
		var c *client.Client
		c, p.line = h.process()
		defer c.Close()
		var run sync.WaitGroup
		defer run.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		run.Go(func() {
			k := c.Consumer("group", "jobs", client.ConsumerOptions{Create: true, FinishWithin: -1})
			err := k.RunAssigned(ctx, func(ctx context.Context, d *client.Delivery) error {
				p.mu.Lock()
				p.started = append(p.started, d.Offset)
				p.mu.Unlock()
				return handle(ctx, d)
			})
			if err != nil {
				t.Error(err)
			}
		})
		time.Sleep(505 * time.Millisecond)
		f(t, p)
	})
}

func takes(d time.Duration) client.Handler {
	return func(context.Context, *client.Delivery) error {
		time.Sleep(d)
		return nil
	}
}

// wantEachOnce checks that all offsets except the skipped ones have started once, in order.
func (p *prefetcher) wantEachOnce(t *testing.T, skipped ...uint64) {
	t.Helper()
	var want []uint64
	for offset := range uint64(len(p.ids)) {
		if !slices.Contains(skipped, offset) {
			want = append(want, offset)
		}
	}
	if got := p.starts(); !slices.Equal(got, want) {
		t.Errorf("%d messages started, want %d, each once and in order", len(got), len(want))
	}
}

func TestStoppingCommandsReachPrefetchedMessages(t *testing.T) {
	pause := func(ctx context.Context, p *prefetcher) error {
		return admin.PauseGroup(ctx, p.admin, "group", 5*time.Second)
	}
	for name, stop := range map[string]func(context.Context, *prefetcher) error{
		"pause": pause,
		"drain": func(ctx context.Context, p *prefetcher) error {
			return plumbing.PrepareStop(ctx, p.admin, 5*time.Second)
		},
		"pause while the connection is lost": func(ctx context.Context, p *prefetcher) error {
			p.line.set(true)
			err := pause(ctx, p)
			p.line.set(false)
			time.Sleep(time.Second)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			withPrefetcher(t, takes(10*time.Millisecond), func(t *testing.T, p *prefetcher) {
				must(t, stop(t.Context(), p))
				before := len(p.starts())
				time.Sleep(3 * time.Second)
				if n := len(p.starts()) - before; n > 0 {
					t.Errorf("%d messages started afterwards", n)
				}
				time.Sleep(30 * time.Second)
				p.wantEachOnce(t)
			})
		})
	}
}

func TestPauseHoldsTheRetryOfAnAssignedMessage(t *testing.T) {
	var attempts []int
	fail := func(_ context.Context, d *client.Delivery) error {
		if d.Offset == 0 {
			if attempts = append(attempts, int(d.Attempt)); d.Attempt < 3 {
				return errors.New("no luck")
			}
		}
		return nil
	}
	withPrefetcher(t, fail, func(t *testing.T, p *prefetcher) {
		must(t, admin.PauseGroup(t.Context(), p.admin, "group", 0))
		time.Sleep(time.Minute)
		if got := p.starts(); len(got) != 1 {
			t.Errorf("%d starts, want only the one before the pause", len(got))
		}
		must(t, admin.ResumeGroup(t.Context(), p.admin, "group"))
		time.Sleep(10 * time.Second)
		if n := len(p.starts()); n != 2002 || !slices.Equal(attempts, []int{1, 2, 3}) {
			t.Errorf("%d starts, attempts %v", n, attempts)
		}
	})
}

func TestCancelReachesPrefetchedAndRunningMessages(t *testing.T) {
	cause := make(chan error, 1)
	handle := func(ctx context.Context, d *client.Delivery) error {
		if d.Offset != 20 {
			return takes(10*time.Millisecond)(ctx, d)
		}
		<-ctx.Done()
		cause <- context.Cause(ctx)
		return ctx.Err()
	}
	// The message at offset 20 hangs. After a second, all messages before it are committed.
	for _, wait := range []time.Duration{0, 2 * time.Second} {
		withPrefetcher(t, handle, func(t *testing.T, p *prefetcher) {
			time.Sleep(wait)
			for _, offset := range []int{300, 21, 1500, 20} {
				_, err := p.admin.CancelJob(t.Context(), client.JobRef{ID: p.ids[offset], Group: "group"})
				must(t, err)
			}
			time.Sleep(time.Second)
			if len(cause) == 0 {
				t.Fatal("the handler of the cancelled message still runs")
			}
			if err := <-cause; !errors.Is(err, client.ErrCancelled) {
				t.Errorf("the context of the handler ended with %v", err)
			}
			time.Sleep(30 * time.Second)
			p.wantEachOnce(t, 21, 300, 1500)
		})
	}
}

func TestNewFilterReachesPrefetchedMessages(t *testing.T) {
	withPrefetcher(t, takes(10*time.Millisecond), func(t *testing.T, p *prefetcher) {
		_, err := p.admin.SetFilter(t.Context(), "group", "jobs", client.FilterOptions{Tags: []string{"even"}})
		must(t, err)
		before := len(p.starts())
		time.Sleep(30 * time.Second)
		later := p.starts()[before:]
		if len(later) != (2000-before)/2 || slices.ContainsFunc(later, func(offset uint64) bool { return offset%2 == 1 }) {
			t.Errorf("%d messages started after the first %d, want only the even ones", len(later), before)
		}
	})
}

func TestRemovingCommandsReachPrefetchedMessages(t *testing.T) {
	for name, remove := range map[string]func(context.Context, *client.Client) error{
		"purge": func(ctx context.Context, c *client.Client) error { return admin.PurgeTopic(ctx, c, "jobs") },
		"reset": func(ctx context.Context, c *client.Client) error {
			_, err := c.ResetGroup(ctx, "group", client.Latest(), client.ResetOptions{})
			return err
		},
		"age limit": func(ctx context.Context, c *client.Client) error {
			err := c.UpdateTopicWith(ctx, "jobs", client.TopicOptions{MaxAge: time.Second})
			time.Sleep(15 * time.Second)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			withPrefetcher(t, takes(20*time.Second), func(t *testing.T, p *prefetcher) {
				must(t, remove(t.Context(), p.admin))
				time.Sleep(time.Minute)
				if got := p.starts(); len(got) != 1 {
					t.Errorf("offsets %v started, want only the one before the removal", got)
				}
			})
		})
	}
}
