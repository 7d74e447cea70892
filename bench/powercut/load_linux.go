package main

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/bench/powercut/internal/disk"
	"github.com/leasemq/leasemq/internal/bench/drill"
)

const (
	cutsPerSeries = 30
	// maxSkip is the most requests that a disk serves between an event and the cut that is aimed at it. A roll-over, a
	// snapshot or a deletion takes fewer.
	maxSkip = 40
	// minAcksWithBlocks is the number of acks from which a series must have stored and delivered blocks. Few early cuts
	// may leave no time for that.
	minAcksWithBlocks = 1000
	// minAcksWithMembers is the number from which it must also have had retried members and dead members.
	minAcksWithMembers = 20_000
	// storeFailed is the exit code of a broker whose disk has failed.
	storeFailed = 3
)

// load is a series in which brokers serve traffic.
type load struct {
	*series
	ledger        drill.Ledger
	blocks        blockSamples
	traffic       *traffic
	target        int // the disk and broker at which this round aims
	startRequests int // how many requests the last complete start has made
}

// An aim starts the brokers, and returns at the moment for a cut.
type aim struct {
	name  string
	reach func(*load, context.Context) error
}

var aims = []aim{
	{"traffic", (*load).reachTraffic},
	{"roll-over", func(l *load, ctx context.Context) error { return l.reachEvent(ctx, rollOver) }},
	{"snapshot", func(l *load, ctx context.Context) error { return l.reachEvent(ctx, snapshot) }},
	{"deletion", func(l *load, ctx context.Context) error { return l.reachEvent(ctx, deletion) }},
	{"busy-index", (*load).reachBusyIndex},
	{"recovery", (*load).reachRecovery},
	{"shutdown", (*load).reachShutdown},
	{"failed-disk", (*load).reachFailedDisk},
	{"failed-write", (*load).reachFailedWrite},
}

func aimNames() (names []string) {
	for _, a := range aims {
		names = append(names, a.name)
	}
	return names
}

// An event is the beginning of some work of a broker, as inotify sees it in a subdirectory of the data directory.
type event struct {
	name, dir string
	mask      uint32
}

var (
	rollOver = event{"a roll-over", "log", unix.IN_CREATE}
	snapshot = event{"a snapshot", "snapshots", unix.IN_CREATE}
	deletion = event{"the deletion of a segment", "log", unix.IN_DELETE}
)

// runLoad cuts the power under one broker or a cluster at each aim in turn. It then drains the group and consults the
// ledger.
func (s *series) runLoad(ctx context.Context, fileSystem string, nodes int) (summary string, err error) {
	l := &load{series: s}
	defer l.stopTraffic()
	if err := l.setUp(ctx, fileSystem, nodes); err != nil {
		return "", err
	}
	var turn []aim
	for n := min(cutsPerSeries, s.cuts-sum(s.counts)); n > 0; n-- {
		if len(turn) == 0 {
			turn = slices.DeleteFunc(slices.Clone(aims), func(a aim) bool { return !slices.Contains(s.aims, a.name) })
			s.random.Shuffle(len(turn), func(i, j int) { turn[i], turn[j] = turn[j], turn[i] })
		}
		a := turn[0]
		turn, l.target = turn[1:], s.random.IntN(nodes)
		if err := l.round(ctx, a); err != nil {
			return "", fmt.Errorf("aim %s: %w", a.name, err)
		}
	}
	if err := l.finish(ctx); err != nil {
		return "", fmt.Errorf("after the last cut: %w", err)
	}
	v := l.ledger.Verdict()
	summary = fmt.Sprintf("%d sends and %d acks confirmed, %d lost, %d delivered after their ack", v.Acknowledged, v.Acked, v.Lost, v.AfterAck)
	if v.Broken() {
		return "", fmt.Errorf("%s, %d damaged, %d delivered twice under one token", summary, v.Damaged, v.TwiceGranted)
	}
	if v.Acked < minAcksWithBlocks {
		return summary, nil
	}
	use := &l.blocks.use
	summary += fmt.Sprintf("; with blocks, of whose members with keys %d were retried and %d dead", use.Retried, use.Dead)
	if v.Acked < minAcksWithMembers {
		return summary, use.Check()
	}
	return summary, use.CheckMembers()
}

func (l *load) setUp(ctx context.Context, fileSystem string, nodes int) error {
	// The limits are small, so that the brokers constantly roll over, take snapshots and delete segments.
	segment := []string{"64KiB", "256KiB"}[l.random.IntN(2)]
	err := l.configure(nodes, "--segment-size", segment, "--snapshot-every", "512KiB", "--retention-size", "2MiB")
	if err = cmp.Or(err, l.format(fileSystem, nodes)); err != nil {
		return err
	}
	if err := l.boot(ctx); err != nil {
		return err
	}
	if _, err := l.leasemq(ctx, "topic", "create", topic, "--queues", "2"); err != nil {
		return err
	}
	if _, err := l.leasemq(ctx, "group", "create", group, "--topic", topic, "--back-off-min", "10ms", "--back-off-max", "10ms"); err != nil {
		return err
	}
	return l.shutDown(ctx)
}

func (l *load) round(ctx context.Context, a aim) error {
	if err := a.reach(l, ctx); err != nil {
		return err
	}
	err := l.cut(a.name)
	l.stopTraffic()
	if err != nil {
		return err
	}
	return l.verify(ctx)
}

// finish drains the group. In a cluster, it also checks the commands that need a cluster.
func (l *load) finish(ctx context.Context) error {
	if err := l.boot(ctx); err != nil {
		return err
	}
	if err := drain(ctx, l.addr(), &l.ledger, &l.blocks); err != nil {
		return fmt.Errorf("cannot drain the group: %w", err)
	}
	if err := cmp.Or(l.shutDown(ctx), l.checkNodeLogs(), l.verify(ctx)); err != nil || len(l.nodes) == 1 {
		return err
	}
	return l.checkClusterCommands(ctx)
}

func (l *load) stopTraffic() {
	if l.traffic != nil {
		l.traffic.stop()
	}
}

// serve starts the brokers and the traffic, and returns when a send has been confirmed.
func (l *load) serve(ctx context.Context, consume bool) (err error) {
	l.startRequests, err = l.countRequests(l.target, func() error {
		if err := l.boot(ctx); err != nil {
			return err
		}
		l.traffic = startTraffic(ctx, l.addr(), &l.ledger, &l.blocks, l.random.Uint64(), consume)
		return await(ctx, "the first confirmed send", l.traffic.confirmed, l.nodes...)
	})
	return err
}

// holdWithin holds the disks at one of the target's next n requests.
func (l *load) holdWithin(ctx context.Context, n int) error {
	held, err := l.arm(disk.Trap{Disk: l.target, Skip: l.random.IntN(n)})
	if err != nil {
		return err
	}
	return await(ctx, "a write", held, l.nodes...)
}

// holdAt holds the disks shortly after the target's next event.
func (l *load) holdAt(ctx context.Context, e event) error {
	happened, stop, err := watch(filepath.Join(l.dataDir(l.target), e.dir), e.mask)
	if err != nil {
		return err
	}
	defer stop()
	if err := await(ctx, e.name, happened, l.nodes...); err != nil {
		return err
	}
	return l.holdWithin(ctx, 1+l.random.IntN(maxSkip)) // early requests are more likely
}

// reachTraffic runs no consumer, so the ledger notices any confirmed send that the cut loses.
func (l *load) reachTraffic(ctx context.Context) error {
	if err := l.serve(ctx, false); err != nil {
		return err
	}
	return l.holdWithin(ctx, 5*maxSkip)
}

func (l *load) reachEvent(ctx context.Context, e event) error {
	if err := l.serve(ctx, true); err != nil {
		return err
	}
	return l.holdAt(ctx, e)
}

// reachBusyIndex returns during a snapshot, after so many sends that a broker in mapped mode has mapped its index files.
func (l *load) reachBusyIndex(ctx context.Context) error {
	if err := l.serve(ctx, true); err != nil {
		return err
	}
	l.traffic.maxBodyBytes.Store(smallBodyBytes)
	if err := await(ctx, "busy queues", l.traffic.busy, l.nodes...); err != nil {
		return err
	}
	if err := awaitMappedIndex(ctx, l.nodes[l.target]); err != nil {
		return err
	}
	return l.holdAt(ctx, snapshot)
}

// awaitMappedIndex waits until a broker has mapped an index file, unless the broker is in staged mode.
func awaitMappedIndex(ctx context.Context, broker *process) error {
	if !slices.Contains(broker.cmd.Args, "mapped") {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, patience, fmt.Errorf("waited %v for a mapped index file", patience))
	defer cancel()
	for ctx.Err() == nil {
		maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", broker.cmd.Process.Pid))
		if err != nil || strings.Contains(string(maps), "/queues/") {
			return err
		}
		time.Sleep(10 * time.Millisecond)
	}
	return context.Cause(ctx)
}

// reachRecovery interrupts a start. The traffic makes sure that the trap springs even if this start is a short one.
func (l *load) reachRecovery(ctx context.Context) error {
	held, err := l.arm(disk.Trap{Disk: l.target, Skip: l.random.IntN(max(l.startRequests, 1))})
	if err = cmp.Or(err, l.startNodes()); err != nil {
		return err
	}
	l.traffic = startTraffic(ctx, l.addr(), &l.ledger, &l.blocks, l.random.Uint64(), true)
	return await(ctx, "a write", held, l.nodes...)
}

// reachShutdown returns during a graceful shutdown, or at its end.
func (l *load) reachShutdown(ctx context.Context) error {
	if err := l.serve(ctx, true); err != nil {
		return err
	}
	node := l.nodes[l.target]
	node.signal(syscall.SIGTERM)
	_, err := l.holdBeforeExit(ctx, node, disk.Trap{Disk: l.target, Skip: l.random.IntN(2 * maxSkip)})
	return err
}

// reachFailedDisk fails all requests of the target. Its broker must say so and exit.
func (l *load) reachFailedDisk(ctx context.Context) error {
	if err := l.serve(ctx, true); err != nil {
		return err
	}
	node, idle := l.nodes[l.target], l.random.IntN(2) == 0
	if idle {
		l.stopTraffic()
	} else if err := l.holdAt(ctx, rollOver); err != nil {
		return err
	}
	if err := l.call("Fail", disk.Failure{Disk: l.target, Requests: math.MaxInt}); err != nil {
		return err
	}
	if idle { // the file system notices the failure before the broker does, and shuts down
		isWritable(l.path(l.target))
		l.traffic = startTraffic(ctx, l.addr(), &l.ledger, &l.blocks, l.random.Uint64(), true)
	}
	if err := await(ctx, "the exit of the broker on the failed disk", node.done); err != nil {
		return err
	}
	if node.exitCode() != storeFailed {
		return node.endError()
	}
	return nil
}

// reachFailedWrite fails one request during a snapshot, and kills the broker before it can react. The next broker finds
// pages in the page cache that the disk lacks. The power fails once that broker has relied on them for a snapshot.
func (l *load) reachFailedWrite(ctx context.Context) error {
	if err := l.reachEvent(ctx, snapshot); err != nil {
		return err
	}
	node := l.nodes[l.target]
	node.signal(syscall.SIGKILL)
	if err := l.call("Fail", disk.Failure{Disk: l.target, Requests: 1}); err != nil {
		return err
	}
	if err := cmp.Or(await(ctx, "the end of a killed broker", node.done), l.checkNodeLogs()); err != nil {
		return err
	}
	l.stopTraffic()
	if !isWritable(l.path(l.target)) {
		return nil // the request belonged to the file system's journal
	}
	node, err := l.startNode(l.target)
	if err != nil {
		return err
	}
	l.nodes[l.target] = node
	if err := await(ctx, "the start of a broker", node.listening, l.nodes...); err != nil {
		return err
	}
	return l.shutDown(ctx)
}

// isWritable reports whether a new file in dir can be made durable.
func isWritable(dir string) bool {
	f, err := os.CreateTemp(dir, "probe")
	if err != nil {
		return false
	}
	return cmp.Or(f.Sync(), f.Close(), os.Remove(f.Name())) == nil
}
