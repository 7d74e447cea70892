package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/internal/bench/slow"
)

func TestMain(m *testing.M) {
	runAsChild()
	os.Exit(m.Run())
}

func TestMistakesAreRefusedBeforeARun(t *testing.T) {
	for _, c := range []struct {
		options
		given, arguments []string
		want             string // a part of the error; empty for a valid command line
	}{
		{options: options{leases: true, peers: "kafka,rocket", svg: "a.svg"}, given: []string{"leases", "peers", "svg"}},
		{options: options{cluster: true, peers: "single,none", work: "fail-over"}},
		{arguments: []string{"leases"}, want: `argument "leases"`},
		{options: options{output: "jsno"}, want: "jsno"},
		{options: options{peers: "nats,nast"}, want: "nast"},
		{options: options{work: "send,sned"}, want: "sned"},
		{options: options{batches: "64,100"}, want: `"100"`},
		{options: options{svg: "no/such/a.svg"}, want: "no/such"},
		{options: options{leases: true, peers: "redis"}, want: "redis"},
		{options: options{leases: true}, given: []string{"rounds"}, want: "--rounds"},
		{options: options{bodies: "json", codecs: "lz4,none"}, given: []string{"bodies", "codecs"}},
		{options: options{bodies: "xml"}, want: "xml"},
		{options: options{bodies: "json", codecs: "lz4,lz5"}, want: "lz5"},
		{options: options{codecs: "lz4"}, given: []string{"codecs"}, want: "needs --bodies json"},
		{options: options{gateway: true, slow: slow.Setting{DiskMBps: 125}}, want: "--gateway"},
		{options: options{slow: slow.Setting{FlushDelay: time.Second}}, want: "--flush-delay"},
	} {
		c.output, c.batches, c.bodies = cmp.Or(c.output, "text"), cmp.Or(c.batches, "64"), cmp.Or(c.bodies, "random")
		err := c.check(c.given, c.arguments)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

func TestMedian(t *testing.T) {
	for want, values := range map[float64][]float64{0: nil, 3: {3}, 2: {3, 1, 2}, 2.5: {4, 1, 2, 3}} {
		if got := median(values); got != want {
			t.Errorf("median of %v is %v", values, got)
		}
	}
}

// A table has the medians, the extremes, and the factor by which leasemq's rate or latency is better.
func TestTable(t *testing.T) {
	r := report{Results: []*result{
		{Work: "send", Peer: "leasemq", Durability: "now and then", Rounds: []metrics{{Sent: 900}, {Sent: 1_000_000}, {Sent: 1000}}},
		{Work: "send", Peer: "leasemq", Way: "slowly", Rounds: []metrics{{Sent: 700}}},
		{Work: "send", Peer: "other", Way: "slowly", Rounds: []metrics{{Sent: 400}, {Sent: 600}}},
		{Work: "send", Peer: "other", Way: "crawling", Rounds: []metrics{{Sent: 10}}},
		{Work: "send", Peer: "leasemq", Way: "crashing", Rounds: []metrics{{Sent: 5000}}, Skipped: "it crashed"},
		{Work: "send", Peer: "broken", Skipped: "no such thing"},
		{Work: "sync", Peer: "leasemq", Rounds: []metrics{{P50: 50, P99: 100}}},
		{Work: "sync", Peer: "other", Rounds: []metrics{{P50: 100, P99: 50}}},
	}}
	var out bytes.Buffer
	r.text(&out, true)
	for _, want := range []string{
		"| peer | on the disk | sent | least - most | leasemq is |",
		"| leasemq | now and then | 1,000/s | 900 - 1,000,000 |  |",
		"| other, slowly |  | 500/s | 400 - 600 | 2.0 x |",
		"| other, crawling |  | 10/s | 10 - 10 |  |",
		"| broken |  | skipped |",
		"skipped: broken: no such thing",
		"| other |  | 100 us | 100 - 100 | 2.0 x | 50 us | 50 - 50 | 0.5 x |",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no line %q in\n%s", want, out.String())
		}
	}
}

// RocketMQ's durability is set in its broker's configuration, and all its files are in the temporary directory.
func TestRocketFiles(t *testing.T) {
	for flushed, want := range map[bool]string{false: "flushDiskType=ASYNC_FLUSH\n", true: "flushDiskType=SYNC_FLUSH\n"} {
		files := rocketFiles("/here", "jobs", flushed)
		if broker := files["broker.conf"]; !strings.Contains(broker, want) || !strings.Contains(broker, "storePathRootDir=/here/store\n") {
			t.Errorf("flushed %v: the broker's file is\n%s", flushed, broker)
		}
		for _, name := range []string{"conf/rmq-proxy.json", "store/config/topics.json"} {
			if !json.Valid([]byte(files[name])) {
				t.Errorf("%s is not JSON:\n%s", name, files[name])
			}
		}
	}
}

// Services are forbidden only while packages are installed. An administrator's existing policy stays unchanged.
func TestForbidServices(t *testing.T) {
	path := filepath.Join(t.TempDir(), "policy-rc.d")
	allow, err := forbidServices(path)
	if err != nil {
		t.Fatal(err)
	}
	var exit *exec.ExitError
	if err := exec.Command(path, "any", "start").Run(); !errors.As(err, &exit) || exit.ExitCode() != 101 {
		t.Errorf("the policy says %v, not 101", err)
	}
	if err := allow(); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the policy stayed: %v", err)
	}
	if err := os.WriteFile(path, []byte("theirs"), 0o600); err != nil {
		t.Fatal(err)
	}
	if allow, err = forbidServices(path); err != nil {
		t.Fatal(err)
	}
	if err := allow(); err != nil {
		t.Fatal(err)
	}
	if kept, _ := os.ReadFile(path); string(kept) != "theirs" {
		t.Errorf("the administrator's policy is now %q", kept)
	}
}

// A broker that has lost a message, or has one too many, fails the run.
func TestSettled(t *testing.T) {
	for left, fails := range map[int64]bool{3: false, 2: true, 4: true} {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		b := &run{broker: countingBroker{n: left}}
		b.sent.Store(10)
		b.taken.Store(7)
		if err := b.settled(ctx); (err != nil) != fails {
			t.Errorf("10 sent, 7 settled, %d left: %v", left, err)
		}
		cancel()
	}
}

// instantPeer delivers each message as soon as it is posted. One post blocks for a while before that.
type instantPeer struct {
	producer
	schedule *schedule
	stall    time.Duration
	numPosts int
}

func (p *instantPeer) flush() error { return nil }

func (p *instantPeer) post(bodies [][]byte) error {
	if p.numPosts++; p.numPosts == p.schedule.ticks/2 {
		time.Sleep(p.stall)
	}
	for _, body := range bodies {
		p.schedule.came(body)
	}
	return nil
}

func TestLatencyIncludesAStallButNotALateTimer(t *testing.T) {
	const oversleep = 2500 * time.Microsecond // more than a tick
	for _, stall := range []time.Duration{0, 200 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			s := newSchedule(time.Now(), 20_000, time.Second)
			s.sleep = func(_ context.Context, d time.Duration) error {
				time.Sleep(d + oversleep)
				return nil
			}
			err := new(run).pace(t.Context(), s, &instantPeer{schedule: s, stall: stall}, [][]byte{make([]byte, 8)})
			// A fifth of the messages are due during the stall, so the 90th percentile has waited for half of it.
			p50, p90 := time.Duration(s.histogram.ValueAtQuantile(50)), time.Duration(s.histogram.ValueAtQuantile(90))
			if err != nil || p50 > time.Microsecond || (p90-stall/2).Abs() > stall/20+time.Microsecond {
				t.Errorf("with a stall of %v: p50 %v, p90 %v, error %v", stall, p50, p90, err)
			}
		})
	}
}

// At a fixed rate, no latency is reported for a peer that is behind when sending ends.
func TestKeptUp(t *testing.T) {
	began := time.Now()
	const rate = 20_000
	s := newSchedule(began, rate, 10*time.Second) // and a tenth of it to warm up
	for _, c := range []struct {
		after   time.Duration
		waiting int64
		keeps   bool
	}{
		{11 * time.Second, 0, true},
		{11*time.Second + 900*time.Millisecond, rate - 1, true},
		{12*time.Second + time.Millisecond, 0, false},
		{11 * time.Second, rate, false},
	} {
		if err := s.keptUp(began.Add(c.after), c.waiting); (err == nil) != c.keeps {
			t.Errorf("all confirmed after %v, %d waiting: %v", c.after, c.waiting, err)
		}
	}
}

// A stretch is no longer than the run, because a slow peer would otherwise need minutes for one.
func TestStretches(t *testing.T) {
	const rate = 2000 // messages taken a second
	b := &run{broker: swallowingBroker{}, w: workload{size: 8}, dir: t.TempDir(), seconds: time.Second}
	var stretches []int64
	all, c, err := b.stretches(t.Context(), func(_ context.Context, n int64) (cost, error) {
		stretches = append(stretches, n)
		return cost{took: time.Duration(n) * time.Second / rate, client: time.Duration(n)}, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	var sum int64
	for _, n := range stretches[1:] { // the first one warms up
		sum += n
		if n > rate {
			t.Errorf("a stretch of %d messages for a run of a second at %d/s", n, rate)
		}
	}
	if all != sum || c.client != time.Duration(sum) || c.took < b.seconds || b.sent.Load() != sum+stretches[0] {
		t.Errorf("%d messages, cost %+v, %d sent; the stretches were %v", all, c, b.sent.Load(), stretches)
	}
}

// swallowingBroker confirms everything and keeps nothing.
type swallowingBroker struct{ broker }

func (swallowingBroker) producer(context.Context, string, string) (producer, error) {
	return swallowingBroker{}, nil
}
func (swallowingBroker) post([][]byte) error { return nil }
func (swallowingBroker) flush() error        { return nil }
func (swallowingBroker) one([]byte) error    { return nil }
func (swallowingBroker) close()              {}

type countingBroker struct {
	broker
	n int64
}

func (b countingBroker) left(context.Context, string) (int64, bool, error) { return b.n, true, nil }

// Every installed peer delivers each message exactly once, and reports that, with each of its methods.
func TestRoundTrip(t *testing.T) {
	dir := t.TempDir()
	me := ours{program: dir + "/leasemq"}
	if err := build("../..", me.program); err != nil {
		t.Fatal(err)
	}
	for _, p := range append([]peer{me}, everyPeer()...) {
		t.Run(p.name(), func(t *testing.T) {
			if why := p.missing(); why != "" {
				t.Skip(why)
			}
			done := map[string]bool{}
			for _, w := range workloads() {
				if w.id != "send" && w.id != "send-flushed" && w.id != "consume" && w.id != "both" {
					continue
				}
				w.batches = []int{postWindow}
				for _, way := range p.ways(w) {
					if !done[way] {
						roundTrip(t, p, way)
					}
					done[way] = true
				}
			}
		})
	}
}

func roundTrip(t *testing.T, p peer, way string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	running, err := p.start(ctx, t.TempDir(), false)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := running.stop(); err != nil {
			t.Error(err)
		}
	}()
	if err := running.prepare(ctx, queueName); err != nil {
		t.Fatal(err)
	}
	sender, err := running.producer(ctx, queueName, way)
	if err != nil {
		t.Fatal(err)
	}
	defer sender.close()
	const messages = 1000
	sent := make(map[string]bool)
	for i := range messages {
		body := strings.Repeat("x", 100) + string(rune('a'+i%26)) + string(rune(i+1000))
		sent[body] = true
		if err := sender.post([][]byte{[]byte(body)}); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(sender.flush(), sender.one([]byte("last"))); err != nil {
		t.Fatal(err)
	}
	sent["last"] = true
	waiting := &run{broker: running}
	waiting.sent.Store(messages + 1)
	if err := waiting.settled(ctx); err != nil {
		t.Errorf("%s: %v", way, err)
	}
	taker, err := running.consumer(ctx, queueName, way)
	if err != nil {
		t.Fatal(err)
	}
	defer taker.close()
	takesEachOnce(t, taker.drain, way, sent)
}

// takesEachOnce consumes and acks messages until as many have arrived as were sent.
func takesEachOnce(t *testing.T, drain func(context.Context, func([]byte)) error, way string, sent map[string]bool) {
	t.Helper()
	taking, enough := context.WithTimeout(t.Context(), 2*time.Minute)
	defer enough()
	counting, taken := counted(int64(len(sent)), enough)
	came := make(chan string, 2*len(sent))
	err := drain(taking, func(body []byte) {
		came <- string(body)
		counting(body)
	})
	close(came)
	strange := 0
	for body := range came {
		if !sent[body] {
			strange++
		}
		delete(sent, body)
	}
	if err != nil || len(sent) > 0 || strange > 0 {
		t.Errorf("%s: %v; %d taken, %d missing, %d twice or never sent", way, err, taken.Load(), len(sent), strange)
	}
}
