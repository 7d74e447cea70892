package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
)

// This file adds orders that fail, an operator who repairs them, and a chat to TestStepsKeepALedgerThroughKills.

// What goes wrong with an order depends on its number.
const (
	chargeIsFlaky    = iota // the job compensates, and plain retries must not change that
	chargeIsSlow            // the same, because tries time out
	chargeIsDeclined        // the job compensates, and the operator retries it from its first step
	chargeIsUncaught
	packingTimesOut
	approvalIsMistyped
	numTroubles
)

const chatEnd = -1

var (
	ledgerOrder   = task.New[ledgerArgs]("order", task.Topic("orders"), task.StepRetries(1))
	ledgerPacking = task.NewWithResult[ledgerArgs, int]("packing", task.Topic("orders"))
	ledgerChat    = task.NewWithResult[ledgerArgs, []int]("chat", task.Topic("orders"), task.WithSteps())
)

// repairedPath is the file with which the operator removes the cause of an order's failure.
func repairedPath(ledger string, order int) string { return fmt.Sprint(ledger, "-repaired-", order) }

// orderWorker records the events "reserve", "charge", "release", "ship", "pack", "answer" and "answered".
type orderWorker struct {
	ledger string
	record func(ctx context.Context, event, name, value string)
}

func (w orderWorker) handle(mux *task.Mux) {
	task.Handle(mux, ledgerOrder, w.order)
	task.HandleWithResult(mux, ledgerChat, w.chat)
	task.HandleWithResult(mux, ledgerPacking, func(ctx context.Context, a ledgerArgs) (int, error) {
		if w.record(ctx, "pack", fmt.Sprint(a.Parent), step.Key(ctx)); w.has(a.Parent, packingTimesOut) {
			return 0, client.ErrPostpone(time.Hour)
		}
		return 0, nil
	})
}

// has reports whether an order has a trouble that the operator has not repaired yet.
func (w orderWorker) has(order, trouble int) bool {
	_, err := os.Stat(repairedPath(w.ledger, order))
	return order%numTroubles == trouble && err != nil
}

func (w orderWorker) charge(ctx context.Context, order int) error {
	switch unlucky := rand.IntN(10) < 7; {
	case w.has(order, chargeIsSlow) && unlucky:
		<-ctx.Done()
		return ctx.Err()
	case w.has(order, chargeIsFlaky) && unlucky, w.has(order, chargeIsDeclined), w.has(order, chargeIsUncaught):
		return errors.New("declined")
	}
	return nil
}

func (w orderWorker) order(ctx context.Context, a ledgerArgs) error {
	n := a.Parent
	reservation, err := step.Run(ctx, "reserve", func(ctx context.Context) (string, error) {
		w.record(ctx, "reserve", fmt.Sprint(n), step.Key(ctx))
		return step.Key(ctx), nil
	})
	if err != nil {
		return err
	}
	use := func(name string) error {
		return step.Do(ctx, name, func(ctx context.Context) error {
			w.record(ctx, name, fmt.Sprint(n), reservation)
			return nil
		})
	}
	_, err = step.Try(ctx, "charge", func(ctx context.Context) (int, error) {
		w.record(ctx, "charge", fmt.Sprint(n), reservation)
		return 0, w.charge(ctx, n)
	}, step.Timeout(50*time.Millisecond))
	if _, failed := errors.AsType[*step.FailedError](err); failed && n%numTroubles != chargeIsUncaught {
		return cmp.Or(use("release"), step.Sleep(ctx, "replay", 100*time.Millisecond), err)
	}
	if err == nil && n%numTroubles == approvalIsMistyped {
		_, err = step.Wait[int](ctx, "approved", 0)
	}
	if err == nil {
		_, err = step.Call(ctx, "pack", ledgerPacking, a, step.Timeout(2*time.Second))
	}
	if err != nil {
		return err
	}
	return use("ship")
}

func (w orderWorker) chat(ctx context.Context, _ ledgerArgs) (answers []int, err error) {
	for turn := 0; ; turn++ {
		n, err := step.Receive[int](ctx, fmt.Sprint("turn ", turn), "chat", step.Timeout(time.Second), step.KeepOpen())
		if errors.Is(err, step.ErrTimeout) {
			continue
		}
		if err != nil || n == chatEnd {
			return answers, err
		}
		ran := false
		n, err = step.Run(ctx, fmt.Sprint("answer ", turn), func(ctx context.Context) (int, error) {
			w.record(ctx, "answer", fmt.Sprint(n), step.Key(ctx))
			ran = true
			return n, nil
		})
		if err != nil {
			return nil, err
		}
		if answers = append(answers, n); ran {
			w.record(ctx, "answered", fmt.Sprint(n), "")
		}
	}
}

// orderDesk sends the orders and the chat's messages, and is the operator.
type orderDesk struct {
	t        *testing.T
	c        *client.Client
	producer *client.Producer
	ledger   string
	orders   []client.MessageID
	retries  map[int]int
	closed   map[int]bool // done, or dead for good
	chat     *task.Job[[]int]
	said     []int
}

func newOrderDesk(t *testing.T, c *client.Client, producer *client.Producer, ledger string) *orderDesk {
	chat, err := ledgerChat.Send(t.Context(), producer, ledgerArgs{})
	noError(t, err)
	return &orderDesk{t: t, c: c, producer: producer, ledger: ledger, chat: chat, retries: map[int]int{}, closed: map[int]bool{}}
}

// startRound sends two orders and five messages, each of the latter twice.
func (d *orderDesk) startRound() {
	t := d.t
	d.repair()
	for range 2 {
		job, err := ledgerOrder.Send(t.Context(), d.producer, ledgerArgs{Parent: len(d.orders)})
		noError(t, err)
		if len(d.orders)%numTroubles == approvalIsMistyped {
			eventually(t, "a mistyped signal", func() error { return job.Signal(t.Context(), "approved", "yes") })
		}
		d.orders = append(d.orders, job.ID)
	}
	for range 5 {
		n := len(d.said)
		for range 2 {
			eventually(t, "a message", func() error { return d.chat.SignalWithKey(t.Context(), "chat", fmt.Sprint(n), n) })
		}
		d.said = append(d.said, n)
	}
}

// repair retries the dead orders. The next call makes up for a request that fails.
func (d *orderDesk) repair() {
	ctx := d.t.Context()
	for n, id := range d.orders {
		if d.closed[n] {
			continue
		}
		m, err := d.c.FindJob(ctx, client.JobRef{ID: id})
		if err != nil || len(m.Groups) == 0 || m.Groups[0].Ending == "" {
			continue
		}
		job, trouble := client.JobRef{ID: id}, n%numTroubles
		stored, err := d.c.ListSteps(ctx, client.StepsOptions{Job: job})
		released := slices.ContainsFunc(stored.Steps, func(s client.Step) bool { return s.Name == "release" })
		d.closed[n] = m.Groups[0].State != client.JobDead || released && trouble != chargeIsDeclined && d.retries[n] >= 2
		if d.closed[n] || err != nil {
			continue
		}
		noError(d.t, os.WriteFile(repairedPath(d.ledger, n), nil, 0o600))
		if d.retries[n]++; trouble == approvalIsMistyped {
			d.c.Signal(ctx, job, "approved", []byte("1"))
		}
		if trouble == chargeIsDeclined && released {
			admin.RetryFromStep(ctx, d.c, job, "reserve")
		} else {
			d.c.RetryDead(ctx, "orders", client.DeadQuery{ID: id}, client.DeadOptions{})
		}
	}
}

// finish waits for the orders and the chat.
func (d *orderDesk) finish(ctx context.Context) {
	for n, id := range d.orders {
		eventually(d.t, "the end of an order", func() error {
			if d.repair(); !d.closed[n] {
				return fmt.Errorf("order %d (%s) has not ended after %d retries", n, id, d.retries[n])
			}
			return nil
		})
	}
	noError(d.t, d.chat.Signal(ctx, "chat", chatEnd))
	if answers, err := d.chat.Wait(ctx); err != nil || !slices.Equal(answers, d.said) {
		d.t.Errorf("the chat has answered %v: %v", answers, err)
	}
}

// check checks the effects as a provider sees them, which ignores a repeated idempotency key.
func (d *orderDesk) check(lines []ledgerLine) {
	keys := map[[2]string][]string{}
	for _, l := range lines {
		if k := [2]string{l.Event, l.Name}; !slices.Contains(keys[k], l.Value) {
			keys[k] = append(keys[k], l.Value)
		}
	}
	d.checkNoneAfter(lines, "charge", "release", func(l ledgerLine) string { return l.Value })
	d.checkNoneAfter(lines, "answer", "answered", func(l ledgerLine) string { return l.Name })
	of := func(event string, n int) []string { return keys[[2]string{event, fmt.Sprint(n)}] }
	for n := range d.orders {
		reserved, released, shipped := of("reserve", n), of("release", n), of("ship", n)
		wantReleased, wantShipped := 0, 1
		switch trouble := n % numTroubles; {
		case trouble == chargeIsDeclined:
			wantReleased = 1
		case trouble <= chargeIsSlow && len(released) > 0:
			wantReleased, wantShipped = 1, 0
		}
		if len(released) != wantReleased || len(shipped) != wantShipped || len(of("pack", n)) != wantShipped ||
			!slices.Equal(reserved, slices.Concat(released, shipped)) {
			d.t.Errorf("order %d has reserved %v, released %v, packed %v and shipped %v", n, reserved, released, of("pack", n), shipped)
		}
	}
	for _, n := range d.said {
		if answers := of("answer", n); len(answers) != 1 {
			d.t.Errorf("message %d was answered with the keys %v", n, answers)
		}
	}
}

// checkNoneAfter checks that no attempt has an event after an earlier attempt had the final one for the same subject.
func (d *orderDesk) checkNoneAfter(lines []ledgerLine, event, final string, subject func(ledgerLine) string) {
	ended := map[string]uint64{}
	for _, l := range lines {
		switch token, ok := ended[subject(l)]; {
		case l.Event == final && !ok:
			ended[subject(l)] = l.Token
		case l.Event == event && ok && l.Token >= token:
			d.t.Errorf("%+v follows the event %q", l, final)
		}
	}
}
