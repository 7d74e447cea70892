package drill

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

const (
	crashTopic = "demo"
	crashGroup = "demo"

	// crashLease is short, so that messages whose pop answer was lost in the kill are delivered again before the run
	// ends.
	crashLease = 2 * time.Second
	crashAwait = 250 * time.Millisecond
	// crashPopMax is larger than a producer's batch, so that consumers catch up after the outage.
	crashPopMax = 256
	// drainPatience is how long the group may take to become empty at the end. It is far longer than a lease and the
	// back-off after it.
	drainPatience = 15 * time.Second

	crashBodyBytes = 4 + 8 + 8 // the minimum size of a body
)

// CrashOptions configure Crash.
type CrashOptions struct {
	Broker    bench.ChildOptions // its Dir is kept across the kill
	Queues    int
	Producers int           // each has one batch in flight
	Consumers int           // each pops and acks one batch at a time
	Batch     int           // messages per send
	Size      int           // bytes per body
	Before    time.Duration // how long traffic runs before the kill
	After     time.Duration // how long traffic runs after the restart
	Say       func(string)  // receives events, and the progress every half second
}

// CrashReport is the result of Crash. Latencies run from before a send until the message's first delivery, and include
// the outage.
type CrashReport struct {
	Verdict
	MessagesPerS float64 `json:"msgs_per_s"` // acked messages, over the whole run
	P50          float64 `json:"p50_us"`
	P99          float64 `json:"p99_us"`
	Seconds      float64 `json:"seconds"`
	OutageS      float64 `json:"outage_s"`  // from the kill until clients could connect again
	LeftOver     bool    `json:"left_over"` // the group did not drain; the rest counts as lost
}

// crashRun is the state of one Crash.
type crashRun struct {
	o      CrashOptions
	ledger Ledger
	epoch  time.Time // the origin of the times in the bodies
	sent   context.Context
	stop   context.CancelFunc // cancels sent: producers start no further batch
	empty  context.Context
	drain  context.CancelFunc // cancels empty: the group is drained
	quiet  atomic.Bool        // every send has been answered
	idle   atomic.Int64       // consumers that found the group empty after quiet was set
	last   atomic.Int64       // ns from epoch to the newest ack

	mu        sync.Mutex
	latencies bench.Histogram
	first     rig.FirstError
}

// Crash starts a broker, runs producers and consumers against it, kills it with SIGKILL, and restarts it on the same
// directory and port. After more traffic, it drains the group and reports the verdict of a Ledger.
func Crash(ctx context.Context, o CrashOptions) (CrashReport, error) {
	if o.Size < crashBodyBytes {
		return CrashReport{}, fmt.Errorf("bench: a body of %d bytes, at least %d are needed", o.Size, crashBodyBytes)
	}
	broker, err := bench.StartChild(ctx, o.Broker)
	if err != nil {
		return CrashReport{}, err
	}
	defer func() { broker.Kill() }()
	o.Say(fmt.Sprintf("broker runs as process %d, listens on %s", broker.PID(), broker.Addr))
	o.Broker.Listen = broker.Addr

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	run := &crashRun{o: o, epoch: time.Now()}
	run.sent, run.stop = context.WithCancel(ctx)
	run.empty, run.drain = context.WithCancel(ctx)
	producers, consumers, err := run.start(ctx, broker.Addr)
	if err != nil {
		return CrashReport{}, err
	}
	defer func() {
		cancel()
		producers.Wait()
		consumers.Wait()
	}()
	var report CrashReport
	if err := run.runFor(o.Before); err != nil {
		return report, err
	}
	if broker, err = run.outage(ctx, broker, &report); err != nil {
		return report, err
	}
	if err := run.runFor(o.After); err != nil {
		return report, err
	}
	run.stop()
	producers.Wait()
	run.quiet.Store(true)
	o.Say("no more sends; consumers process the remaining messages")
	report.LeftOver = !run.awaitEmpty(ctx)
	run.drain()
	consumers.Wait()
	if err := errors.Join(run.first.Get(), ctx.Err()); err != nil {
		return report, err
	}
	run.sum(&report)
	o.Say("shutting the broker down gracefully")
	return report, broker.Stop(rig.StopPatience)
}

// start creates the topic and the group, and starts the producers and consumers.
func (run *crashRun) start(ctx context.Context, addr string) (producers, consumers *sync.WaitGroup, err error) {
	clients, err := rig.DialAll(ctx, addr, rig.Quiet("leasemq demo"), run.o.Producers+run.o.Consumers)
	if err != nil {
		return nil, nil, err
	}
	if err = rig.NeedTopic(ctx, clients[0], crashTopic, run.o.Queues); err == nil {
		err = plumbing.CreateGroup(ctx, clients[0], crashGroup, protocol.GroupRules{InvisibleMs: uint32(crashLease.Milliseconds())})
	}
	if err != nil {
		rig.CloseAll(clients)
		return nil, nil, err
	}
	producers, consumers = new(sync.WaitGroup), new(sync.WaitGroup)
	for i, c := range clients {
		if i < run.o.Producers {
			producers.Go(func() {
				defer c.Close()
				run.produce(ctx, c.Producer(client.ProducerOptions{Compression: client.CompressNone}))
			})
			continue
		}
		consumers.Go(func() {
			defer c.Close()
			run.consume(ctx, c)
		})
	}
	return producers, consumers, nil
}

// runFor lets the traffic run for d, and reports the progress every half second.
func (run *crashRun) runFor(d time.Duration) error {
	end := time.NewTimer(d)
	defer end.Stop()
	tick := time.NewTicker(500 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-end.C:
			return run.first.Get()
		case <-run.sent.Done():
			return cmp.Or(run.first.Get(), run.sent.Err())
		case <-tick.C:
			run.sayProgress()
		}
	}
}

func (run *crashRun) sayProgress() {
	// Read the later stages first, so that none seems to be ahead of an earlier one.
	done := run.ledger.acked.Load()
	delivered := run.ledger.delivered.Load()
	sent := run.ledger.reserved()
	run.o.Say(fmt.Sprintf("%5.1f s  %9d sent  %9d delivered  %9d done", time.Since(run.epoch).Seconds(), sent, delivered, done))
}

// outage kills the broker and starts it again.
func (run *crashRun) outage(ctx context.Context, broker *bench.Child, report *CrashReport) (*bench.Child, error) {
	run.o.Say(fmt.Sprintf("kill -9 %d", broker.PID()))
	killed := time.Now()
	if err := broker.Kill(); err != nil {
		return broker, err
	}
	again, err := bench.StartChild(ctx, run.o.Broker)
	if err != nil {
		return broker, err
	}
	outage := time.Since(killed)
	report.OutageS = outage.Seconds()
	run.o.Say(fmt.Sprintf("broker is back after %.2f s as process %d", outage.Seconds(), again.PID()))
	return again, nil
}

// awaitEmpty waits until every consumer has found the group empty. It returns false on a timeout.
func (run *crashRun) awaitEmpty(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, drainPatience)
	defer cancel()
	select {
	case <-run.empty.Done():
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}

func (run *crashRun) sum(report *CrashReport) {
	report.Verdict = run.ledger.Verdict()
	report.P50 = rig.Microseconds(run.latencies.Quantile(0.5))
	report.P99 = rig.Microseconds(run.latencies.Quantile(0.99))
	report.Seconds = time.Duration(run.last.Load()).Seconds()
	report.MessagesPerS = float64(report.Acked) / max(report.Seconds, 1e-9)
}

// appendCrashBody appends a body that consists of a checksum of the rest, the message's number, its send time and
// padding.
func appendCrashBody(b []byte, size int, number uint64, sentAt time.Duration) []byte {
	at := len(b)
	b = append(b, 0, 0, 0, 0)
	b = binary.LittleEndian.AppendUint64(b, number)
	b = binary.LittleEndian.AppendUint64(b, uint64(sentAt))
	for len(b)-at < size {
		b = append(b, byte(number)+byte(len(b)-at))
	}
	binary.LittleEndian.PutUint32(b[at:], codec.Checksum(0, b[at+4:]))
	return b
}

func parseCrashBody(b []byte, size int) (number uint64, sentAt time.Duration, ok bool) {
	if len(b) != size || binary.LittleEndian.Uint32(b) != codec.Checksum(0, b[4:]) {
		return 0, 0, false
	}
	return binary.LittleEndian.Uint64(b[4:]), time.Duration(binary.LittleEndian.Uint64(b[12:])), true
}
