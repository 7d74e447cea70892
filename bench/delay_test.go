package bench

import (
	"context"
	"errors"
	"testing"
	"time"
)

func TestAnInterruptionIsNotTheEndOfTheDeliveryPeriod(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	d := &delaying{run: &Run{}, base: time.Now()}
	if err := d.takeAll(ctx, newLane("delivery", 0), 0); err != nil {
		t.Errorf("a period that has ended gives %v", err)
	}
	interrupt()
	if err := d.takeAll(ctx, newLane("delivery", 0), time.Hour); !errors.Is(err, context.Canceled) {
		t.Errorf("an interrupted period gives %v, so its messages would count as lost", err)
	}
}
