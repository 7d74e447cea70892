package bench

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

// A body's fields are read back. A body with a flipped bit, another length or from another run is rejected.
func TestABodyProvesItself(t *testing.T) {
	run := load{Run: &Run{Settings: Settings{Size: 64}}, total: 10}
	body := noise(64, 1)
	seal(body, 3*time.Second, 7)
	if due, number, ok := run.open(body); due != 3*time.Second || number != 7 || !ok {
		t.Fatalf("%v, %d, %v", due, number, ok)
	}
	for bit := range 8 * len(body) {
		body[bit/8] ^= 1 << (bit % 8)
		if _, _, ok := run.open(body); ok {
			t.Errorf("bit %d is flipped and nobody noticed", bit)
		}
		body[bit/8] ^= 1 << (bit % 8)
	}
	if _, _, ok := run.open(append(body, 0)); ok {
		t.Error("a byte too many was not noticed")
	}
	seal(body, 0, 10)
	if _, _, ok := run.open(body); ok {
		t.Error("a number that was never sent was taken")
	}
}

// instantProducer answers at once, and notes the latency that a handler would see. One send blocks for a while first.
type instantProducer struct {
	load      *load
	stall     time.Duration
	latencies []time.Duration
}

func (p *instantProducer) Wait(context.Context) error { return nil }

func (p *instantProducer) SendAsync(_ context.Context, m *client.Message, done func(client.SendResult, error)) error {
	start, number, _ := p.load.open(m.Body)
	if int(number) == p.load.total/2 {
		time.Sleep(p.stall)
	}
	p.latencies = append(p.latencies, time.Since(p.load.began)-start)
	done(client.SendResult{}, nil)
	return nil
}

// At this rate, several messages become due during each sleep of the sender.
func TestLatencyIncludesAStallButNotTheSendersSleep(t *testing.T) {
	const rate = 20_000
	for _, stall := range []time.Duration{0, 200 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			run := &Run{Settings: Settings{Size: 64, Rate: rate, Producers: 1, Topics: 1}, began: time.Now()}
			run.source = &source{messages: make([]client.Message, 1)}
			l := &load{Run: run, total: rate, pace: run.pacer(), sending: newLane("send", run.Size)}
			p := &instantProducer{load: l, stall: stall}
			l.send(t.Context(), 0, p)
			slices.Sort(p.latencies)
			// A fifth of the messages are due during the stall, so the 90th percentile has waited for half of it.
			p50, p90 := p.latencies[rate/2], p.latencies[rate*9/10]
			if p50 != 0 || (p90-stall/2).Abs() > stall/100 {
				t.Errorf("to the handler, with a stall of %v: p50 %v, p90 %v", stall, p50, p90)
			}
			if answers := l.sending.rate(); answers.P50 > 1 || answers.Max < rig.Microseconds(stall) {
				t.Errorf("to the answer, with a stall of %v: p50 %v µs, maximum %v µs", stall, answers.P50, answers.Max)
			}
		})
	}
}

// The work of the scenarios is as long as they say.
func TestScenarios(t *testing.T) {
	near := func(got, want time.Duration) bool { return got > want*9/10 && got < want*11/10 }
	for _, x := range []struct {
		name          string
		p50, p99, max time.Duration // of the middle, the 99th percentile, and what some job reaches
	}{
		{"stock", 2050 * time.Millisecond, 2197 * time.Millisecond, 2199 * time.Millisecond},
		{"infer", 1200 * time.Millisecond, 6 * time.Second, 2 * time.Minute},
		{"recon", 6 * time.Minute, 18 * time.Minute, 20 * time.Minute},
	} {
		s, ok := findScenario(x.name)
		if !ok {
			t.Fatalf("no scenario %s", x.name)
		}
		o, settings := s.handling(1), s.settings
		random := rand.New(rand.NewPCG(1, 2))
		var all []time.Duration
		for range 50_000 {
			all = append(all, o.work(random))
		}
		slices.Sort(all)
		p50, p99, most := all[25_000], all[49_500], all[49_999]
		if !near(p50, x.p50) || !near(p99, x.p99) || most < x.max {
			t.Errorf("%s: p50 %v, p99 %v, max %v", x.name, p50, p99, most)
		}
		// There are enough handlers for the jobs that arrive during the mean duration of one job.
		var sum time.Duration
		for _, d := range all {
			sum += d
		}
		mean := sum / time.Duration(len(all))
		if busy, hands := float64(settings.Rate)*mean.Seconds(), float64(settings.Consumers*o.workers); busy > 0.8*hands {
			t.Errorf("%s: %.0f jobs at once for %.0f hands", x.name, busy, hands)
		}
		short := s.handling(0.01)
		if d := short.work(random); d > most/50 || short.invisible != o.invisible/100 {
			t.Errorf("%s at scale 0.01: work %v, leases %v", x.name, d, short.invisible)
		}
	}
	if _, ok := findScenario("nothing"); ok {
		t.Error("found a scenario that does not exist")
	}
}

func TestLoadLedgerFreesAckedMessagesAndStillFindsTheirDuplicates(t *testing.T) {
	l := newLoadLedger(3 * loadBlockMessages)
	for number := range uint64(loadBlockMessages + 1) {
		if l.start(number, 7) != 0 || !l.ack(number) {
			t.Fatalf("message %d counts as a duplicate", number)
		}
	}
	if l.blocks[0].Load() != freedBlock || l.blocks[2].Load() != nil {
		t.Error("the ledger has memory for messages that are acked or not sent yet")
	}
	for number, consumer := range map[uint64]uint32{0: unknownConsumer, loadBlockMessages: 7} {
		if l.start(number, 8) != consumer || l.ack(number) {
			t.Errorf("the duplicate of message %d was not found", number)
		}
	}
}
