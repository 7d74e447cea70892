package client_test

import (
	"bytes"
	"context"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

const (
	numHugeBodies = 9
	hugeBodyBytes = codec.MaxDecompressed
)

// liveBytes collects the garbage, and returns the size of what is left.
func liveBytes() int {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// runUntilAcked runs a consumer until it has acked n messages.
func runUntilAcked(t *testing.T, k *client.Consumer, n uint64, run func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- run(ctx) }()
	for began := time.Now(); k.Stats().Acked < n && time.Since(began) < time.Minute; {
		time.Sleep(time.Second)
	}
	cancel()
	if err := <-ended; err != nil || k.Stats().Acked != n {
		t.Errorf("the consumer ended with %v and %+v", err, k.Stats())
	}
}

func TestAReadersMemoryFollowsTheBodiesThatItUses(t *testing.T) {
	type use = func(*client.StoredMessage)
	work := func(o client.ConsumerOptions, run func(*client.Consumer, context.Context, client.Handler) error) func(*testing.T, *client.Client, use) {
		return func(t *testing.T, c *client.Client, use use) {
			o.Create, o.OnSettled = true, func(*client.Delivery, error) {}
			k := c.Consumer("workers", "jobs", o)
			runUntilAcked(t, k, numHugeBodies, func(ctx context.Context) error {
				return run(k, ctx, func(_ context.Context, d *client.Delivery) error {
					use(&d.StoredMessage)
					return nil
				})
			})
		}
	}
	runBatch := func(k *client.Consumer, ctx context.Context, h client.Handler) error {
		return k.RunBatch(ctx, func(ctx context.Context, batch []*client.Delivery) error {
			for _, d := range batch {
				h(ctx, d)
			}
			return nil
		})
	}
	for name, x := range map[string]struct {
		bodiesInUse int
		read        func(*testing.T, *client.Client, use)
	}{
		"Run":         {1, work(client.ConsumerOptions{Prefetch: 256}, (*client.Consumer).Run)},
		"RunAssigned": {1, work(client.ConsumerOptions{}, (*client.Consumer).RunAssigned)},
		"RunBatch":    {4, work(client.ConsumerOptions{Batch: 256}, runBatch)},
		"Peek": {1, func(t *testing.T, c *client.Client, use use) {
			page, err := c.Peek(t.Context(), "jobs", 0, 0, numHugeBodies)
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range page.Messages {
				use(m)
			}
			runtime.KeepAlive(page)
		}},
		"Pop": {1, func(t *testing.T, c *client.Client, use use) {
			s, err := c.Register(t.Context(), "g", client.RegisterOptions{})
			if err != nil {
				t.Fatal(err)
			}
			batch, err := s.Pop(t.Context(), client.PopOptions{Topic: "jobs", Max: numHugeBodies})
			if err != nil {
				t.Fatal(err)
			}
			for _, d := range batch.Deliveries {
				use(&d.StoredMessage)
			}
			batch.Release()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				c, _ := h.process()
				defer c.Close()
				h.createJobs(c, client.GroupOptions{})
				h.sendCopies(c, numHugeBodies, client.Message{Body: make([]byte, hugeBodyBytes)})
				before, most, used := liveBytes(), 0, 0
				x.read(t, c, func(m *client.StoredMessage) {
					body, err := m.Body()
					if most, used = max(most, liveBytes()-before), used+1; len(body) != hugeBodyBytes {
						t.Errorf("a body has %d bytes: %v", len(body), err)
					}
					runtime.KeepAlive(body)
				})
				if limit := (x.bodiesInUse + 1) * hugeBodyBytes; used != numHugeBodies || most >= limit {
					t.Errorf("%d bodies took up to %d MiB, want less than %d", used, most>>20, limit>>20)
				}
			})
		})
	}
}

func TestAHandlerSeesItsOwnChangesToADecompressedBody(t *testing.T) {
	change := func(d *client.Delivery) {
		body, _ := d.Body()
		body[0] = 'x'
	}
	for name, run := range map[string]func(*client.Consumer, context.Context, client.Handler) error{
		"Run": (*client.Consumer).Run, "RunAssigned": (*client.Consumer).RunAssigned,
	} {
		t.Run(name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				c, _ := h.process()
				defer c.Close()
				h.createJobs(c, client.GroupOptions{})
				h.sendCopies(c, 1, client.Message{Body: make([]byte, 1<<10)})
				h.sendCopies(c, 1, client.Message{Body: make([]byte, 1<<20)})
				k := c.Consumer("workers", "jobs", client.ConsumerOptions{Create: true})
				runUntilAcked(t, k, 2, func(ctx context.Context) error {
					return run(k, ctx, func(_ context.Context, d *client.Delivery) error {
						change(d)
						runtime.GC()
						if body, err := d.Body(); err != nil || body[0] != 'x' {
							t.Errorf("the change to a body of %d bytes is lost: %v", len(body), err)
						}
						return nil
					})
				})
			})
		})
	}
}

func TestBodyReturnsTheSliceThatIsStillInUse(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.createJobs(c, client.GroupOptions{})
		sent := bytes.Repeat([]byte("body"), 1<<18)
		h.sendCopies(c, 1, client.Message{Body: sent})
		page, err := c.Peek(t.Context(), "jobs", 0, 0, 1)
		if err != nil {
			t.Fatal(err)
		}
		first, _ := page.Messages[0].Body()
		runtime.GC()
		if second, _ := page.Messages[0].Body(); &second[0] != &first[0] || len(second) != len(sent) {
			t.Error("the second call returned another slice")
		}
		runtime.GC()
		if again, err := page.Messages[0].Body(); !bytes.Equal(again, sent) {
			t.Errorf("after its collection, the body has %d bytes: %v", len(again), err)
		}
	})
}

func TestABatchThatIsFullOfExpandedBytesDoesNotWait(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.createJobs(c, client.GroupOptions{})
		h.sendCopies(c, 5, client.Message{Body: make([]byte, hugeBodyBytes)})
		k := c.Consumer("g", "jobs", client.ConsumerOptions{Batch: 8, BatchWait: 10 * time.Second})
		type batch struct {
			size  int
			start time.Duration
		}
		var got []batch
		began := time.Now()
		runUntilAcked(t, k, 5, func(ctx context.Context) error {
			return k.RunBatch(ctx, func(_ context.Context, list []*client.Delivery) error {
				got = append(got, batch{len(list), time.Since(began).Round(time.Second)})
				return nil
			})
		})
		if want := []batch{{4, 0}, {1, 10 * time.Second}}; !slices.Equal(got, want) {
			t.Errorf("the batches are %v, want %v", got, want)
		}
	})
}

func TestAResultDoesNotExpandABorrowedBodyAgain(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.createJobs(c, client.GroupOptions{})
		sent := make([]byte, hugeBodyBytes)
		h.sendCopies(c, 1, client.Message{Body: sent})
		var id client.MessageID
		k := c.Consumer("g", "jobs", client.ConsumerOptions{})
		runUntilAcked(t, k, 1, func(ctx context.Context) error {
			return k.Run(ctx, func(_ context.Context, d *client.Delivery) error {
				id = d.ID
				if body, err := clienthook.Of(d).BorrowBody(); len(body) != hugeBodyBytes {
					t.Errorf("the body has %d bytes: %v", len(body), err)
				}
				var before, after runtime.MemStats
				runtime.GC()
				runtime.ReadMemStats(&before)
				err := d.SetResult([]byte("result"))
				runtime.ReadMemStats(&after)
				if allocated := after.TotalAlloc - before.TotalAlloc; allocated >= hugeBodyBytes {
					t.Errorf("SetResult allocated %d MiB", allocated>>20)
				}
				return err
			})
		})
		origin, _, err := plumbing.OriginOfResult(t.Context(), c, "jobs", "g", id)
		if origin.BodyHash != protocol.HashOfBody(sent) {
			t.Errorf("the result has the origin %+v: %v", origin, err)
		}
	})
}
