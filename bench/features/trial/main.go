//go:build linux

// Command trial runs one row of bench/features against a new broker, and prints the result as JSON. Without -row, it
// lists the rows. It is compiled with each version, so it can use only what the previous release has.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
)

var (
	rowName = flag.String("row", "", "the row to run")
	dataDir = flag.String("data", "", "a new data directory")
	python  = flag.String("python", "python3", "the Python interpreter")
	scale   = flag.Float64("scale", 1, "factor for the number of jobs")
	limit   = flag.Duration("limit", time.Minute, "time limit of the measurement")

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
	type entry struct {
		Name, Plain string
		Jobs        int
	}
	var list []entry
	for _, r := range rows {
		for _, factor := range []int{1, 10} {
			size := fmt.Sprint("/x", factor)
			e := entry{r.name + size, r.plain + size, max(1, int(float64(r.jobs*factor)**scale))}
			if e.Name == *rowName {
				printJSON(runTrial(r, e.Jobs))
				return
			}
			list = append(list, e)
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
	row
	*ledger
	broker   *bench.Child
	client   *client.Client
	producer *client.Producer
	result   result
}

type result struct {
	Took, CPU time.Duration
	IsCut     bool
}

// runTrial returns a result or an error.
func runTrial(r row, numJobs int) any {
	broker, err := bench.StartChild(ctx, bench.ChildOptions{Program: besideSelf("leasemq"), Dir: *dataDir})
	if err != nil {
		return err
	}
	defer broker.Kill()
	go func() {
		t := &trial{row: r, ledger: newLedger(numJobs, r), broker: broker}
		t.client = get(client.Dial(ctx, broker.Addr, client.Options{}))
		t.producer = t.client.Producer(client.ProducerOptions{})
		t.createGroup()
		r.run(t)
		must(t.ledger.check())
		outcomes <- t.result
	}()
	select {
	case outcome := <-outcomes:
		return outcome
	case <-broker.Done():
		return fmt.Errorf("the broker has ended: %s", broker.LastLines())
	case <-time.After(*limit + maxSetUp):
		return fmt.Errorf("the trial has not ended after %v", *limit+maxSetUp)
	}
}

// measure times work. If that exceeds the limit, the trial ends with the result so far.
func (t *trial) measure(work func()) {
	runtime.GC()
	began, cpuBefore := time.Now(), cpuTime(t.broker.PID())
	soFar := func(isCut bool) result { return result{time.Since(began), cpuTime(t.broker.PID()) - cpuBefore, isCut} }
	defer time.AfterFunc(*limit, func() { outcomes <- soFar(true) }).Stop()
	work()
	t.result = soFar(false)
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

// await polls rarely enough that the broker's CPU time does not notice it.
func await(isReached func() bool) {
	for began := time.Now(); !isReached(); {
		time.Sleep(time.Millisecond + time.Since(began)/100)
	}
}
