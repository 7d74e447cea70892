package replica

import (
	"context"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/codec"
)

const (
	rankedTopic, ratedGroup = "ranked", "rated"
	ratedStarts             = 2 // per second
)

// rankedLoad takes single jobs from a backlog of all priorities, in a group with a rate. It fails the test if two jobs
// start too close together, or if a lower level overtakes the high one out of turn.
type rankedLoad struct {
	c       *cluster
	client  *client.Client
	stop    context.CancelFunc
	working sync.WaitGroup

	askedAt time.Time // when the pop that got the newest job was sent
	high    int       // high jobs since the last other one
	failed  int       // failed requests that may still take a high job unnoticed, because they can arrive late

	failedReads failedReads
}

func (c *cluster) startRankedLoad() *rankedLoad {
	ctx, stop := context.WithCancel(c.t.Context())
	cl := c.dial(c.connect)
	l := &rankedLoad{c: c, client: cl, stop: stop}
	c.t.Cleanup(l.finish)
	must(c.t, cl.CreateTopicWith(ctx, rankedTopic, client.TopicOptions{Queues: 1, Priorities: true}))
	must(c.t, cl.CreateGroupWith(ctx, ratedGroup, client.GroupOptions{MaxRate: ratedStarts, Invisible: time.Hour}))
	c.subscribe(cl, ratedGroup, rankedTopic)
	unpacked := make([]byte, codec.MaxMemberBodyBytes+1) // the members of a block would be read from the cache, and never fail
	_, err := cl.Producer(client.ProducerOptions{}).SendBatch(ctx, rankedTopic, slices.Concat(
		slices.Repeat([]*client.Message{{Priority: client.PriorityLow}, {}}, 20),
		slices.Repeat([]*client.Message{{Priority: client.PriorityHigh, Body: unpacked}}, rankedHigh)))
	must(c.t, err)
	l.working.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			if s, err := cl.Register(ctx, ratedGroup, client.RegisterOptions{}); err == nil {
				l.work(ctx, s)
				s.Detach()
				l.failed++
			}
			l.high = 9 // the answer of a failed pop may have held a high job
		}
	})
	return l
}

// rankedHigh is the number of high jobs. The load ends before they run out.
const rankedHigh = 100

// work pops without waiting, so that each start lies between a known request and its answer. It returns at an error.
func (l *rankedLoad) work(ctx context.Context, s *client.Session) {
	for ; ; time.Sleep(l.c.rnd.upTo(400 * time.Millisecond)) {
		askedAt := time.Now()
		batch, err := s.Pop(ctx, client.PopOptions{Topic: rankedTopic, Max: 10})
		if err != nil {
			return
		}
		for _, d := range batch.Deliveries {
			l.check(ctx, d, askedAt)
			if _, err := s.Ack(ctx, d); err != nil {
				return
			}
		}
	}
}

func (l *rankedLoad) check(ctx context.Context, d *client.Delivery, askedAt time.Time) {
	const spacing = time.Second/ratedStarts - 10*time.Millisecond // a start may make up for a late timer
	if apart := time.Since(l.askedAt); apart < spacing {
		l.c.t.Errorf("%v started at most %v after the previous job, at a rate of %d per second", d, apart, ratedStarts)
	}
	if l.failedReads.mayHaveHiddenJobs(ctx, l.c, l.client) {
		l.high = 9
	}
	l.askedAt = askedAt
	switch {
	case d.Queue != int(d.Priority()):
		l.c.t.Errorf("%v has the priority %s", d, d.Priority())
	case d.Priority() == client.PriorityHigh:
		if l.high++; d.Offset > rankedHigh-20 {
			l.stop()
		}
	case d.Attempt == 1 && l.high+l.failed < 9: // a later attempt may be a suspect, which goes first
		l.c.t.Errorf("%v overtook the high level after only %d of its jobs", d, l.high)
	case d.Attempt == 1:
		l.high, l.failed = 0, l.failed-max(9-l.high, 0)
	}
}

// failedReads follows the reports of jobs that a pop has had to pass, because the leader could not read them or their
// index entries. Other jobs rightly overtake those.
type failedReads struct {
	logRead int
	endMs   uint64 // on the lease clock: when the latest reported job is back, or 0 once that time has passed
}

// mayHaveHiddenJobs reports whether a reported job may have been absent since the previous call. One report stands for
// the next 10 seconds, and such a job returns after 5 more on the lease clock, which stops during an outage.
func (f *failedReads) mayHaveHiddenJobs(ctx context.Context, c *cluster, cl *client.Client) bool {
	text := c.logged()
	news := text[f.logRead:]
	reported := strings.Contains(news, "a message cannot be read now") || strings.Contains(news, "has lost an entry")
	if !reported && f.endMs == 0 {
		f.logRead = len(text)
		return false
	}
	stats, err := admin.Stats(ctx, cl)
	if err != nil {
		return true
	}
	f.logRead = len(text)
	nowMs := stats[slices.IndexFunc(stats, func(s admin.Stat) bool { return s.Name == "lease_clock_ms" })].Value
	if reported {
		f.endMs = nowMs + 15_000
	} else if nowMs >= f.endMs {
		f.endMs = 0
	}
	return true
}

func (l *rankedLoad) finish() {
	l.stop()
	l.working.Wait()
	if l.askedAt.IsZero() && !l.c.t.Failed() {
		l.c.t.Error("the group with a rate has started no job")
	}
}

// The wait of an unreadable job runs on the lease clock, so low jobs still overtake it after a long outage.
func TestPrioritiesResumeAfterFailedReadsAndAnOutage(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		time.Sleep(time.Second)
		l := s.startRankedLoad()
		for range 200 { // the ranked jobs must then be read from the disk
			s.send(strings.Repeat("x", 2000))
		}
		time.Sleep(3 * time.Second)
		for _, x := range s.nodes {
			x.readError.Store(int64(syscall.ETIMEDOUT))
			x.readsFail.Store(true)
		}
		time.Sleep(2 * time.Second)
		for _, x := range s.nodes {
			x.readsFail.Store(false)
		}
		_, err := s.producer.SendBatch(s.ctx, rankedTopic, slices.Repeat([]*client.Message{{Priority: client.PriorityLow}}, 20))
		must(t, err)
		time.Sleep(500 * time.Millisecond)
		for _, x := range s.nodes {
			x.kill()
		}
		time.Sleep(20 * time.Second)
		s.heal()
		time.Sleep(30 * time.Second)
		l.finish()
		if !strings.Contains(s.logged(), "a message cannot be read now") {
			t.Error("no read has failed")
		}
		if l.failedReads.endMs != 0 {
			t.Error("the load has not resumed its check of priorities")
		}
	})
}
