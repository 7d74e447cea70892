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
	"github.com/leasemq/leasemq/client/admin"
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
			for job, err := range admin.ListDelayed(ctx, c, "jobs", admin.DelayedQuery{PageSize: 7 + 50*n}) {
				if err != nil || seen[job.UniqueKey] {
					t.Errorf("list %d has failed, or repeats a job: %+v, %v", n, job, err)
					return
				}
				if seen[job.UniqueKey] = true; len(seen)%(7+50*n) == 0 {
					<-edited
				}
			}
			if len(seen) != jobs {
				t.Errorf("list %d has %d of %d jobs", n, len(seen), jobs)
			}
		})
	}
	listers.Wait()
	stop()
	editor.Wait()
}
