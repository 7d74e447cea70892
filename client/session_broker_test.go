package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// witnesses are consumers of many groups in one process, over one connection. Each has one job that does not end, and
// does short ones.
type witnesses struct {
	h      *house
	shared *client.Client
	dials  atomic.Int32
	list   []*running
	done   []atomic.Int32 // short jobs
	sent   int32
}

func (h *house) witnesses(n int) *witnesses {
	h.t.Helper()
	w := &witnesses{h: h, done: make([]atomic.Int32, n)}
	var err error
	w.shared, err = h.dial("broker", client.Options{Dialer: func(ctx context.Context, addr string) (net.Conn, error) {
		w.dials.Add(1)
		return h.server.Dial(ctx, addr)
	}})
	if err != nil {
		h.t.Fatal(err)
	}
	h.send(w.shared, "witnessed", 1)
	for i := range n {
		r := &running{Consumer: w.shared.Consumer(fmt.Sprint("witness-", i), "witnessed", client.ConsumerOptions{Create: true, Workers: 2, FinishWithin: -1})}
		begun, first := make(chan struct{}), true
		w.list = append(w.list, r.run(func(ctx context.Context, _ *client.Delivery) error {
			if !first {
				w.done[i].Add(1)
				return nil
			}
			first = false
			close(begun)
			<-ctx.Done()
			return context.Cause(ctx)
		}))
		<-begun
	}
	return w
}

// run has a consumer run.
func (r *running) run(h client.Handler) *running {
	ctx, cancel := context.WithCancel(context.Background())
	r.cancel, r.ended = cancel, make(chan error, 1)
	go func() { r.ended <- r.Run(ctx, h) }()
	return r
}

// noticeNothing fails if one of them has lost something, or gets no messages.
func (w *witnesses) noticeNothing(t *testing.T) {
	t.Helper()
	w.h.send(w.shared, "witnessed", 3)
	w.sent += 3
	time.Sleep(time.Second)
	for i, r := range w.list {
		got, s := r.Stats(), r.Session()
		if done := w.done[i].Load(); done != w.sent || got.Sessions != 1 || got.Cancelled != 0 || got.LeasesLost != 0 || got.Refused != 0 || s.Err() != nil {
			t.Fatalf("witness %d has done %d of %d messages, %+v, session: %v", i, done, w.sent, got, s.Err())
		}
	}
	if n := w.dials.Load(); n != 1 {
		t.Fatalf("%d connections were made", n)
	}
}

// unregister ends a session over a separate connection, without the knowledge of its client.
func (h *house) unregister(session uint64) {
	h.t.Helper()
	c, err := h.server.Dial(h.t.Context(), "")
	if err != nil {
		h.t.Fatal(err)
	}
	defer c.Close()
	for i, request := range []struct {
		op   protocol.Opcode
		body protocol.Body
	}{
		{protocol.OpHello, &protocol.HelloRequest{MinVersion: protocol.Version, MaxVersion: protocol.Version}},
		{protocol.OpUnregister, &protocol.UnregisterRequest{Session: session}},
	} {
		b := protocol.BeginFrame(nil, protocol.Header{Opcode: request.op, RequestID: uint64(i + 1)})
		b = request.body.Append(b)
		protocol.EndFrame(b, 0)
		if _, err := c.Write(b); err != nil {
			h.t.Fatal(err)
		}
		answer := make([]byte, protocol.HeaderBytes)
		if _, err := io.ReadFull(c, answer); err != nil {
			h.t.Fatal(err)
		}
		head, err := protocol.ParseHeader(answer)
		if err != nil || head.Status != protocol.OK {
			h.t.Fatalf("%s: %s, %v", request.op, head.Status, err)
		}
		if _, err := io.CopyN(io.Discard, c, int64(head.BodyLen)); err != nil {
			h.t.Fatal(err)
		}
	}
}

// Given many groups and consumers of one process over one connection, when the session of one of them ends, however
// that comes, then no other one notices.
func TestTheEndOfOneSessionTouchesNoOther(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		w := h.witnesses(12)
		defer w.shared.Close()
		elsewhere, _ := h.process()
		defer elsewhere.Close()
		release := make(chan struct{}) // for a handler that hangs
		for _, x := range []struct {
			name string
			end  func(r *running)
			ends func(err error) bool
		}{
			{"it is stopped", (*running).leave, func(err error) bool { return err == nil }},
			{"another process has its consumer id", func(r *running) {
				_, err := elsewhere.Register(t.Context(), "victims", client.RegisterOptions{ConsumerID: "one"})
				if err != nil {
					t.Error(err)
				}
			}, with(client.ErrSessionFenced)},
			{"its session is lost, and its group deleted", func(r *running) {
				for s, err := range elsewhere.Sessions(t.Context(), "victims") {
					if err != nil {
						t.Fatal(err)
					}
					h.unregister(s.ID)
				}
				if err := admin.DeleteGroup(t.Context(), elsewhere, "victims"); err != nil {
					t.Error(err)
				}
			}, with(client.ErrGroupNotFound)},
			{"its topic is deleted", func(*running) {
				if err := admin.DeleteTopic(t.Context(), elsewhere, "short"); err != nil {
					t.Error(err)
				}
			}, with(client.ErrTopicNotFound)},
			{"its handler hangs when it is stopped", (*running).leave, func(err error) bool { _, hung := errors.AsType[*client.HungError](err); return hung }},
		} {
			h.send(elsewhere, "short", 1)
			if err := elsewhere.CreateGroupWith(t.Context(), "victims", client.GroupOptions{}); err != nil && !groupExists(err) {
				t.Fatal(err)
			}
			begun := make(chan struct{}, 10)
			victim := &running{Consumer: w.shared.Consumer("victims", "short", client.ConsumerOptions{ConsumerID: "one", FinishWithin: -1})}
			victim.run(func(ctx context.Context, _ *client.Delivery) error {
				begun <- struct{}{}
				if <-ctx.Done(); strings.Contains(x.name, "hangs") {
					<-release
				}
				return context.Cause(ctx)
			})
			<-begun
			w.noticeNothing(t)
			x.end(victim)
			w.noticeNothing(t)
			if err := <-victim.ended; !x.ends(err) {
				t.Errorf("%s: it ends with %v", x.name, err)
			}
			w.noticeNothing(t)
			time.Sleep(time.Minute) // whatever it has left behind is over
			w.noticeNothing(t)
			if t.Failed() {
				t.Fatalf("after: %s", x.name)
			}
		}
		close(release)
		for _, r := range w.list {
			r.stop(t)
		}
	})
}

func (r *running) leave() { r.cancel() }

func with(want error) func(error) bool { return func(err error) bool { return errors.Is(err, want) } }

func groupExists(err error) bool {
	e, ok := errors.AsType[*client.StatusError](err)
	return ok && e.Status == client.StatusGroupExists
}

func TestSharedSessionOutlivesItsProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		check := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		e, err := broker.Open(broker.Options{
			Dir: t.TempDir(), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 1 << 20, RingBytes: 4 << 20,
			Clock: brokertest.NewClock(),
		})
		check(err)
		defer e.Close()
		server := brokertest.New(e)
		defer server.Close()
		join := func(id string) (*client.Client, *client.Session) {
			c, err := client.Dial(ctx, "broker", client.Options{Dialer: server.Dial})
			check(err)
			s, err := c.Register(ctx, "g", client.RegisterOptions{ConsumerID: id, Shared: true, Create: true})
			check(err)
			return c, s
		}
		pop := func(s *client.Session, wait time.Duration) []*client.Delivery {
			b, err := s.Pop(ctx, client.PopOptions{Topic: "jobs", Max: 2, Invisible: time.Hour, Await: wait})
			check(err)
			return b.Deliveries
		}

		c1, first := join("a")
		defer c1.Close()
		_, err = c1.Producer(client.ProducerOptions{Create: true}).SendBatch(ctx, "jobs", []*client.Message{{}, {}})
		check(err)
		held := pop(first, 0)
		if len(held) != 2 {
			t.Fatalf("popped %d messages, want 2", len(held))
		}
		c1.Close()

		c2, second := join("a")
		defer c2.Close()
		if second.ID() != first.ID() {
			t.Fatalf("the second process has session %d, want %d", second.ID(), first.ID())
		}
		if again := pop(second, 2*second.Timeout()); len(again) != 0 {
			t.Fatalf("%d leased messages were delivered again", len(again))
		}
		_, err = second.AckReceipts(ctx, []client.AckEntry{{Receipt: held[0].Receipt}})
		check(err)

		second.Detach()
		c3, other := join("b")
		defer c3.Close()
		if early := pop(other, time.Second); len(early) != 0 {
			t.Fatal("Detach released a lease")
		}
		if late := pop(other, time.Minute); len(late) != 1 || late[0].ID != held[1].ID {
			t.Fatalf("after the session timeout: got %v, want the message that was not acked", late)
		}

		for _, o := range []client.RegisterOptions{{Shared: true}, {Shared: true, ConsumerID: "c", CloseGrace: time.Second}} {
			if _, err := c3.Register(ctx, "g", o); !errors.Is(err, client.ErrInvalid) {
				t.Errorf("Register(%+v) = %v, want ErrInvalid", o, err)
			}
		}
	})
}
