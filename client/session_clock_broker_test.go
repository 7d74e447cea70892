package client_test

import (
	"context"
	"errors"
	"io/fs"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// slowDisk delays each flush of data.
type slowDisk struct {
	mmaplog.FS
	delayNs atomic.Int64
}

type slowFile struct {
	mmaplog.File
	disk *slowDisk
}

func (d *slowDisk) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	f, err := d.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return slowFile{f, d}, nil
}

func (f slowFile) Datasync() error {
	time.Sleep(time.Duration(f.disk.delayNs.Load()))
	return nil
}

// onSlowDisk runs f with a client, a group with the given rules, and one job.
func onSlowDisk(t *testing.T, rules protocol.GroupRules, f func(t *testing.T, h *house, c *client.Client, setDelay func(time.Duration))) {
	disk := &slowDisk{FS: mmaplog.OS}
	inHouseOn(t, disk, mmaplog.SyncAlways, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		defer disk.delayNs.Store(0)
		if err := plumbing.CreateGroup(t.Context(), c, "group", rules); err != nil {
			t.Fatal(err)
		}
		h.send(c, "jobs", 1)
		f(t, h, c, func(d time.Duration) { disk.delayNs.Store(int64(d)) })
	})
}

func TestAYoungJobSurvivesCommitsThatOutlastItsLease(t *testing.T) {
	for name, rules := range map[string]protocol.GroupRules{
		"default rules":                 {},
		"renewals as long as the lease": {InvisibleMs: 15_000, MaxInvisibleMs: 15_000, MaxRenewals: 100},
	} {
		t.Run(name, func(t *testing.T) {
			onSlowDisk(t, rules, func(t *testing.T, h *house, c *client.Client, setDelay func(time.Duration)) {
				r := start(c, client.ConsumerOptions{}, func(ctx context.Context, d *client.Delivery) error {
					setDelay(40 * time.Second)
					select {
					case <-time.After(90 * time.Second):
					case <-ctx.Done():
						t.Errorf("the handler was cancelled: %v", context.Cause(ctx))
					}
					return nil
				})
				time.Sleep(180 * time.Second)
				setDelay(0)
				if got := r.Stats(); got.Acked != 1 || got.RenewalsFailed != 0 {
					t.Errorf("got %+v", got)
				}
				time.Sleep(40 * time.Second)
				r.stop(t)
			})
		})
	}
}

func TestAHandlerStopsBeforeItsLeaseEndsAfterAStall(t *testing.T) {
	onSlowDisk(t, protocol.GroupRules{}, func(t *testing.T, h *house, c *client.Client, setDelay func(time.Duration)) {
		cancelled := make(chan time.Time, 1)
		began := time.Now()
		first := start(c, client.ConsumerOptions{NoRenewals: true}, func(ctx context.Context, d *client.Delivery) error {
			<-ctx.Done()
			if cause := context.Cause(ctx); !errors.Is(cause, client.ErrLeaseLost) {
				t.Errorf("the handler was cancelled: %v", cause)
			}
			cancelled <- time.Now()
			time.Sleep(20 * time.Second) // the lease expires
			return nil
		})
		time.Sleep(5 * time.Second)
		delivered := make(chan time.Time, 1)
		second := start(c, client.ConsumerOptions{}, func(context.Context, *client.Delivery) error {
			delivered <- time.Now()
			return nil
		})
		time.Sleep(5 * time.Second)
		setDelay(time.Minute)
		time.AfterFunc(time.Second, func() { setDelay(0) })
		h.send(c, "other", 1)
		stoppedAt, deliveredAt := <-cancelled, <-delivered
		// An expired job is ready again after a second.
		if stoppedAt.Sub(began) < 80*time.Second || deliveredAt.Sub(stoppedAt) < time.Second {
			t.Errorf("cancelled after %v, and delivered again after %v", stoppedAt.Sub(began), deliveredAt.Sub(began))
		}
		time.Sleep(20 * time.Second)
		first.stop(t)
		second.stop(t)
	})
}
