package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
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
	checkoutTask = task.NewWithResult[order, receipt]("shop.checkout", task.WithSteps(), task.Retries(5))
	chargeTask   = task.NewWithResult[order, receipt]("shop.charge", task.Retries(3))
)

const needsApprovalCents = 100_000

type shop struct {
	// provider calls the warehouse, the courier or the bank, which ignore a second request with the same key.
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
	request := func(ctx context.Context, action string) error {
		return step.Do(ctx, action, func(ctx context.Context) error { return s.provider(ctx, step.Key(ctx), action+": "+o.Item) })
	}
	// Each branch returns the request that undoes it.
	undo, err := step.Parallel(ctx, map[string]func(context.Context) (string, error){
		"stock":   func(ctx context.Context) (string, error) { return "release stock", request(ctx, "reserve stock") },
		"courier": func(ctx context.Context) (string, error) { return "cancel courier", request(ctx, "book courier") },
	})
	var paid receipt
	if err == nil {
		paid, err = pay(ctx, o)
	}
	if _, failed := errors.AsType[*step.FailedError](err); failed { // other errors, such as a suspension, need no compensation
		for _, action := range slices.Sorted(maps.Values(undo)) {
			if err := request(ctx, action); err != nil {
				return receipt{}, err
			}
		}
	}
	if err != nil {
		return receipt{}, err
	}
	if err := step.Sleep(ctx, "cooling-off", 30*time.Second); err != nil {
		return receipt{}, err
	}
	return paid, request(ctx, "ship")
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
