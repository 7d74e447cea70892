package drill

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

const (
	roundsTopic  = "orders"
	roundsQueues = 8

	// leastTraffic and mostTraffic bound the random time from the clients' recovery until the next kill.
	leastTraffic = 50 * time.Millisecond
	mostTraffic  = 1500 * time.Millisecond

	// Segments and snapshot intervals are small, so that the broker constantly takes snapshots, deletes segments and
	// copies leased messages forward. Kills then hit these operations too.
	roundsSegment   = "4MiB"
	roundsSnapshots = "4MiB"
	roundsRetention = "20s"
	roundsSize      = "12MiB"
	// mostBacklog is the backlog of a group at which the producers wait, because a backlog keeps its log from being
	// deleted.
	mostBacklog = 20_000
	// mostLogBytes bounds the size of the log with that backlog. It allows for retention, which rechecks a needed
	// segment only every ten seconds, and for the lag of the two snapshots that must cover a deleted segment.
	mostLogBytes = 128 << 20

	// minDeathsWithMembers is the number of deaths from which a run must have had dead members of blocks with keys. A
	// quarter of the messages are such members.
	minDeathsWithMembers = 100
)

// RoundsOptions configure Rounds.
type RoundsOptions struct {
	Program   string // the broker's binary, which also verifies the log at the end
	Dir       string // the data directory for all rounds
	Rounds    int
	Seed      uint64 // the seed of the random choices
	Producers int
	Consumers int          // consumers of the group "workers"; the group "keepers" has one
	Say       func(string) // receives progress messages
	BrokerLog io.Writer    // receives the log of all runs of the broker; may be nil

	// Standby adds a standby, which is also killed at random times. In the end, its copy must equal the broker's data.
	// It writes to the directory Dir + "-standby".
	Standby bool
}

// RoundsReport is the result of Rounds.
type RoundsReport struct {
	Rounds int    `json:"rounds"`
	Seed   uint64 `json:"seed"`

	Workers       Verdict        `json:"workers"` // the group with short leases
	WorkerLeases  RegrantVerdict `json:"worker_leases"`
	Keepers       Verdict        `json:"keepers"` // the group that holds some leases for a long time
	KeeperLeases  RegrantVerdict `json:"keeper_leases"`
	WorkerEndings EndingVerdict  `json:"worker_endings"`
	KeeperEndings EndingVerdict  `json:"keeper_endings"`
	SessionsLost  uint64         `json:"sessions_lost"` // sessions that ended without being closed
	LeftOver      bool           `json:"left_over"`     // a group did not drain; the rest counts as lost
	LogVerify     string         `json:"log_verify"`    // "ok", the findings, or "" without that command
	LogVerifyFail bool           `json:"log_verify_failed"`
	Standby       string         `json:"standby,omitempty"` // "ok", what is wrong with its copy, or "" without one

	// The time from a kill until a call that began after it succeeded.
	OutageMedianMs float64 `json:"outage_median_ms"`
	OutageMaxMs    float64 `json:"outage_max_ms"`
	// The time from the start of the process until it logged that it listens.
	StartMedianMs float64 `json:"start_median_ms"`
	StartMaxMs    float64 `json:"start_max_ms"`

	LogBytes        []int64 `json:"log_bytes"` // the log's size at each kill and at the end
	LogBytesMax     int64   `json:"log_bytes_max"`
	LogBytesLimit   int64   `json:"log_bytes_limit"`
	Snapshots       uint64  `json:"snapshots"` // summed from the metrics just before each kill
	SegmentsRemoved uint64  `json:"segments_removed"`
	CopiedForward   uint64  `json:"messages_copied_forward"`
	Dropped         uint64  `json:"messages_dropped"`
	Unreadable      uint64  `json:"messages_unreadable"`
	Misfits         uint64  `json:"records_misfit"`
	Seconds         float64 `json:"seconds"`

	Blocks BlockUse `json:"blocks"`
}

// Broken reports whether the broker has violated a guarantee.
func (r *RoundsReport) Broken() bool {
	return r.Workers.Broken() || r.WorkerLeases.Broken() || r.Keepers.Broken() || r.KeeperLeases.Broken() ||
		r.WorkerEndings.Broken() || r.KeeperEndings.Broken() || r.Standby != "" && r.Standby != "ok" ||
		r.SessionsLost+r.Dropped+r.Unreadable+r.Misfits > 0 || r.LeftOver || r.LogVerifyFail || r.LogBytesMax > r.LogBytesLimit
}

// rounds is the state of one Rounds or Long.
type rounds struct {
	o      RoundsOptions
	load   roundsLoad
	began  time.Time // the origin of all recorded times
	report *RoundsReport

	broker          *bench.Child  // changed by kill; in a cluster, a node that runs
	cluster         *childCluster // nil for a single broker
	addr            string
	watcher         *client.Client
	outages, starts []time.Duration

	operator         *operator
	workers, keepers book       // the ledgers of the two groups
	reserving        sync.Mutex // gives a message the same number in both ledgers

	sending context.Context
	stop    context.CancelFunc // cancels sending: producers start no further batch
	ending  context.Context
	end     context.CancelFunc // cancels ending: consumers return
	quiet   atomic.Bool        // all sends are answered; consumers only drain the groups
	first   rig.FirstError

	epoch        atomic.Uint32 // the running broker's epoch; 0 during a restart
	gone         atomic.Int64  // the time of the last kill
	back         atomic.Int64  // the time of the first answer after that kill, or 0
	sends, acks  atomic.Uint64 // confirmed ones
	again        atomic.Uint64 // redeliveries
	sessionsLost atomic.Uint64

	retriedMembers atomic.Uint64 // see BlockUse.Retried
}

// roundsLoad defines the clients' behavior and the failures of a run.
type roundsLoad struct {
	args    func(start int) []string // the flags for each start, from 0
	connect func(ctx context.Context, addr string, n int) ([]*client.Client, error)
	rules   protocol.GroupRules
	topic   client.TopicOptions
	perS    int                                                            // per producer; 0 means sendsPerS
	mayFill bool                                                           // disks fill up, so STORE_FULL is no failure
	prepare func(ctx context.Context, c *client.Client) error              // further setup; may be nil
	produce func(ctx context.Context, c *client.Client, random *rand.Rand) // runs until sending ends
	treat   func(ctx context.Context, h *holder, m *held) (ack bool)       // handles a worker's message
	disturb func(ctx context.Context) error                                // sends end when it returns
	drained func(ctx context.Context) error                                // waits for delays; may be nil
}

// book holds the ledgers of one group.
type book struct {
	Ledger
	leases Regrants
	done   atomic.Uint64 // confirmed or unanswered acks, plus messages that ended without an ack
	empty  chan struct{} // closed when the group was found empty after the last send
	once   sync.Once
}

// behind reports whether the group's backlog exceeds mostBacklog, given the number of sent messages.
func (b *book) behind(sent uint64) bool { return sent > b.done.Load()+mostBacklog }

// known reports whether number belongs to a message.
func (b *book) known(number uint64) bool {
	b.Ledger.mu.Lock()
	defer b.Ledger.mu.Unlock()
	return number < uint64(len(b.entries))
}

// brokerArgs returns the flags for the broker's n-th start. The fsync policy and the I/O mode vary with n: a kill loses
// nothing confirmed under either policy, and both modes write the same files.
func brokerArgs(n int) []string { return append(smallLogArgs(n), "--retention-size", roundsSize) }

// smallLogArgs is brokerArgs without the size limit, so that the log is deleted by age only.
func smallLogArgs(n int) []string {
	return []string{
		"--fsync", []string{"always", "interval"}[n/2%2], "--io", []string{"staged", "mapped"}[n%2],
		"--segment-size", roundsSegment, "--snapshot-every", roundsSnapshots,
		"--retention", roundsRetention,
	}
}

// Rounds runs producers and consumers against a broker, which it repeatedly kills at random times and restarts on the
// same data directory. Some messages fail until they are dead letters, and are then retried or dropped. Others are
// cancelled. In the end, Rounds drains both groups and reports messages that were lost, or delivered again after their
// end or without a cause.
//
// Violations appear in the report. An error means that the run could not produce a result.
func Rounds(ctx context.Context, o RoundsOptions) (report RoundsReport, err error) {
	r := newRounds(o, &report)
	r.load = roundsLoad{
		args: brokerArgs, rules: roundsRules, topic: client.TopicOptions{Queues: roundsQueues},
		connect: connectDirectly,
		produce: r.produce, treat: mistreat, disturb: r.killRounds,
	}
	return report, r.run(ctx)
}

func connectDirectly(ctx context.Context, addr string, n int) ([]*client.Client, error) {
	return rig.DialAll(ctx, addr, rig.Quiet("leasemq crash"), n)
}

func newRounds(o RoundsOptions, report *RoundsReport) *rounds {
	*report = RoundsReport{Seed: o.Seed, LogBytesLimit: mostLogBytes}
	r := &rounds{o: o, began: time.Now(), report: report}
	r.workers.empty, r.keepers.empty = make(chan struct{}), make(chan struct{})
	r.operator = newOperator(r)
	return r
}

// run starts the broker and its clients, and ends them when both groups are empty.
func (r *rounds) run(ctx context.Context) (err error) {
	if r.broker, err = r.startBroker(ctx, ""); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.broker.Kill()) }()
	r.addr = r.broker.Addr
	return r.runClients(ctx)
}

// runClients runs the load against r.addr, shuts the brokers down, and checks their logs.
func (r *rounds) runClients(ctx context.Context) (err error) {
	o := r.o
	ctx, cancel := context.WithCancel(ctx)
	r.sending, r.stop = context.WithCancel(ctx)
	r.ending, r.end = context.WithCancel(ctx)
	var clients []*client.Client
	var working, producing sync.WaitGroup
	defer func() {
		cancel()
		producing.Wait()
		working.Wait()
		rig.CloseAll(clients)
	}()
	if clients, err = rig.DialAll(ctx, r.addr, rig.Quiet("leasemq crash"), 1); err != nil {
		return err
	}
	r.watcher = clients[0]
	others, err := r.load.connect(ctx, r.addr, o.Producers+o.Consumers+1)
	if err != nil {
		return err
	}
	clients = append(clients, others...)
	if err := r.prepare(ctx); err != nil {
		return err
	}
	if err := r.noteEpoch(ctx); err != nil {
		return err
	}
	var standby *roundsStandby
	if o.Standby {
		standby = r.startStandby(ctx)
		defer standby.kill()
	}
	r.operator.addr = r.addr
	producing.Go(func() { r.operator.work(ctx) })
	for i, c := range others {
		random := rand.New(rand.NewPCG(o.Seed, uint64(i)))
		switch {
		case i < o.Producers:
			producing.Go(func() { r.load.produce(ctx, c, random) })
		case i < o.Producers+o.Consumers:
			working.Go(func() { r.work(ctx, c, random) })
		default:
			working.Go(func() { r.keep(ctx, c, random) })
		}
	}
	if err := r.load.disturb(ctx); err != nil {
		return err
	}
	r.stop()
	producing.Wait()
	if r.load.drained != nil {
		if err := r.load.drained(ctx); err != nil {
			return err
		}
	}
	r.quiet.Store(true)
	o.Say("no more sends; consumers process the remaining messages")
	r.report.LeftOver = !r.awaitEmpty(ctx)
	r.addMetrics(ctx)
	r.end()
	working.Wait()
	if err := errors.Join(r.first.Get(), ctx.Err(), r.operator.listLast(ctx)); err != nil {
		return err
	}
	if o.Standby {
		if r.report.Standby, err = standby.compare(ctx); err != nil {
			return err
		}
	}
	brokers := []*bench.Child{r.broker}
	if r.cluster != nil {
		brokers = r.cluster.nodes
	}
	for _, b := range brokers {
		if err := b.Stop(rig.StopPatience); err != nil {
			return err
		}
		if !r.report.LogVerifyFail {
			r.report.LogVerify, r.report.LogVerifyFail = verifyLog(ctx, o.Program, b.Dir)
		}
	}
	r.sum()
	r.report.Blocks.Retried, r.report.Blocks.Dead = r.retriedMembers.Load(), uint64(len(r.operator.deadMembers))
	switch {
	case r.report.Broken():
		return nil // the violation matters more
	case r.report.WorkerEndings.Died < minDeathsWithMembers:
		return r.report.Blocks.Check()
	}
	return r.report.Blocks.CheckMembers()
}

// killRounds lets traffic run and then kills the broker, o.Rounds times.
func (r *rounds) killRounds(ctx context.Context) error {
	random := rand.New(rand.NewPCG(r.o.Seed, 1<<32))
	for range r.o.Rounds {
		if err := r.traffic(ctx, leastTraffic+time.Duration(random.Int64N(int64(mostTraffic-leastTraffic)))); err != nil {
			return err
		}
		if err := r.kill(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (r *rounds) now() time.Duration { return time.Since(r.began) }

func (r *rounds) startBroker(ctx context.Context, listen string) (*bench.Child, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, rig.StartPatience, fmt.Errorf("it took more than %v", rig.StartPatience))
	defer cancel()
	return bench.StartChild(ctx, bench.ChildOptions{Program: r.o.Program, Listen: listen, Dir: r.o.Dir, Args: r.load.args(r.report.Rounds), Log: r.o.BrokerLog})
}

// roundsRules are the rules of both groups. prepare adds limits on attempts for the workers.
var roundsRules = protocol.GroupRules{SessionTimeoutMs: 30_000, BackOffMinMs: 100, BackOffMaxMs: 1000}

// prepare creates the topic and the groups.
func (r *rounds) prepare(ctx context.Context) error {
	if err := r.watcher.CreateTopicWith(ctx, roundsTopic, r.load.topic); err != nil {
		return fmt.Errorf("bench: topic %s: %w", roundsTopic, err)
	}
	for _, group := range []string{workGroup, keepGroup} {
		rules := r.load.rules
		if group == workGroup {
			rules.MaxFailures, rules.MaxExpiries, rules.MaxSessionLosses = mostFailures, mostExpiries, mostLosses
		}
		if err := plumbing.CreateGroup(ctx, r.watcher, group, rules); err != nil {
			return fmt.Errorf("bench: group %s: %w", group, err)
		}
	}
	if r.load.prepare != nil {
		return r.load.prepare(ctx, r.watcher)
	}
	return nil
}

// fail ends the run with err. For an expected full disk, it only pauses the caller.
func (r *rounds) fail(err error) {
	if r.isFull(err) {
		time.Sleep(popAwait) // the caller tries again
		return
	}
	r.first.Set(err)
	r.stop()
	r.end()
}

// isFull reports whether err is a refusal by a disk that was filled on purpose.
func (r *rounds) isFull(err error) bool {
	return r.load.mayFill && errors.Is(err, client.ErrStoreFull)
}

// answered records the success of a call that began at called. The first such call after a kill ends the outage.
func (r *rounds) answered(called time.Duration) {
	if gone := r.gone.Load(); gone > 0 && int64(called) >= gone && r.back.Load() == 0 {
		r.back.CompareAndSwap(0, int64(r.now()))
	}
}

// awaitWork waits until another send and another ack are confirmed, and the last outage has ended.
func (r *rounds) awaitWork(ctx context.Context) error {
	sends, acks := r.sends.Load(), r.acks.Load()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for late := time.Now().Add(rig.StartPatience); ; {
		if r.sends.Load() > sends && r.acks.Load() > acks && (r.gone.Load() == 0 || r.back.Load() != 0) {
			return nil
		}
		select {
		case <-tick.C:
		case <-r.broker.Done():
			return r.broker.EndError()
		case <-r.sending.Done():
			return errors.Join(r.first.Get(), ctx.Err())
		}
		if time.Now().After(late) {
			return fmt.Errorf("bench: %v after a start no client is at work again; the broker's last lines:\n%s", rig.StartPatience, r.broker.LastLines())
		}
	}
}

// traffic waits until the clients are at work, and then lets them run for d.
func (r *rounds) traffic(ctx context.Context, d time.Duration) error {
	if err := r.awaitWork(ctx); err != nil {
		return err
	}
	select {
	case <-time.After(d):
		return nil
	case <-r.broker.Done():
		return r.broker.EndError()
	case <-r.sending.Done():
		return errors.Join(r.first.Get(), ctx.Err())
	}
}

// kill kills the broker, starts it again, and returns when clients are at work.
func (r *rounds) kill(ctx context.Context) error {
	r.addMetrics(ctx)
	r.epoch.Store(0)
	killed := r.now()
	if err := r.broker.Kill(); err != nil {
		return err
	}
	r.back.Store(0)
	r.gone.Store(int64(killed))
	r.report.Rounds++
	began := time.Now()
	again, err := r.startBroker(ctx, r.broker.Addr)
	if err != nil {
		return err
	}
	r.broker, r.starts = again, append(r.starts, time.Since(began))
	if err := r.noteEpoch(ctx); err != nil {
		return err
	}
	if err := r.awaitWork(ctx); err != nil {
		return err
	}
	outage := time.Duration(r.back.Load() - r.gone.Load())
	r.outages = append(r.outages, outage)
	r.o.Say(fmt.Sprintf("%3d  back after %4d ms  %8d sends, %8d acks answered OK, %3d MiB of log", r.report.Rounds, outage.Milliseconds(),
		r.sends.Load(), r.acks.Load(), r.report.LogBytes[len(r.report.LogBytes)-1]>>20))
	return nil
}

// noteEpoch fetches the broker's epoch and stores it in r.epoch.
func (r *rounds) noteEpoch(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, rig.StartPatience)
	defer cancel()
	called := r.now()
	metrics, err := rig.FetchMetrics(ctx, r.watcher)
	if err != nil {
		return err
	}
	r.answered(called)
	r.epoch.Store(uint32(metrics["epoch"]))
	return nil
}

// addMetrics adds the broker's counters and the size of its log to the report. Call it before the broker ends, because
// a restart resets the counters.
func (r *rounds) addMetrics(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, rig.StopPatience)
	defer cancel()
	metrics, err := rig.FetchMetrics(ctx, r.watcher)
	if err != nil {
		r.fail(err)
		return
	}
	r.report.Snapshots += metrics["snapshots_taken"]
	r.report.SegmentsRemoved += metrics["log_segments_removed"]
	r.report.CopiedForward += metrics["messages_copied_forward"]
	r.report.Dropped += metrics["messages_dropped"]
	r.report.Unreadable += metrics["messages_unreadable"]
	r.report.Misfits += metrics["records_misfit"]
	r.report.Blocks.Add(metrics)
	bytes, err := dirBytes(filepath.Join(r.broker.Dir, "log"))
	if err != nil {
		r.fail(err)
	}
	r.report.LogBytes = append(r.report.LogBytes, bytes)
}

// dirBytes returns the total size of the files in dir. It tolerates files that are deleted meanwhile.
func dirBytes(dir string) (n int64, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return 0, fmt.Errorf("bench: %w", err)
	}
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			n += info.Size()
		}
	}
	return n, nil
}

// awaitEmpty waits until both groups were found empty. It returns false on a timeout or if the run has ended.
func (r *rounds) awaitEmpty(ctx context.Context) bool {
	late := time.After(2 * drainPatience)
	for _, b := range []*book{&r.workers, &r.keepers} {
		select {
		case <-b.empty:
		case <-r.ending.Done():
			return false
		case <-ctx.Done():
			return false
		case <-late:
			return false
		}
	}
	return true
}

func (r *rounds) sum() {
	report := r.report
	report.Workers, report.WorkerLeases = r.workers.Verdict(), r.workers.leases.Verdict()
	report.Keepers, report.KeeperLeases = r.keepers.Verdict(), r.keepers.leases.Verdict()
	report.WorkerEndings, report.KeeperEndings = r.workers.Endings.Verdict(), r.keepers.Endings.Verdict()
	report.SessionsLost = r.sessionsLost.Load()
	report.OutageMedianMs, report.OutageMaxMs = medianAndMaxMs(r.outages)
	report.StartMedianMs, report.StartMaxMs = medianAndMaxMs(r.starts)
	report.LogBytesMax = slices.Max(report.LogBytes)
	report.Seconds = r.now().Seconds()
}

func medianAndMaxMs(all []time.Duration) (median, most float64) {
	if len(all) == 0 {
		return 0, 0
	}
	all = slices.Sorted(slices.Values(all))
	return ms(all[len(all)/2]), ms(all[len(all)-1])
}
