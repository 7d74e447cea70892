package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

const (
	eventWorkerArg = "event-worker" // like upgradeWorkerArg
	eventTopic     = "events"
	// The workers of both releases share orderedEvents. Each release also reads all events in a group of its own name.
	orderedEvents          = "ordered"
	oldRelease, newRelease = "old", "new"

	eventKeys = 16
	// The keys below pausedEventKeys are paused in orderedEvents before the upgrade.
	pausedEventKeys = 6
	eventBatch      = 2 * eventKeys
	eventBatchEvery = 100 * time.Millisecond
	// A sender waits while this many of its batches have yet to run in orderedEvents, which is the slowest group.
	maxOpenBatches = 2
)

var releases = []string{oldRelease, newRelease}

func init() {
	if len(os.Args) == 4 && os.Args[1] == eventWorkerArg {
		serveEvents(os.Args[2], os.Args[3])
		os.Exit(0)
	}
}

// event is the body of a message. Each sender numbers its events from 0, and uses the keys in turn.
type event struct {
	Sender string `json:"sender"`
	Number int    `json:"number"`
	Note   string `json:"note"`
}

func newEvent(sender string, number int) event {
	return event{sender, number, fmt.Sprintf("order %d has left the warehouse, and arrives in %d days", number, number%7)}
}

func eventKey(number int) string { return fmt.Sprint("tenant-", number%eventKeys) }

// eventRun is a line of the ledger.
type eventRun struct {
	Worker   string `json:"worker"`
	Group    string `json:"group"`
	OrderKey string `json:"order_key"`
	Body     string `json:"body"`
}

// serveEvents appends each job to the ledger before it acks the job. The ledger thus has the jobs of a key in the order
// in which they ran, whichever process ran them.
func serveEvents(release, ledgerPath string) {
	ledger, err := os.OpenFile(ledgerPath, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		log.Fatal(err)
	}
	in, out := bufio.NewScanner(os.NewFile(3, "in")), os.NewFile(4, "out")
	fmt.Fprintf(out, `{"type":"ready","subscriptions":[{"topic":%[1]q,"group":%[2]q,"concurrency":4},`+
		`{"topic":%[1]q,"group":%[3]q,"concurrency":%[4]d}]}`+"\n", eventTopic, orderedEvents, release, 2*eventBatch)
	for in.Scan() {
		var line struct {
			Type string
			Job  int
			eventRun
		}
		if err := json.Unmarshal(in.Bytes(), &line); err != nil {
			log.Fatal(err)
		}
		if line.Type != "job" {
			continue
		}
		line.Worker = release
		if err := json.NewEncoder(ledger).Encode(line.eventRun); err != nil {
			log.Fatal(err)
		}
		fmt.Fprintf(out, `{"type":"done","job":%d}`+"\n", line.Job)
	}
}

// eventLoad is "leasemq send" and "leasemq work" of both releases. The senders send batches of small JSON events with
// the same order keys, of which some are paused.
type eventLoad struct {
	t           *testing.T
	programs    map[string]string // by release
	sites       []string          // the address of the broker, the cluster, or each shard
	sent        map[string]*atomic.Int64
	stopSenders []func()
	stopWorkers []func()

	mu        sync.Mutex // guards the following fields while the senders run
	ledger    *os.File
	unread    []byte // an incomplete line of the ledger
	violation error  // the first one
	// ran has the events that have run.
	ran map[eventInGroup]bool
	// orderedRuns counts the jobs of orderedEvents by the releases of their worker and their sender.
	orderedRuns map[[2]string]int
	paused      map[string]bool // by key
}

type eventInGroup struct {
	group, sender string
	number        int
}

// startEvents returns when events flow. The sites must still run the old release. sendTo are the flags that address them.
func startEvents(t *testing.T, old string, sites []string, sendTo ...string) *eventLoad {
	self, err := os.Executable()
	noError(t, err)
	ledger, err := os.Create(filepath.Join(t.TempDir(), "ledger"))
	noError(t, err)
	t.Cleanup(func() { ledger.Close() })
	l := &eventLoad{
		t: t, programs: map[string]string{oldRelease: old, newRelease: self}, sites: sites, ledger: ledger,
		sent: map[string]*atomic.Int64{oldRelease: {}, newRelease: {}},
		ran:  map[eventInGroup]bool{}, orderedRuns: map[[2]string]int{}, paused: map[string]bool{},
	}
	for _, site := range sites {
		runRelease(t, old, site, "topic create "+eventTopic+" --queues 2")
		for _, group := range []string{oldRelease, newRelease, orderedEvents + " --ordered"} {
			runRelease(t, old, site, fmt.Sprintf("group create %s --topic %s %s", group, eventTopic, lastingRules))
		}
		for key := range pausedEventKeys {
			runRelease(t, old, site, fmt.Sprintf("group key %s %s --pause", orderedEvents, eventKey(key)))
			l.paused[eventKey(key)] = true
		}
	}
	for _, release := range releases {
		l.startWorkers(release)
		l.startSender(release, sendTo)
	}
	l.awaitProgress()
	return l
}

func (l *eventLoad) startSender(release string, sendTo []string) {
	t := l.t
	args := []string{"send", "--topic", eventTopic, "--format", "jsonl", "--timeout", testwait.Limit.String()}
	send := exec.CommandContext(t.Context(), l.programs[release], append(args, sendTo...)...)
	send.Stderr = t.Output()
	input, err := send.StdinPipe()
	noError(t, err, send.Start())
	sending, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		for pace := time.Tick(eventBatchEvery); sending.Err() == nil; <-pace {
			var batch bytes.Buffer
			first := int(l.sent[release].Load())
			if l.isBehind(release, first) {
				continue
			}
			for n := first; n < first+eventBatch; n++ {
				_ = json.NewEncoder(&batch).Encode(map[string]any{"order_key": eventKey(n), "body": newEvent(release, n)})
			}
			if _, err := batch.WriteTo(input); err != nil {
				break // the exit code says why
			}
			l.sent[release].Add(eventBatch)
		}
		input.Close()
		// The exit code 0 confirms every event.
		if err := send.Wait(); err != nil && t.Context().Err() == nil {
			t.Errorf("the %s sender has failed: %v", release, err)
		}
	})
	l.stopSenders = append(l.stopSenders, stop, running.Wait)
}

// isBehind reports whether a sender that has sent so many events must wait.
func (l *eventLoad) isBehind(sender string, sent int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.readLedger()
	ran := l.orderedRuns[[2]string{oldRelease, sender}] + l.orderedRuns[[2]string{newRelease, sender}]
	return (sent-maxOpenBatches*eventBatch)/eventKeys*(eventKeys-pausedEventKeys) >= ran
}

// await waits until the ledger meets a condition, which runs under the lock.
func (l *eventLoad) await(what string, isMet func() bool) {
	l.t.Helper()
	testwait.Until(l.t, what, func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.readLedger()
		return l.violation != nil || isMet()
	})
	l.mu.Lock()
	defer l.mu.Unlock()
	noError(l.t, l.violation)
}

func (l *eventLoad) startWorkers(release string) {
	t := l.t
	for _, site := range l.sites {
		work := exec.CommandContext(t.Context(), l.programs[release], "work", "--addr", site, "--persistent", "--",
			l.programs[newRelease], eventWorkerArg, release, l.ledger.Name())
		work.Stderr = t.Output()
		noError(t, work.Start())
		t.Cleanup(func() { _ = work.Wait() })
		l.stopWorkers = append(l.stopWorkers, func() { noError(t, work.Process.Signal(syscall.SIGTERM), work.Wait()) })
	}
}

func callAndClear(functions *[]func()) {
	for _, f := range *functions {
		f()
	}
	*functions = nil
}

// readLedger checks the new lines of the ledger.
func (l *eventLoad) readLedger() {
	more, err := io.ReadAll(l.ledger)
	l.violation = cmp.Or(l.violation, err)
	text := append(l.unread, more...)
	end := bytes.LastIndexByte(text, '\n') + 1
	l.unread = text[end:]
	for line := range bytes.Lines(text[:end]) {
		if err := l.record(line); err != nil && l.violation == nil {
			l.violation = fmt.Errorf("%w: %s", err, line)
		}
	}
}

func (l *eventLoad) record(line []byte) error {
	var run eventRun
	var e event
	if err := cmp.Or(json.Unmarshal(line, &run), json.Unmarshal([]byte(run.Body), &e)); err != nil {
		return err
	}
	isOrdered := run.Group == orderedEvents
	switch {
	case e != newEvent(e.Sender, e.Number) || run.OrderKey != eventKey(e.Number):
		return errors.New("an event is damaged")
	case l.ran[eventInGroup{run.Group, e.Sender, e.Number}]:
		return errors.New("an event has run again")
	case isOrdered && l.paused[run.OrderKey]:
		return errors.New("an event of a paused key has run")
	case isOrdered && e.Number >= eventKeys && !l.ran[eventInGroup{run.Group, e.Sender, e.Number - eventKeys}]:
		return errors.New("an event has run before the previous one of its key")
	}
	l.ran[eventInGroup{run.Group, e.Sender, e.Number}] = true
	if isOrdered {
		l.orderedRuns[[2]string{run.Worker, e.Sender}]++
	}
	return nil
}

// awaitRuns waits until each group has run the first count events of a sender, except for those of paused keys.
func (l *eventLoad) awaitRuns(sender string, count int) {
	l.t.Helper()
	for _, group := range []string{oldRelease, newRelease, orderedEvents} {
		for n := range count {
			want := eventInGroup{group, sender, n}
			l.await(fmt.Sprintf("the event %+v", want), func() bool {
				return l.ran[want] || group == orderedEvents && l.paused[eventKey(n)]
			})
		}
	}
}

// awaitProgress waits until a further batch of each sender has run, and until each worker has run further ordered jobs
// of each sender.
func (l *eventLoad) awaitProgress() {
	l.t.Helper()
	l.mu.Lock()
	l.readLedger()
	before := maps.Clone(l.orderedRuns)
	l.mu.Unlock()
	for _, sender := range releases {
		l.awaitRuns(sender, int(l.sent[sender].Load())+eventBatch)
		for _, worker := range releases {
			pair := [2]string{worker, sender}
			l.await(fmt.Sprintf("the %s worker runs an event of the %s sender", worker, sender), func() bool {
				return l.orderedRuns[pair] > before[pair]
			})
		}
	}
}

func (l *eventLoad) atEachSite(visit func(*client.Client)) {
	for _, site := range l.sites {
		c, err := client.Dial(l.t.Context(), site, client.Options{DialFor: patience})
		noError(l.t, err)
		visit(c)
		c.Close()
	}
}

// stop ends the senders and workers once the upgraded sites have stored and delivered blocks. The events of the paused
// keys remain.
func (l *eventLoad) stop() {
	t := l.t
	l.atEachSite(func(c *client.Client) {
		// No other load of an upgrade sends batches.
		testwait.Until(t, "blocks", func() bool {
			return statOf(t, c, "messages_stored_in_blocks") >= 2*eventBatch && statOf(t, c, "messages_delivered_in_blocks") > 0
		})
	})
	l.awaitProgress()
	callAndClear(&l.stopSenders)
	l.awaitAllRuns()
	callAndClear(&l.stopWorkers)
	l.atEachSite(func(c *client.Client) {
		t.Logf("%d events were stored in blocks, and %d delivered in them",
			statOf(t, c, "messages_stored_in_blocks"), statOf(t, c, "messages_delivered_in_blocks"))
	})
}

func (l *eventLoad) awaitAllRuns() {
	for sender, sent := range l.sent {
		l.awaitRuns(sender, int(sent.Load()))
	}
}

// finish resumes the paused keys at the given sites. Each release resumes half of them, while only its own workers run.
func (l *eventLoad) finish(sites ...string) {
	t := l.t
	l.sites = sites
	for i, release := range releases {
		l.startWorkers(release)
		l.checkPausedKeys()
		l.awaitAllRuns() // a paused key must not have run
		for key := i; key < pausedEventKeys; key += len(releases) {
			delete(l.paused, eventKey(key))
			flag := map[string]string{oldRelease: "--clear", newRelease: "--resume"}[release]
			for _, site := range sites {
				runRelease(t, l.programs[release], site, strings.Join([]string{"group key", orderedEvents, eventKey(key), flag}, " "))
			}
		}
		l.awaitAllRuns()
		callAndClear(&l.stopWorkers)
	}
	var settled uint64
	l.atEachSite(func(c *client.Client) {
		rows, err := c.Backlog(within(t), client.BacklogFilter{Topic: eventTopic})
		noError(t, err)
		for _, row := range rows {
			if settled += row.Settled; row.Open > 0 {
				t.Errorf("a group still has jobs: %+v", row)
			}
		}
	})
	if l.awaitAllRuns(); settled != uint64(len(l.ran)) {
		t.Errorf("%d jobs are done, but the ledger has %d", settled, len(l.ran))
	}
	t.Logf("the old sender sent %d events and the new one %d; the ordered jobs by worker and sender: %v",
		l.sent[oldRelease].Load(), l.sent[newRelease].Load(), l.orderedRuns)
}

// checkPausedKeys checks that each site reports the paused keys, and has blocked events of at least one of them.
func (l *eventLoad) checkPausedKeys() {
	l.atEachSite(func(c *client.Client) {
		keys, err := c.Keys(within(l.t), orderedEvents)
		noError(l.t, err)
		keys = slices.DeleteFunc(keys, func(k client.Key) bool { return !k.Paused })
		if len(keys) != len(l.paused) || !slices.ContainsFunc(keys, func(k client.Key) bool { return k.Waiting > 0 }) {
			l.t.Fatalf("the paused keys are %+v, want %v with blocked events", keys, l.paused)
		}
	})
}
