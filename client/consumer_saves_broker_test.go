package client_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
)

var savingHandlers = map[string]client.Handler{
	"checkpoint": func(ctx context.Context, d *client.Delivery) error { return d.SaveCheckpoint(ctx, []byte("half")) },
	"step": step.Handler(func(ctx context.Context, _ *client.Delivery) error {
		return step.Do(ctx, "charge", func(context.Context) error { return nil })
	}),
}

// addSaver starts a single worker whose jobs work for a moment and then save. It returns the number of saves.
func (k *tripFleet) addSaver(work time.Duration, save client.Handler) *atomic.Int64 {
	c, saves := k.dial(), new(atomic.Int64)
	r := start(c, client.ConsumerOptions{Workers: 1}, func(ctx context.Context, d *client.Delivery) error {
		time.Sleep(work)
		defer saves.Add(1)
		return save(ctx, d)
	})
	k.consumers, k.clients = append(k.consumers, r), append(k.clients, c)
	return saves
}

func TestASaveCarriesTheAckOfThePreviousJob(t *testing.T) {
	const work, trips = 500 * time.Microsecond, 100
	for name, save := range savingHandlers {
		t.Run(name, func(t *testing.T) {
			inSetting(t, cloud, client.GroupOptions{}, func(t *testing.T, k *tripFleet) {
				k.send(2*trips, 0, "key")
				saves := k.addSaver(work, save)
				time.Sleep(30 * k.trip())
				savesBefore, writesBefore := saves.Load(), k.writes.Load()
				time.Sleep(trips * k.trip())
				if n, writes := saves.Load()-savesBefore, k.writes.Load()-writesBefore; n == 0 || writes > n*3/2 {
					t.Errorf("%d jobs have taken %d writes", n, writes)
				}
			})
		})
	}
}

func TestAnAckDoesNotWaitForASaveThatIsFarOff(t *testing.T) {
	const jobs, work = 30, time.Second
	inSetting(t, cloud, client.GroupOptions{}, func(t *testing.T, k *tripFleet) {
		k.send(jobs, 0, "key")
		k.addSaver(work, savingHandlers["checkpoint"])
		time.Sleep(work / 2)
		for want := range jobs + 1 {
			r := k.consumers[0]
			r.mu.Lock()
			acked := len(r.told)
			r.mu.Unlock()
			if acked != want {
				t.Fatalf("%d of %d finished jobs are acked", acked, want)
			}
			time.Sleep(work)
		}
	})
}
