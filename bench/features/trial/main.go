//go:build linux

// Command trial runs one row of bench/features against a new broker, and prints the result as JSON. Without -row, it
// lists the rows. It is compiled with each version, so it can use only what the previous release has, and the
// packages events and meter.
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/meter"
)

var (
	rowName    = flag.String("row", "", "the row to run")
	dataDir    = flag.String("data", "", "a new data directory")
	python     = flag.String("python", "python3", "the Python interpreter")
	scale      = flag.Float64("scale", 1, "factor for the number of jobs")
	limit      = flag.Duration("limit", time.Minute, "time limit of the measurement")
	numNodes   = flag.Int("nodes", 1, "number of nodes")
	bodies     = flag.String("bodies", "random", "random or json")
	bodyBytes  = flag.Int("body-bytes", 200, "the usual size of a body")
	flushCount = flag.String("flush-count", "", "the file of slow.Machine.FlushCount")
	persistent = flag.Bool("persistent", false, "be a persistent process of leasemq work")
	isWorker   = flag.Bool("worker", false, "be a Go worker for another trial")
	released   = flag.String("released", "", "this program, as built with the previous release")

	// ctx never ends, because the end of the process ends a trial and its children.
	ctx = context.Background()
	// outcomes receives the result or the error that ends the trial.
	outcomes = make(chan any)
)

// maxSetUp bounds the parts of a trial that are not measured.
const maxSetUp = 3 * time.Minute

func main() {
	log.SetFlags(0)
	flag.Parse()
	if *persistent {
		servePersistently(action(os.Getenv("ACTION")))
		return
	}
	if *isWorker {
		if err := serveAsWorker(); err != nil {
			log.Fatal(err)
		}
		return
	}
	type row struct {
		Name, Plain  string
		Jobs         int
		NeedsRelease bool // the row needs -released
		IsNew        bool // the previous release lacks its feature
	}
	var list []row
	for _, p := range paths {
		for _, s := range p.rows {
			f, exists := features[s.feature]
			if !exists {
				log.Fatalf("there is no feature %q", s.feature)
			}
			for _, factor := range []int{1, 10} {
				size := fmt.Sprint("/x", factor)
				r := row{
					p.rowName(s.feature) + size, p.plainName() + size, max(1, int(float64(s.jobs*factor)**scale)),
					p.via == previousGo, f.action == book,
				}
				if r.Name == *rowName {
					printJSON(runTrial(p, f, r.Jobs))
					return
				}
				list = append(list, r)
			}
		}
	}
	if *rowName != "" {
		log.Fatalf("there is no row %q", *rowName)
	}
	printJSON(list)
}

func printJSON(value any) {
	if err, failed := value.(error); failed {
		log.Fatal(err)
	}
	if err := json.NewEncoder(os.Stdout).Encode(value); err != nil {
		log.Fatal(err)
	}
}

// trial is one run of a row.
type trial struct {
	feature
	*ledger
	servers
	client     *client.Client
	producer   *client.Producer
	gatewayPID int // 0 without a gateway

	topics  []string
	newBody func(job int) []byte
	ids     []client.MessageID // of the jobs that fill has sent
	busyNs  atomic.Int64       // the time that the handlers have slept
	result  result
}

type result struct {
	Took, CPU          time.Duration
	IsCut              bool
	Flushes, WireBytes int64
	DiskBytes          int64   // what one node stores at the end
	Busy               float64 // the share of the time for which the handlers have slept
}

// runTrial returns a result or an error.
func runTrial(p path, f feature, numJobs int) any {
	t := &trial{feature: f, ledger: newLedger(numJobs, f)}
	defer t.servers.kill()
	go func() {
		t.startServers(p.via == "http")
		t.client = dial(t.addr)
		t.producer = t.client.Producer(client.ProducerOptions{})
		t.setUp()
		p.run(t)
		must(t.ledger.check())
		outcomes <- t.result
	}()
	select {
	case outcome := <-outcomes:
		return outcome
	case <-time.After(*limit + maxSetUp):
		return fmt.Errorf("the trial has not ended after %v", *limit+maxSetUp)
	}
}

// measure times work. If that exceeds the limit, the trial ends with the result so far.
func (t *trial) measure(work func()) {
	runtime.GC()
	flushesBefore, wireBefore := countFlushes(), get(meter.WireBytes())
	began, cpuBefore := time.Now(), t.serverCPU()
	soFar := func(isCut bool) result {
		r := result{Took: time.Since(began), CPU: t.serverCPU() - cpuBefore, IsCut: isCut}
		r.Flushes, r.WireBytes = countFlushes()-flushesBefore, get(meter.WireBytes())-wireBefore
		r.Busy = float64(t.busyNs.Load()) / float64(t.numHandlers()) / float64(r.Took)
		return r
	}
	cut := time.AfterFunc(*limit, func() { outcomes <- soFar(true) })
	work()
	cut.Stop()
	t.result = soFar(false)
	t.result.DiskBytes = get(meter.StoredBytes(*dataDir)) / int64(*numNodes)
}

// countFlushes returns 0 if flushes are not delayed, and so not counted.
func countFlushes() int64 {
	if *flushCount == "" {
		return 0
	}
	return int64(binary.LittleEndian.Uint64(get(os.ReadFile(*flushCount))))
}

func (t *trial) serverCPU() (sum time.Duration) {
	for _, node := range t.nodes {
		sum += cpuTime(node.PID())
	}
	if t.gatewayPID != 0 {
		sum += cpuTime(t.gatewayPID)
	}
	return sum
}

// cpuTime reads the CPU clock of a process, as clock_getcpuclockid(3) names it. The ticks of /proc are too coarse.
func cpuTime(pid int) time.Duration {
	const schedulerClock = 2
	var used unix.Timespec
	must(unix.ClockGettime(int32(^pid<<3|schedulerClock), &used))
	return time.Duration(used.Nano())
}

// besideSelf returns the path of a file that belongs to this program's version.
func besideSelf(name string) string { return filepath.Join(filepath.Dir(os.Args[0]), name) }

// must ends the trial if there is an error. Any goroutine can call it.
func must(err error) {
	if err != nil {
		outcomes <- err
		select {}
	}
}

func get[T any](value T, err error) T {
	must(err)
	return value
}

func expect[T comparable](what string, got, want T) {
	if got != want {
		must(fmt.Errorf("%s: got %v, want %v", what, got, want))
	}
}

// await is for the parts of a trial that are not measured.
func await(isReached func() bool) {
	for !isReached() {
		time.Sleep(10 * time.Millisecond)
	}
}
