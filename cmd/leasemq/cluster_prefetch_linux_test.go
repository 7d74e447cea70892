package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/events"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

const (
	prefetchLedgerEnv = "LEASEMQ_TEST_PREFETCH_LEDGER" // makes the test binary a worker that appends to this file

	prefetchWorkers  = 2
	prefetchHandlers = 6 // of one worker in one group
	prefetchRate     = 1000
	prefetchLease    = 30 * time.Second
	// A round begins and ends with slow jobs. They keep the rated group below half of its rate, and the others reach it.
	jobsPerRound, slowJobsPerEnd = 2000, 200
)

// prefetchGroup is a group that reads the topic of its name.
type prefetchGroup struct {
	name, rules string
	keys        int
	maxPerKey   int // 0 if there is no limit
}

var prefetchGroups = []prefetchGroup{
	{name: "ordered", rules: "--ordered", keys: 50, maxPerKey: 1},
	{name: "limited", rules: "--max-per-key 2", keys: 25, maxPerKey: 2},
	{name: "fair", rules: "--fair", keys: 100},
	{name: "rated", rules: fmt.Sprint("--max-rate ", prefetchRate), keys: 1},
}

// runLine records the start or the end of a handler call.
type runLine struct {
	Group    string
	Job, PID int
	IsEnd    bool  `json:",omitzero"`
	IsIntact bool  `json:",omitzero"` // the body is the one that was sent
	AtUs     int64 `json:",omitzero"`
	// IsLate says that the job may have started over 0.1 s after its grant, because a process or a commit has stalled.
	IsLate bool `json:",omitzero"`
	// HasPrefetched says that the consumer had more jobs than handlers.
	HasPrefetched bool `json:",omitzero"`
}

var prefetchEvents = sync.OnceValue(func() [][]byte { return events.Pool(1500) })

func prefetchBody(job int) []byte {
	return events.Renumber(prefetchEvents()[job%len(prefetchEvents())], job)
}

func init() {
	if path := os.Getenv(prefetchLedgerEnv); path != "" {
		log.Fatal(runPrefetchWorker(path, os.Getenv("LEASEMQ_ADDR")))
	}
}

func runPrefetchWorker(path, addrs string) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	prefetchEvents()
	c, err := client.Dial(context.Background(), addrs, client.Options{DialFor: patience})
	if err != nil {
		return err
	}
	ended, pid := make(chan error), os.Getpid()
	for _, g := range prefetchGroups {
		consumer := c.Consumer(g.name, g.name, client.ConsumerOptions{Workers: prefetchHandlers, Invisible: prefetchLease})
		handle := func(_ context.Context, d *client.Delivery) error {
			now, stats := time.Now(), consumer.Stats()
			job, _ := strconv.Atoi(d.Key())
			body, _ := d.Body()
			err := json.NewEncoder(file).Encode(runLine{
				Group: g.name, Job: job, PID: pid, AtUs: now.UnixMicro(), IsIntact: bytes.Equal(body, prefetchBody(job)),
				IsLate:        d.Deadline().Sub(now) < prefetchLease-100*time.Millisecond,
				HasPrefetched: stats.Sessions == 1 && stats.Popped > stats.Handled+stats.Returned+prefetchHandlers,
			})
			if err != nil {
				return err
			}
			if g.name != "rated" {
				time.Sleep(5 * time.Millisecond)
			} else if (job+slowJobsPerEnd)%jobsPerRound < 2*slowJobsPerEnd {
				time.Sleep(30 * time.Millisecond)
			}
			return json.NewEncoder(file).Encode(runLine{Group: g.name, Job: job, PID: pid, IsEnd: true})
		}
		go func() { ended <- consumer.Run(context.Background(), handle) }()
	}
	return <-ended
}

// Each round sends a backlog to every group, and kills a worker or the leader at a random point of it.
func TestPrefetchingKeepsOrderLimitsAndRatesThroughKills(t *testing.T) {
	testsize.NeedLong(t, "it waits for rates and elections")
	const rounds = 9
	random, nodes := testsize.Rand(t), startCluster(t, devCertificates(t))
	for _, g := range prefetchGroups {
		succeeds(t, "", "topic", "create", g.name, "--queues", "1", "--addr", nodes.addrs())
		succeeds(t, "", append([]string{"group", "create", g.name, "--topic", g.name, "--heartbeats", "realtime",
			"--back-off", "none", "--addr", nodes.addrs()}, strings.Fields(g.rules)...)...)
	}
	var slowAddrs []string
	for _, n := range nodes {
		slowAddrs = append(slowAddrs, forward(t, n.plain, func([]byte) bool {
			time.Sleep(time.Millisecond)
			return false
		}))
	}
	path := filepath.Join(t.TempDir(), "ledger")
	noError(t, os.WriteFile(path, nil, 0o600))
	startWorker := func() (kill func()) {
		worker := exec.Command(os.Args[0])
		worker.Env = append(os.Environ(), prefetchLedgerEnv+"="+path, "LEASEMQ_ADDR="+strings.Join(slowAddrs, ","))
		worker.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		noError(t, worker.Start())
		kill = func() { worker.Process.Kill(); worker.Wait() }
		t.Cleanup(kill)
		return kill
	}
	var killWorker [prefetchWorkers]func()
	for i := range killWorker {
		killWorker[i] = startWorker()
	}
	c, err := client.Dial(t.Context(), nodes.addrs(), client.Options{DialFor: patience})
	noError(t, err)
	defer c.Close()
	sends := c.Producer(client.ProducerOptions{}).NewSendGroup()
	open := func() (jobs int) {
		eventually(t, "the backlog", func() error {
			rows, err := c.Backlog(within(t), client.BacklogFilter{})
			jobs = 0
			for _, row := range rows {
				jobs += int(row.Open)
			}
			return err
		})
		return jobs
	}

	for round := range rounds {
		leader := nodes.leader(t, 0)
		for job := round * jobsPerRound; job < (round+1)*jobsPerRound; job++ {
			for _, g := range prefetchGroups {
				m := client.Message{
					Topic: g.name, Key: strconv.Itoa(job), OrderKey: strconv.Itoa(job % g.keys), Body: prefetchBody(job),
				}
				noError(t, sends.SendAsync(t.Context(), &m, func(_ client.SendResult, err error) {
					if err != nil {
						t.Error(err)
					}
				}))
			}
		}
		noError(t, sends.Wait(within(t)))
		killAt := random.IntN(open() + 1)
		testwait.Until(t, "the time of the kill", func() bool { return open() <= killAt })
		if i := round % (len(killWorker) + 1); i < len(killWorker) {
			killWorker[i]()
			killWorker[i] = startWorker()
		} else {
			noError(t, leader.Kill())
			leader.start(t)
		}
		testwait.Until(t, "the end of the backlog", func() bool { return open() == 0 })
	}

	byGroup := map[string][]runLine{}
	for text := range strings.Lines(read(t, path)) {
		var l runLine
		noError(t, json.Unmarshal([]byte(text), &l))
		byGroup[l.Group] = append(byGroup[l.Group], l)
	}
	for _, g := range prefetchGroups {
		checkRuns(t, g, byGroup[g.name], rounds*jobsPerRound)
	}
	checkStartsPerSecond(t, byGroup["rated"])
}

// checkRuns checks that all jobs of a group have finished, with intact bodies and within the rules of their keys.
func checkRuns(t *testing.T, g prefetchGroup, lines []runLine, jobs int) {
	type call struct{ job, pid int }
	lastLine := map[int]int{} // by process; a call that a kill has cut short ends there
	for i, l := range lines {
		lastLine[l.PID] = i
	}
	running, latest, finished := map[int][]call{}, map[int]int{}, map[int]bool{}
	starts, prefetching := 0, 0
	for i, l := range lines {
		key := l.Job % g.keys
		running[key] = slices.DeleteFunc(running[key], func(c call) bool {
			return lastLine[c.pid] < i || l.IsEnd && c == call{l.Job, l.PID}
		})
		if l.IsEnd {
			finished[l.Job] = true
			continue
		}
		if starts++; l.HasPrefetched {
			prefetching++
		}
		if !l.IsIntact {
			t.Fatalf("%s: job %d has a wrong body", g.name, l.Job)
		}
		if running[key] = append(running[key], call{l.Job, l.PID}); g.maxPerKey > 0 && len(running[key]) > g.maxPerKey {
			t.Fatalf("%s: key %d runs these calls at once: %+v", g.name, key, running[key])
		}
		if previous := l.Job - g.keys; g.name == "ordered" && (l.Job < latest[key] || previous >= 0 && !finished[previous]) {
			t.Fatalf("%s: job %d has started after job %d", g.name, l.Job, latest[key])
		}
		latest[key] = l.Job
	}
	t.Logf("%s: %d jobs had %d starts, of which %d were beside prefetched jobs", g.name, jobs, starts, prefetching)
	if len(finished) != jobs || prefetching == 0 {
		t.Errorf("%s: %d jobs have finished, want all of them and some prefetching", g.name, len(finished))
	}
}

// checkStartsPerSecond checks the busiest second. A rate counts deliveries, so each handler may start one job that was
// delivered just before that second. Prefetching may add nothing to that.
func checkStartsPerSecond(t *testing.T, lines []runLine) {
	var all, punctual []int64
	for _, l := range lines {
		if l.IsEnd {
			continue
		}
		if all = append(all, l.AtUs); !l.IsLate {
			punctual = append(punctual, l.AtUs)
		}
	}
	busiestSecond := func(startsUs []int64) (most int) {
		slices.Sort(startsUs)
		for first, atUs := range startsUs {
			end, _ := slices.BinarySearch(startsUs, atUs+time.Second.Microseconds())
			most = max(most, end-first)
		}
		return most
	}
	most := busiestSecond(punctual)
	t.Logf("the busiest second has %d starts, or %d with the %d late ones",
		most, busiestSecond(all), len(all)-len(punctual))
	if limit := prefetchRate + prefetchWorkers*prefetchHandlers; most > limit {
		t.Errorf("a second has %d starts, want at most %d", most, limit)
	}
}
