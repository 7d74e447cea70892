package drill

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

const (
	restartTopic = "restart"
	restartBody  = 1024
	holdGroup    = "holders"
	probeGroup   = "probes"
	// restartLease is the longest possible lease, so that none expires during the run.
	restartLease = 6 * time.Hour
	// holdClients is how many connections the sessions that hold messages share.
	holdClients = 8
	// nearlyDue is how much of the log between two snapshots is written before the kill, in percent.
	nearlyDue = 95
	// pastDue is enough bytes to pass the next snapshot, since snapshots are at most 1 GiB apart.
	pastDue = 64 << 20
	// redialEvery is the interval between attempts to connect to a starting broker.
	redialEvery = 2 * time.Millisecond
	// restartPatience is a generous timeout for a start with a cold page cache.
	restartPatience = 5 * time.Minute
)

// RestartOptions configure Restart.
type RestartOptions struct {
	Program   string
	Dir       string
	LogBytes  int64
	Unsettled int
	Queues    int
	Sessions  int
	Delayed   int // if not 0, fill the broker with this many delayed messages instead
	Say       func(string)
}

// RestartStart is the result of one start after a kill. Times count from the start of the process.
type RestartStart struct {
	Cache        string   `json:"cache"`        // the state of the page cache: warm or cold
	ReplayBytes  uint64   `json:"replay_bytes"` // log since the newest snapshot at the kill
	ListeningS   float64  `json:"listening_s"`
	FirstAnswerS float64  `json:"first_answer_s"`
	PopAckS      float64  `json:"pop_ack_s"`
	Log          []string `json:"log"` // the broker's log lines about its recovery
}

// RestartReport is the result of Restart.
type RestartReport struct {
	LogBytes   uint64         `json:"log_bytes"`
	Segments   uint64         `json:"segments"`
	Unsettled  uint64         `json:"unsettled"`
	Sessions   uint64         `json:"sessions"`
	Delayed    uint64         `json:"delayed"`
	FillPerS   float64        `json:"fill_msgs_per_s"`
	LeasesPerS float64        `json:"leases_per_s"`
	Starts     []RestartStart `json:"starts"`
}

// Restart fills a data directory through a broker, kills it at the worst moment, and measures how long a start takes.
func Restart(ctx context.Context, o RestartOptions) (report RestartReport, err error) {
	if o.Delayed > 0 {
		return restartDelayed(ctx, o)
	}
	broker, err := startRestart(ctx, o, "", nil)
	if err != nil {
		return report, err
	}
	defer func() { err = errors.Join(err, broker.Kill()) }()
	holders, err := rig.DialAll(ctx, broker.Addr, rig.Quiet("leasemq crash restart"), holdClients)
	if err != nil {
		return report, err
	}
	defer rig.CloseAll(holders)
	if err := fillRestart(ctx, broker.Addr, holders, o, &report); err != nil {
		return report, err
	}
	for i, cache := range []string{"warm", "cold"} {
		if i > 0 { // pass the snapshot that was due, so that the next cycle starts
			if _, err := sendRestart(ctx, broker.Addr, pastDue/restartRecord); err != nil {
				return report, err
			}
		}
		s := RestartStart{Cache: cache}
		if s.ReplayBytes, err = worstMoment(ctx, broker.Addr, o, &report); err != nil {
			return report, err
		}
		if err := broker.Kill(); err != nil {
			return report, err
		}
		rig.CloseAll(holders) // after the kill, or the sessions would release their leases
		if cache == "cold" {
			if s.Cache, err = rig.DropCache(o.Dir); err != nil {
				return report, err
			}
		}
		o.Say("start, cache " + s.Cache)
		if broker, err = measureStart(ctx, broker, o, &s); err != nil {
			return report, err
		}
		report.Starts = append(report.Starts, s)
	}
	return report, nil
}

func startRestart(ctx context.Context, o RestartOptions, listen string, log *bytes.Buffer) (*bench.Child, error) {
	c := bench.ChildOptions{Program: o.Program, Listen: listen, Dir: o.Dir, Args: []string{"--fsync", "interval", "--watermark", "0"}}
	if log != nil {
		c.Log = log
	}
	return bench.StartChild(ctx, c)
}

// fillRestart fills the log, and leases o.Unsettled messages with sessions on the given clients.
func fillRestart(ctx context.Context, addr string, clients []*client.Client, o RestartOptions, report *RestartReport) error {
	watcher := clients[0]
	if err := rig.NeedTopic(ctx, watcher, restartTopic, o.Queues); err != nil {
		return err
	}
	rules := protocol.GroupRules{SessionTimeoutMs: 300_000, HeartbeatMs: 30_000, MaxInvisibleMs: uint32(restartLease.Milliseconds())}
	for _, group := range []string{holdGroup, probeGroup} {
		if err := plumbing.CreateGroup(ctx, watcher, group, rules); err != nil {
			return err
		}
	}
	// Send the messages to be leased first, and the rest of the log afterwards.
	early := uint64(o.Unsettled + o.Unsettled/10)
	o.Say(fmt.Sprintf("%d messages are sent", early))
	if _, err := sendRestart(ctx, addr, early); err != nil {
		return err
	}
	o.Say(fmt.Sprintf("%d messages are leased by %d sessions", o.Unsettled, o.Sessions))
	began := time.Now()
	if err := rig.LeaseAll(ctx, clients, o.Sessions, o.Unsettled, rig.HeldGroup{Group: holdGroup, Topic: restartTopic, Invisible: restartLease}); err != nil {
		return err
	}
	report.LeasesPerS = float64(o.Unsettled) / time.Since(began).Seconds()
	if err := popAndAck(ctx, watcher); err != nil {
		return err
	}
	metrics, err := rig.FetchMetrics(ctx, watcher)
	if err != nil {
		return err
	}
	if left := o.LogBytes - int64(metrics["log_appended"]); left > 0 {
		o.Say(fmt.Sprintf("%.1f GB more of log are written", float64(left)/1e9))
		rate, err := sendRestart(ctx, addr, uint64(left)/restartRecord)
		if err != nil {
			return err
		}
		report.FillPerS = rate.MessagesPerS
	}
	return nil
}

// restartRecord is the approximate size of one message in the log.
const restartRecord = restartBody + 120

func sendRestart(ctx context.Context, addr string, messages uint64) (bench.Rate, error) {
	return bench.Send(ctx, bench.SendOptions{Target: bench.Target{Addr: addr}, Topic: restartTopic, Queues: 1, Size: restartBody, Batch: 64, Producers: 4, Messages: messages})
}

// worstMoment sends until the next snapshot is nearly due, which is when a restart has the most log to replay. It
// returns that amount in bytes.
func worstMoment(ctx context.Context, addr string, o RestartOptions, report *RestartReport) (replay uint64, err error) {
	c, err := client.Dial(ctx, addr, rig.Quiet(""))
	if err != nil {
		return 0, err
	}
	defer c.Close()
	o.Say("the next snapshot comes near")
	for {
		metrics, err := rig.FetchMetrics(ctx, c)
		if err != nil {
			return 0, err
		}
		replay = metrics["log_appended"] - metrics["snapshot_position"]
		distance := metrics["snapshot_next"] - metrics["snapshot_position"]
		near := distance * nearlyDue / 100
		switch {
		case replay < near:
			_, err = sendRestart(ctx, addr, max(1000, (near-replay)/restartRecord))
		case replay >= distance || metrics["log_synced"] < metrics["log_appended"]:
			err = rig.Sleep(ctx, workStep) // the snapshot is being taken, or the disk is behind
		case metrics["leases"] < uint64(o.Unsettled):
			err = fmt.Errorf("bench: sessions hold %d messages before the kill, not %d", metrics["leases"], o.Unsettled)
		default:
			report.Segments, report.LogBytes = metrics["log_segments"], metrics["log_appended"]-metrics["log_first"]
			report.Unsettled, report.Sessions = metrics["leases"]+metrics["messages_waiting"], metrics["sessions"]
			return replay, nil
		}
		if err != nil {
			return 0, err
		}
	}
}

// popAndAck pops one message with a new session and acks it.
func popAndAck(ctx context.Context, c *client.Client) error {
	s, err := c.Register(ctx, probeGroup, client.RegisterOptions{})
	if err != nil {
		return err
	}
	batch, err := s.Pop(ctx, client.PopOptions{Topic: restartTopic, Await: time.Minute})
	if err != nil {
		return fmt.Errorf("bench: pop: %w", err)
	}
	if len(batch.Deliveries) != 1 {
		return errors.New("bench: a pop got nothing")
	}
	if _, err := s.Ack(ctx, batch.Deliveries...); err != nil {
		return fmt.Errorf("bench: ack: %w", err)
	}
	return s.Close(ctx)
}

// measureStart restarts the broker, and measures the time until it listens, answers a request, and completes a pop and
// an ack.
func measureStart(ctx context.Context, broker *bench.Child, o RestartOptions, s *RestartStart) (*bench.Child, error) {
	ctx, cancel := context.WithTimeout(ctx, restartPatience)
	defer cancel()
	type started struct {
		child *bench.Child
		err   error
		after time.Duration
	}
	var log bytes.Buffer // the child's log
	up := make(chan started, 1)
	began := time.Now()
	go func() {
		c, err := startRestart(ctx, o, broker.Addr, &log)
		up <- started{c, err, time.Since(began)}
	}()
	c, err := dialWhenUp(ctx, broker.Addr)
	if err == nil {
		_, err = c.ListTopics(ctx)
		s.FirstAnswerS = time.Since(began).Seconds()
	}
	if err == nil {
		err = popAndAck(ctx, c)
		s.PopAckS = time.Since(began).Seconds()
	}
	if c != nil {
		c.Close()
	}
	child := <-up
	if child.err != nil {
		return broker, child.err
	}
	s.ListeningS = child.after.Seconds()
	s.Log = linesWith(child.child.LastLines(), "snapshot loaded", "recovered", "rebuil")
	return child.child, err
}

// dialWhenUp retries until it can connect to addr, or until ctx ends.
func dialWhenUp(ctx context.Context, addr string) (*client.Client, error) {
	for {
		c, err := client.Dial(ctx, addr, rig.Quiet(""))
		if err == nil || rig.Sleep(ctx, redialEvery) != nil {
			return c, err
		}
	}
}

// linesWith returns the lines of text that contain any of the words.
func linesWith(text string, words ...string) (lines []string) {
	for line := range strings.Lines(text) {
		if slices.ContainsFunc(words, func(word string) bool { return strings.Contains(line, word) }) {
			lines = append(lines, strings.TrimSpace(line))
		}
	}
	return lines
}
