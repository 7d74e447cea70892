package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
)

type order struct {
	Item  string `json:"item"`
	Cents int    `json:"cents"`
	Card  string `json:"card"`
}

type approval struct {
	By string `json:"by"`
}

type receipt struct {
	Payment string `json:"payment"`
}

var (
	checkoutTask = task.NewWithResult[order, receipt]("shop.checkout", task.StepRetries(5))
	chargeTask   = task.NewWithResult[order, receipt]("shop.charge", task.Retries(3))
)

const needsApprovalCents = 100_000

type shop struct {
	// provider calls the warehouse or the bank, which ignore a second request with the same key.
	provider func(ctx context.Context, key, request string) error
}

func (s shop) mux() *task.Mux {
	var mux task.Mux
	task.HandleWithResult(&mux, checkoutTask, s.checkout)
	task.HandleWithResult(&mux, chargeTask, s.charge)
	return &mux
}

// checkout starts again from its first line after each wait, so all its effects are inside steps.
func (s shop) checkout(ctx context.Context, o order) (receipt, error) {
	warehouse := func(action string) error {
		return step.Do(ctx, action, func(ctx context.Context) error { return s.provider(ctx, step.Key(ctx), action+" "+o.Item) })
	}
	if err := warehouse("reserve"); err != nil {
		return receipt{}, err
	}
	paid, err := pay(ctx, o)
	if _, failed := errors.AsType[*step.FailedError](err); failed { // other errors, such as a suspension, need no compensation
		if err := warehouse("release"); err != nil {
			return receipt{}, err
		}
	}
	if err != nil {
		return receipt{}, err
	}
	if err := step.Sleep(ctx, "cooling-off", 30*time.Second); err != nil {
		return receipt{}, err
	}
	return paid, warehouse("ship")
}

func pay(ctx context.Context, o order) (receipt, error) {
	if o.Cents >= needsApprovalCents {
		if _, err := step.Wait[approval](ctx, "approved", 72*time.Hour); err != nil {
			return receipt{}, err
		}
	}
	// The charge has no time-out, because a charge that is cancelled may already have taken the money.
	return step.Call(ctx, "charge", chargeTask, o)
}

func (s shop) charge(ctx context.Context, o order) (receipt, error) {
	if o.Card == "0000" {
		return receipt{}, client.ErrReject("the card was declined")
	}
	key := step.Key(ctx)
	return receipt{Payment: key}, s.provider(ctx, key, fmt.Sprintf("charge %d cents", o.Cents))
}
