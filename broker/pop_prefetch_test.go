package broker

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

func prefetchRequest(session uint64, forHandlers, prefetch int) *protocol.PopRequest {
	r := popRequest(session, "jobs", forHandlers+prefetch)
	r.Prefetch = uint16(prefetch)
	return r
}

// newPrefetchRig has 20 tenants with the given number of jobs each.
func newPrefetchRig(t *testing.T, rules protocol.GroupRules, jobsEach int) *fairRig {
	const tenants = 20
	f := newFairRig(t, rules, func(*Options) {})
	f.c = f.greeted()
	f.sendOf(tenants*jobsEach, func(i int) string { return fmt.Sprint("tenant-", i%tenants) })
	_, receipts := f.c.take(f.session, 1) // the pop sorts the backlog
	f.c.ack(f.session, receipts...)
	return f
}

func TestFairGroupPrefetchesOneJobOfEachIdleKeyAndLeavesSome(t *testing.T) {
	f := newPrefetchRig(t, protocol.GroupRules{}, 5)
	keys := f.c.bodiesOf(f.c.pop(prefetchRequest(f.session, 2, 100)))
	if slices.Sort(keys); len(keys) != 12 || len(slices.Compact(keys)) != 12 {
		t.Errorf("the pop got %v, want one job each of 12 tenants", keys)
	}
	f.want(f.c.bodiesOf(f.c.pop(prefetchRequest(f.session, 0, 100))))
	if got := f.c.pop(prefetchRequest(f.session, 30, 100)); len(got.Rows) != 30 {
		t.Errorf("a pop for 30 free handlers got %d jobs", len(got.Rows))
	}
}

func TestPrefetchLeavesAnIdleKeyForEachJobOfOtherConsumers(t *testing.T) {
	const ofOther, newTenants = 20, 25
	f := newPrefetchRig(t, protocol.GroupRules{}, 2)
	f.c.take(f.c.register("g", "b").Session, ofOther) // one job of each earlier tenant
	f.sendOf(newTenants, func(i int) string { return fmt.Sprint("new-", i) })
	f.c.take(f.session, 1) // the pop sorts the new jobs
	if got, want := len(f.c.pop(prefetchRequest(f.session, 0, 100)).Rows), newTenants-1-ofOther; got != want {
		t.Errorf("the pop has prefetched %d jobs, want %d", got, want)
	}
}

// Jobs without a key lie in every queue, but share one key.
func TestKeyThatSpansQueuesCountsAsOneIdleKey(t *testing.T) {
	const tenants, queues = 4, 8
	f := newFairRig(t, protocol.GroupRules{}, func(*Options) {})
	f.c = f.greeted()
	f.sendOf(2*tenants, func(i int) string { return fmt.Sprint("tenant-", i%tenants) })
	for queue := range uint16(queues) {
		f.c.sendTo(queue, "a", "b")
	}
	_, receipts := f.c.take(f.session, 1) // the pop sorts the backlog
	f.c.ack(f.session, receipts...)
	f.want(f.c.bodiesOf(f.c.pop(prefetchRequest(f.session, 0, 100))))
}

func TestKeysOfReleasedPrefetchedJobsKeepTheirTurns(t *testing.T) {
	for _, jobsEach := range []int{1, 3} {
		t.Run(fmt.Sprint(jobsEach, " jobs per key"), func(t *testing.T) {
			const released = 5
			f := newPrefetchRig(t, protocol.GroupRules{}, jobsEach)
			prefetched := f.c.pop(prefetchRequest(f.session, 0, released))
			want := f.c.bodiesOf(prefetched)
			for _, row := range prefetched.Rows {
				f.c.change(f.session, protocol.ChangeEntry{Receipt: row.Receipt, Ordinal: 1, Cause: protocol.CauseUnseen})
			}
			got, _ := f.c.take(f.session, released)
			slices.Sort(want)
			if slices.Sort(got); len(want) != released || !slices.Equal(got, want) {
				t.Errorf("the jobs of %v were released, and the next pop got %v", want, got)
			}
		})
	}
}

// The slow tenant would otherwise take the free handlers while the jobs of the others wait in a stuck consumer.
func TestNoKeyGetsASecondJobWhilePrefetchedJobsMayWait(t *testing.T) {
	for name, end := range map[string]func(f *fairRig, prefetched protocol.PopAnswer){
		"their time is over": func(f *fairRig, _ protocol.PopAnswer) { f.advance(101 * time.Millisecond) },
		"they are done": func(f *fairRig, prefetched protocol.PopAnswer) {
			for _, row := range prefetched.Rows {
				f.c.ack(f.session, row.Receipt)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newPrefetchRig(t, protocol.GroupRules{}, 1)
			prefetched := f.c.pop(prefetchRequest(f.session, 0, 5))
			f.sendKey("slow", 50)
			other := f.c.register("g", "b").Session
			if got, _ := f.c.take(other, 30); len(prefetched.Rows) != 5 || len(got) != 15 {
				t.Fatalf("beside %d prefetched jobs, another consumer got %v", len(prefetched.Rows), got)
			}
			waiting := popRequest(other, "jobs", 1)
			waiting.AwaitMs = 60_000
			request := f.c.start(protocol.OpPop, 0, waiting)
			end(f, prefetched)
			f.c.gets(request, "slow")
		})
	}
}

// The handlers of another topic cannot run the prefetched jobs, and that topic may have no idle keys to offer them.
func TestPrefetchingInOneTopicDoesNotRestrictAnother(t *testing.T) {
	const handlers = 10
	f := newPrefetchRig(t, protocol.GroupRules{}, 1)
	f.c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "reports", Queues: 1}, nil)
	f.c.send("reports", slices.Repeat([]codec.Message{{OrderKey: "only"}}, 2*handlers)...)
	f.commit()
	other := f.c.register("g", "b").Session
	f.c.pop(popRequest(other, "reports", 1))
	prefetched := f.c.pop(prefetchRequest(f.session, 0, 5))
	if got := f.c.pop(popRequest(other, "reports", handlers)); len(prefetched.Rows) != 5 || len(got.Rows) != handlers {
		t.Errorf("beside %d prefetched jobs, a pop for %d handlers of another topic got %d jobs",
			len(prefetched.Rows), handlers, len(got.Rows))
	}
}

func TestNothingIsPrefetchedUnderARatePerKeyOrALowRate(t *testing.T) {
	for name, rules := range map[string]protocol.GroupRules{"per key": {MaxKeyRate: 50_000}, "low": {MaxRate: 400}} {
		t.Run(name, func(t *testing.T) {
			f := newPrefetchRig(t, rules, 5)
			f.advance(time.Second)
			if got := f.c.pop(prefetchRequest(f.session, 1, 10)); len(got.Rows) != 1 {
				t.Errorf("a pop for one free handler got %d jobs", len(got.Rows))
			}
		})
	}
}

func TestPrefetchNeedsVersion2(t *testing.T) {
	f := newPrefetchRig(t, protocol.GroupRules{}, 1)
	f.dial().wantRefusal(protocol.OpPop, prefetchRequest(f.session, 1, 1), protocol.Invalid, "version 2")
}

// The prefetched jobs start as late as they may, and the group then uses all of its rate.
func TestPrefetchedStartsStayWithinTheRate(t *testing.T) {
	const rate, stepMs, lateMs = 1000, 5, protocol.MaxPrefetchWaitMs
	for _, restarts := range []bool{false, true} {
		t.Run(fmt.Sprint("restart ", restarts), func(t *testing.T) {
			f := newPrefetchRig(t, protocol.GroupRules{MaxRate: rate}, 100)
			f.c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{Unfair: true}}, nil)
			var startsMs []int
			switchMs := 200 + stepMs*testsize.Rand(t).IntN(20)
			for nowMs := 0; nowMs < switchMs+1200; nowMs += stepMs {
				if nowMs == switchMs {
					if n := len(startsMs); n < switchMs*rate/1000/3 || n > (switchMs+10)*rate/1000/2 {
						t.Errorf("%d jobs were prefetched in %d ms", n, switchMs)
					}
					if restarts {
						f.restart()
						f.c = f.greeted()
					}
				}
				f.advance(stepMs * time.Millisecond)
				request, startMs := prefetchRequest(f.session, 0, 100), nowMs+lateMs
				if nowMs >= switchMs {
					request, startMs = prefetchRequest(f.session, 100, 100), nowMs
				}
				for range f.c.pop(request).Rows {
					startsMs = append(startsMs, startMs)
				}
			}
			slices.Sort(startsMs)
			if len(startsMs) <= rate {
				t.Fatalf("only %d jobs have started", len(startsMs))
			}
			for i, atMs := range startsMs[rate:] {
				if atMs-startsMs[i] < 1000 {
					t.Fatalf("%d jobs have started from %d to %d ms", rate+1, startsMs[i], atMs)
				}
			}
		})
	}
}
