package plan

import (
	"math/rand/v2"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// trial fills a disk with a random mixture of data, while retention runs.
type trial struct {
	*model
	t        *testing.T
	promised map[BacklogName]int64 // the bytes that must be in the log
}

// reviewAll reviews the log until a segment stays, and checks that nothing promised is gone.
func (x *trial) reviewAll() {
	mostReviews := 10 * len(x.segments)
	for n := 0; x.review().Obstacle == NoObstacle; n++ {
		if n > mostReviews {
			x.t.Fatalf("retention still copies after %d segments", n)
		}
		if disk := x.disk(); disk.Free+disk.Reserved < 0 {
			x.t.Fatalf("the copies have overfilled the disk by %d bytes", -disk.Free-disk.Reserved)
		}
	}
	has := map[BacklogName]int64{}
	for _, b := range x.Backlogs(0) {
		has[b.BacklogName] = b.CopyBytes
	}
	for name, bytes := range x.promised {
		if has[name] != bytes {
			x.t.Fatalf("%+v has %d of its %d bytes", name, has[name], bytes)
		}
	}
}

// randomMixture returns sources, each as often as its share of the load. Each backlog gets one of a few topics.
func randomMixture(random *rand.Rand) (mixture []chunk) {
	for _, s := range sources {
		if s.part.Has(Steps|Histories|removed) || s.part != finished && random.IntN(3) > 0 {
			continue
		}
		c := s.chunk
		if c.Topic != 0 {
			c.Topic += 10 * uint32(random.IntN(3))
		}
		for range 1 << random.IntN(7) {
			mixture = append(mixture, c)
		}
	}
	return mixture
}

func TestNothingPromisedIsDeletedAndTheCulpritsLetSendsInAgain(t *testing.T) {
	random := testsize.Rand(t)
	named, copied := map[BacklogKind]int{}, map[Parts]int{}
	for range testsize.Choose(30, 30, 2000) {
		x := &trial{model: newModel(int64(20+random.IntN(40)) * segmentBytes), t: t, promised: map[BacklogName]int64{}}
		x.given.MaxCopies = 1 << (12 + random.IntN(8))
		var mixture []chunk
		for x.written < uint64(4*x.diskBytes) {
			if mixture == nil || random.IntN(16) == 0 {
				mixture = randomMixture(random)
			}
			for range 8 {
				c := mixture[random.IntN(len(mixture))]
				c.bytes = int64(1+random.IntN(64)) * messageBytes
				if x.send(c); c.Topic != 0 {
					x.promised[c.BacklogName] += c.bytes
				}
			}
			if x.reviewAll(); !x.refusesSends() {
				continue
			}
			culprits := Culprits(x.conditions(), x, true)
			for _, b := range culprits {
				x.drop(b.BacklogName)
				delete(x.promised, b.BacklogName)
				named[b.Kind]++
			}
			if x.reviewAll(); x.refusesSends() {
				t.Fatalf("sends are still refused without %+v. The plan is %+v, with the conditions %+v and the backlogs %+v",
					culprits, x.review(), x.conditions(), x.Backlogs(segmentBytes))
			}
		}
		for _, c := range x.all() {
			if c.copied {
				copied[c.part]++
			}
		}
	}
	for _, kind := range []BacklogKind{OpenJobs, DeadLetters, DelayedMessages, KeptResults} {
		if named[kind] == 0 {
			t.Errorf("no refusal named a backlog of the kind %d", kind)
		}
	}
	for _, part := range []Parts{Unfinished, Assigned, Ungrouped, DeadCopies, Delayed, Results} {
		if copied[part] == 0 {
			t.Errorf("the part %b was never copied", part)
		}
	}
}
