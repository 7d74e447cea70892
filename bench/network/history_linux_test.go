package network

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/leasemq/leasemq/client"
)

// The operations of a history, each with its result. A message is known by its body.
type (
	sent struct {
		body   string
		offset uint64
	}
	perhapsSent struct{ body string } // its outcome is unknown, so it never returns
	popped      struct{ body string }
	foundEmpty  struct{ leased int }
	acked       struct{ body string }
)

// queueState is one queue as one group sees it.
type queueState struct {
	ready, leased []string // in the order of their sends
	nextOffset    uint64   // a lower bound
}

// queueModel specifies a queue whose leases never expire.
var queueModel = porcupine.Model{
	Init: func() any { return queueState{} },
	Step: func(state, operation, _ any) (ok bool, next any) {
		q := state.(queueState)
		switch op := operation.(type) {
		case sent:
			ok = op.offset >= q.nextOffset
			q.ready, q.nextOffset = append(slices.Clip(q.ready), op.body), op.offset+1
		case perhapsSent:
			ok, q.ready = true, append(slices.Clip(q.ready), op.body)
		case popped:
			if ok = len(q.ready) > 0 && q.ready[0] == op.body; ok {
				q.ready, q.leased = q.ready[1:], append(slices.Clip(q.leased), op.body)
			}
		case foundEmpty:
			ok = len(q.ready) == 0 && len(q.leased) == op.leased
		case acked:
			i := slices.Index(q.leased, op.body)
			if ok = i >= 0; ok {
				q.leased = slices.Concat(q.leased[:i], q.leased[i+1:])
			}
		}
		return ok, q
	},
	Equal: func(a, b any) bool {
		x, y := a.(queueState), b.(queueState)
		return x.nextOffset == y.nextOffset && slices.Equal(x.ready, y.ready) && slices.Equal(x.leased, y.leased)
	},
}

// historyName is the name of the histories' topic, which has one queue, and of their group.
const historyName = "history"

// history records what several callers do with an empty queue.
type history struct {
	began      time.Time
	mu         sync.Mutex
	operations []porcupine.Operation
}

func (h *history) add(caller int, called time.Duration, operation any) {
	returned := time.Since(h.began)
	if _, ok := operation.(perhapsSent); ok {
		returned = math.MaxInt64
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.operations = append(h.operations,
		porcupine.Operation{ClientId: caller, Input: operation, Call: int64(called), Return: int64(returned)})
}

func (h *history) String() string {
	var text strings.Builder
	for _, op := range h.operations {
		fmt.Fprintf(&text, "caller %d from %v to %v: %#v\n",
			op.ClientId, time.Duration(op.Call), time.Duration(op.Return), op.Input)
	}
	return text.String()
}

// caller makes one call at a time.
type caller struct {
	number   int
	random   *rand.Rand
	producer *client.Producer
	session  *client.Session
	sends    int
	held     []*client.Delivery
}

// record has the callers work side by side while during runs, and then has the first one empty the queue.
func record(ctx context.Context, callers []*caller, during func()) (*history, error) {
	h := &history{began: time.Now()}
	errs := make([]error, len(callers))
	var calling sync.WaitGroup
	running, stop := context.WithCancel(ctx)
	defer stop()
	for i, c := range callers {
		calling.Go(func() {
			steps := []func(context.Context, *history) error{c.send, c.send, c.pop, c.pop, c.pop, c.ack, c.ack}
			for errs[i] == nil && running.Err() == nil {
				errs[i] = steps[c.random.IntN(len(steps))](ctx, h)
				time.Sleep(time.Duration(c.random.IntN(40)) * time.Millisecond)
			}
			for errs[i] == nil && len(c.held) > 0 {
				errs[i] = c.ack(ctx, h)
			}
		})
	}
	during()
	stop()
	calling.Wait()
	err := errors.Join(errs...)
	for c := callers[0]; err == nil; {
		if err = c.pop(ctx, h); err == nil && len(c.held) == 0 {
			if _, empty := h.operations[len(h.operations)-1].Input.(foundEmpty); empty {
				break
			}
		}
		err = errors.Join(err, c.ack(ctx, h))
	}
	return h, err
}

func (c *caller) send(ctx context.Context, h *history) error {
	c.sends++
	body, called := fmt.Sprint(c.number, "-", c.sends), time.Since(h.began)
	result, err := c.producer.Send(ctx, &client.Message{Topic: historyName, Body: []byte(body)})
	switch {
	case err == nil:
		h.add(c.number, called, sent{body, result.Offset})
	case errors.Is(err, client.ErrOutcomeUnknown):
		h.add(c.number, called, perhapsSent{body})
	case !errors.Is(err, client.ErrStoreFull):
		return fmt.Errorf("send: %w", err)
	}
	return nil
}

func (c *caller) pop(ctx context.Context, h *history) error {
	called := time.Since(h.began)
	batch, err := c.session.Pop(ctx, client.PopOptions{Topic: historyName})
	switch {
	case errors.Is(err, client.ErrStoreFull):
	case err != nil:
		return fmt.Errorf("pop: %w", err)
	case len(batch.Deliveries) == 0:
		h.add(c.number, called, foundEmpty{int(batch.Leased)})
	default:
		body, err := batch.Deliveries[0].Body()
		h.add(c.number, called, popped{string(body)})
		c.held = append(c.held, batch.Deliveries[0])
		return err
	}
	return nil
}

func (c *caller) ack(ctx context.Context, h *history) error {
	if len(c.held) == 0 {
		return nil
	}
	d, called := c.held[0], time.Since(h.began)
	c.held = c.held[1:]
	body, err := d.Body()
	if err == nil {
		_, err = c.session.Ack(ctx, d)
	}
	if err != nil {
		return fmt.Errorf("ack of %s: %w", body, err)
	}
	h.add(c.number, called, acked{string(body)})
	return nil
}

func TestCheckerRejectsWrongHistories(t *testing.T) {
	a, b := sent{"a", 0}, sent{"b", 1}
	for _, x := range []struct {
		name       string
		operations []any
		valid      bool
	}{
		{"correct", []any{a, b, popped{"a"}, popped{"b"}, acked{"b"}, foundEmpty{1}, acked{"a"}, foundEmpty{0}}, true},
		{"an unknown send that was stored", []any{perhapsSent{"a"}, foundEmpty{0}, popped{"a"}}, true},
		{"an unknown send that was not stored", []any{perhapsSent{"a"}, b, popped{"b"}, foundEmpty{1}}, true},
		{"a lost send", []any{a, foundEmpty{0}}, false},
		{"a lost grant", []any{a, popped{"a"}, foundEmpty{0}}, false},
		{"a lost ack", []any{a, popped{"a"}, acked{"a"}, foundEmpty{1}}, false},
		{"two holders", []any{a, popped{"a"}, popped{"a"}}, false},
		{"a delivery after the ack", []any{a, popped{"a"}, acked{"a"}, popped{"a"}}, false},
		{"two acks", []any{a, popped{"a"}, acked{"a"}, acked{"a"}}, false},
		{"the wrong order", []any{a, b, popped{"b"}}, false},
		{"one offset twice", []any{a, sent{"b", 0}}, false},
		{"a message that was never sent", []any{a, popped{"b"}}, false},
	} {
		var operations []porcupine.Operation
		for i, operation := range x.operations {
			op := porcupine.Operation{Input: operation, Call: int64(2 * i), Return: int64(2*i + 1)}
			if _, ok := operation.(perhapsSent); ok {
				op.Return = math.MaxInt64
			}
			operations = append(operations, op)
		}
		if got := porcupine.CheckOperations(queueModel, operations); got != x.valid {
			t.Errorf("%s: linearizable = %v, want %v", x.name, got, x.valid)
		}
	}
}
