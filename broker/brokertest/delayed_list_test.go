package brokertest

import (
	"context"
	"log/slog"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
)

func TestListsHaveEachDelayedJobOnceWhileJobsAreEdited(t *testing.T) {
	const jobs, lists = 300, 3
	x, ctx := &together{t: t}, t.Context()
	e, err := broker.Open(broker.Options{
		Dir: testdir.New(t), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 16 << 20, Logger: slog.New(slog.DiscardHandler),
	})
	x.must(err)
	s := New(e)
	defer func() {
		s.Close()
		x.must(e.Close())
	}()
	c, err := client.Dial(ctx, "anywhere", client.Options{Dialer: s.Dial})
	x.must(err)
	defer c.Close()

	// Each edit moves all jobs, forward or back, and between the two clocks. Few due times make many of them equal.
	producer, random, edited := c.Producer(client.ProducerOptions{Create: true}), testsize.Rand(t), make(chan struct{})
	edit := func() error {
		batch := make([]*client.Message, jobs)
		for i := range batch {
			batch[i] = &client.Message{UniqueKey: strconv.Itoa(i), Replace: true, Delay: time.Duration(1+random.IntN(3)) * time.Hour}
			if random.IntN(2) == 0 {
				batch[i].DeliverAt, batch[i].Delay = time.Now().Truncate(time.Minute).Add(batch[i].Delay), 0
			}
		}
		return errOf(producer.SendBatch(ctx, "jobs", batch))
	}
	x.must(edit())
	listing, stop := context.WithCancel(ctx)
	var editor, listers sync.WaitGroup
	editor.Go(func() {
		for {
			select {
			case edited <- struct{}{}: // the next edit runs beside the next page
				if err := edit(); err != nil {
					t.Error(err)
				}
			case <-listing.Done():
				return
			}
		}
	})
	for n := range lists {
		listers.Go(func() {
			seen := map[string]bool{}
			for pages := c.DelayedPages("jobs", time.Time{}); ; <-edited {
				page, err := pages.Next(ctx, 7+50*n)
				for _, job := range page {
					if seen[job.UniqueKey] {
						t.Errorf("list %d repeats the job %s", n, job.UniqueKey)
						return
					}
					seen[job.UniqueKey] = true
				}
				if len(page) == 0 {
					if err != nil || len(seen) != jobs {
						t.Errorf("list %d has %d of %d jobs: %v", n, len(seen), jobs, err)
					}
					return
				}
			}
		})
	}
	listers.Wait()
	stop()
	editor.Wait()
}
