package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

// EchoCommand is the hidden subcommand of "leasemq bench" that runs the echo server.
const EchoCommand = "echo"

// ceilingWorkload implements "leasemq bench ceiling".
type ceilingWorkload struct {
	rounds int
	chunk  int64
}

func (*ceilingWorkload) About() About {
	return About{
		Name: "ceiling", Short: "Compare the send rate with the limits of this machine", Alone: true,
		Long: `Measures each part of a send without a broker, and then the send rate of an embedded broker. The
parts run in turn for several rounds, each in a new directory:

  echo   sends the same requests over TCP to an event loop that decodes them, copies the messages
         into a log without waiting for it, and returns answers of the same size as the broker's
  copy   copies messages into that log, which writes them to the page cache
  flush  calls pwrite and fdatasync on as much data as all connections can have in flight; the calls
         run one at a time with --fsync always, and concurrently otherwise
  send   sends to leasemq

The lower of echo and copy limits a burst. The flush rate is also a limit with --fsync always, and
for sustained load. Each share is computed round by round, and the median is reported. A note says
when the rounds disagree too much for the share to be trusted.`,
	}
}

func (w *ceilingWorkload) Flags(f *Flags) {
	f.Settings.Fsync, f.Settings.Window, f.Settings.Duration = "interval", 8, 5*time.Second
	f.Share("dir", "fsync", "io", "topic", "topics", "queues", "size", "batch", "producers", "window", "duration", "warm-up")
	f.IntVar(&w.rounds, "rounds", 3, "number of rounds; each part runs for --duration in each round")
	f.BytesVar(&w.chunk, "chunk", "size of each write in the flush part (default: all data that can be in flight)")
}

func (*ceilingWorkload) summary(run *Run) (work, result string) {
	work = "this machine's limits for the network and the disk, and then sends of " + run.messagesPhrase(run.Batch)
	var shares []string
	if share, ok := run.report.Counters["share_of_burst_percent"]; ok {
		shares = append(shares, fmt.Sprintf("%d%% of the limit for a burst", share))
	}
	if share, ok := run.report.Counters["share_sustained_percent"]; ok {
		shares = append(shares, fmt.Sprintf("%d%% of the limit for a sustained load", share))
	}
	return work, "sends reach " + cmp.Or(strings.Join(shares, ", and "), "an unknown share of the limits")
}

// CeilingPart holds the rates of one part of a send, or of a limit derived from the parts, over all rounds.
type CeilingPart struct {
	Part   string    `json:"part"`
	Rounds []float64 `json:"rounds_msgs_per_s"`
	Median float64   `json:"median_msgs_per_s"`
	Min    float64   `json:"min_msgs_per_s"`
	Max    float64   `json:"max_msgs_per_s"`
	Share  float64   `json:"share"` // the median of Shares
	// Shares is leasemq's rate divided by this part's rate, for each round that both have completed.
	Shares []float64 `json:"rounds_share,omitempty"`
}

// Names of the parts, and of the limits that are derived from them.
const (
	partEcho, partCopy, partFlush, partSend = "echo", "copy", "flush", "send"
	// partAnswered is the send rate without the final flush. It exists only if answers do not wait for a flush.
	partAnswered   = "send, answered"
	limitBurst     = "limit of a burst"
	limitSustained = "limit, sustained"
)

func (w *ceilingWorkload) Run(ctx context.Context, run *Run) error {
	if w.rounds < 1 || w.chunk < 0 || w.chunk > 1<<30 || run.Duration == 0 || run.copyLoop == nil {
		return &SettingError{errors.New("--rounds and --duration must be positive, and --chunk at most 1GiB")}
	}
	c := &ceiling{run: run, lanes: map[string][]*Lane{}}
	chunk := int(w.chunk)
	if chunk == 0 {
		chunk = min(run.Producers*run.Window*run.Batch*c.record(), 64<<20)
	}
	c.chunk = noise(chunk, 2) // slow, so done before the clock starts
	defer c.report()
	for round := range w.rounds {
		for _, part := range []struct {
			name string
			do   func(context.Context, *Lane) error
		}{{partEcho, c.echo}, {partCopy, c.copy}, {partFlush, c.flush}, {partSend, c.send}} {
			lane, err := c.runPart(ctx, part.name, part.do)
			if err != nil {
				return err
			}
			if run.progress != nil {
				fmt.Fprintf(run.progress, "round %d of %d  %-5s  %.0f messages/s\n", round+1, w.rounds, part.name, lane.rate().MessagesPerS)
			}
		}
	}
	return nil
}

// ceiling is the state of one run of ceilingWorkload.
type ceiling struct {
	run   *Run
	chunk []byte             // the data of each write in the flush part
	lanes map[string][]*Lane // by part, one for each round
}

// record returns the approximate size of one message in the log.
func (c *ceiling) record() int {
	return codec.Padded(recordHeadBytes + c.run.Size)
}

// recordHeadBytes is the approximate overhead of a message in the log, including its producer's number.
const recordHeadBytes = codec.HeaderBytes + codec.MessageAssignedBytes + 32

// runPart measures one round of a part. It first syncs the file system, so that dirty pages of the previous part do not
// slow this one down.
func (c *ceiling) runPart(ctx context.Context, name string, part func(context.Context, *Lane) error) (*Lane, error) {
	lane := newLane(name, c.run.Size)
	lane.main = name == partSend
	err := syncFilesystem(cmp.Or(c.run.Dir, os.TempDir()))
	if err == nil {
		err = part(ctx, lane)
	}
	if err != nil {
		return nil, fmt.Errorf("bench: ceiling, %s: %w", name, err)
	}
	c.lanes[name] = append(c.lanes[name], lane)
	return lane, nil
}

// begin starts the clock of a part.
func (c *ceiling) begin(lane *Lane) (began, until time.Time) {
	began = time.Now()
	lane.begin(began.Add(c.run.WarmUp))
	return began, began.Add(c.run.WarmUp + c.run.Duration)
}

func (c *ceiling) echo(ctx context.Context, lane *Lane) error {
	return c.sendToChild(ctx, lane, ChildOptions{Command: []string{"bench", EchoCommand}, Args: []string{"--io", c.run.IO}}, false)
}

func (c *ceiling) send(ctx context.Context, lane *Lane) error {
	return c.sendToChild(ctx, lane, ChildOptions{Args: []string{"--fsync", c.run.Fsync, "--io", c.run.IO}}, c.run.Fsync == "interval")
}

// sendToChild measures sends to a child process with a new directory. If flushes is set, the clock runs until the child
// has flushed its log.
func (c *ceiling) sendToChild(ctx context.Context, lane *Lane, o ChildOptions, flushes bool) (err error) {
	dir, remove, err := c.directory()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, remove()) }()
	o.Dir = dir
	child, err := StartChild(ctx, o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, child.Kill()) }()
	clients, err := rig.DialAll(ctx, child.Addr, rig.Quiet("leasemq bench ceiling"), c.run.Producers)
	if err != nil {
		return err
	}
	defer rig.CloseAll(clients)
	load := &Run{Settings: c.run.Settings, Target: Target{Addr: child.Addr}}
	s, err := load.newSending(ctx, clients, lane)
	if err != nil {
		return err
	}
	began, until := c.begin(lane)
	if err := s.run(ctx, newPacer(began, until, 0, 0)); err != nil {
		return err
	}
	if flushes {
		at, err := flushedBy(ctx, clients[0])
		if err != nil {
			return err
		}
		lane.Flushed(at)
	}
	return nil
}

// copy measures how fast this process can copy messages into a log.
func (c *ceiling) copy(ctx context.Context, lane *Lane) (err error) {
	dir, remove, err := c.directory()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, remove()) }()
	ended, err := c.run.copyLoop(ctx, CopyLoop{
		Dir: dir, IO: c.run.IO, Batch: c.run.Batch, RecordBytes: c.record(),
		Begin: func() (until time.Time) { _, until = c.begin(lane); return until },
		Done:  lane.Recorder().Record,
	})
	lane.End(ended)
	return err
}

// CopyLoop configures the copy part, which appends requests of Batch records to a log in Dir. The loop calls Begin once
// the log is open, runs until the time that Begin returns, and calls Done after each request.
type CopyLoop struct {
	Dir, IO            string
	Batch, RecordBytes int
	Begin              func() (until time.Time)
	Done               func(began time.Time, took time.Duration, n int)
}

func (c *ceiling) flush(ctx context.Context, lane *Lane) error {
	loop := writeAhead
	if c.run.Fsync == "always" {
		loop = writeLoop
	}
	return onFile(c.run.Dir, func(f *os.File) error {
		_, until := c.begin(lane)
		return loop(ctx, f, c.chunk, c.record(), lane, until)
	})
}

// directory creates a temporary directory for one part.
func (c *ceiling) directory() (dir string, remove func() error, err error) {
	dir, err = os.MkdirTemp(c.run.Dir, "leasemq-bench-")
	return dir, func() error { return os.RemoveAll(dir) }, err
}

// report adds the parts and the limits to the report. The lane of each part is that of its median round.
func (c *ceiling) report() {
	rates := map[string][]float64{}
	for _, name := range []string{partSend, partEcho, partCopy, partFlush} {
		lanes := c.lanes[name]
		if len(lanes) == 0 {
			continue
		}
		for _, l := range lanes {
			r := l.rate()
			rates[name] = append(rates[name], r.MessagesPerS)
			if name == partSend && r.Answered > 0 {
				rates[partAnswered] = append(rates[partAnswered], r.Answered)
			}
		}
		middle := partOf(name, rates[name]).Median
		c.run.lanes = append(c.run.lanes, lanes[slices.Index(rates[name], middle)])
	}
	var parts []CeilingPart
	for _, name := range []string{partEcho, partCopy, partFlush, partAnswered, partSend} {
		if len(rates[name]) > 0 {
			parts = append(parts, partOf(name, rates[name]))
		}
	}
	parts = limits(c.run.Fsync, parts)
	c.run.Extra("ceiling", parts)
	for _, p := range parts {
		switch p.Part {
		case limitBurst:
			c.run.Count("share_of_burst_percent", uint64(100*p.Share))
		case limitSustained:
			c.run.Count("share_sustained_percent", uint64(100*p.Share))
		default:
			continue
		}
		if doubt := p.doubt(); doubt != "" {
			c.run.noteDoubt("%s", doubt)
		}
	}
}

// mostDisagreement is the highest ratio of two rounds' shares at which their median is still trusted.
const mostDisagreement = 1.25

// doubt explains why the share of a limit cannot be trusted. It returns "" if the share can be trusted.
func (p CeilingPart) doubt() string {
	if len(p.Shares) == 0 {
		return ""
	}
	const advice = "run again on a quiet machine, or raise --duration and --rounds"
	switch least, most := slices.Min(p.Shares), slices.Max(p.Shares); {
	case most > least*mostDisagreement:
		return fmt.Sprintf("the rounds disagree about the share of %q, which ranges from %.0f %% to %.0f %%; %s",
			p.Part, 100*least, 100*most, advice)
	case p.Share > 1:
		return fmt.Sprintf("a share of %.1f %% shows that %q was measured too low; %s", 100*p.Share, p.Part, advice)
	}
	return ""
}

// partOf summarizes the rounds of a part. For an even count the median is the lower middle value, so that it is always
// the rate of a real round.
func partOf(name string, rates []float64) CeilingPart {
	sorted := slices.Sorted(slices.Values(rates))
	return CeilingPart{Part: name, Rounds: rates, Median: sorted[(len(sorted)-1)/2], Min: sorted[0], Max: sorted[len(sorted)-1]}
}

// limits appends the limits that apply under an fsync policy, and fills in leasemq's shares. Both are computed round by
// round, because the speed of a machine changes over time. The share of a burst counts answered sends, whose flush
// comes later.
func limits(fsync string, parts []CeilingPart) []CeilingPart {
	find := func(name string) (p CeilingPart, ok bool) {
		i := slices.IndexFunc(parts, func(p CeilingPart) bool { return p.Part == name })
		if i < 0 {
			return p, false
		}
		return parts[i], true
	}
	lowest := func(name string, of ...string) {
		var least []float64
		for i, x := range of {
			p, ok := find(x)
			if !ok {
				return
			}
			if i == 0 {
				least = p.Rounds
			}
			least = byRound(least, p.Rounds, math.Min)
		}
		parts = append(parts, partOf(name, least))
	}
	sent, ok := find(partSend)
	if !ok {
		return parts
	}
	burst, ok := find(partAnswered)
	if !ok {
		burst = sent
	}
	if fsync != "always" {
		lowest(limitBurst, partEcho, partCopy)
	}
	if fsync != "never" {
		lowest(limitSustained, partEcho, partCopy, partFlush)
	}
	for i := range parts {
		p, mine := &parts[i], burst
		if p.Part == partFlush || p.Part == limitSustained || p.Part == partSend {
			mine = sent
		}
		if p.Min > 0 {
			p.Shares = byRound(mine.Rounds, p.Rounds, func(a, b float64) float64 { return a / b })
			p.Share = partOf("", p.Shares).Median
		}
	}
	return parts
}

// byRound combines the values of the rounds that both a and b have. An interrupted run lacks some parts of its last
// round.
func byRound(a, b []float64, combine func(a, b float64) float64) []float64 {
	combined := make([]float64, min(len(a), len(b)))
	for i := range combined {
		combined[i] = combine(a[i], b[i])
	}
	return combined
}

// Shown formats the share as a percentage. It returns "" for the parts that measure leasemq itself.
func (p CeilingPart) Shown() string {
	if p.Part == partSend || p.Part == partAnswered {
		return ""
	}
	return fmt.Sprintf("%.1f %%", 100*p.Share)
}

// ceilingText writes the parts as a table.
func ceilingText(w io.Writer, parts []CeilingPart) {
	fmt.Fprintln(w)
	fmt.Fprintln(w, "part\tmedian/s\tmin .. max\tleasemq's share")
	for _, p := range parts {
		fmt.Fprintf(w, "%s\t%.0f\t%.0f .. %.0f\t%s\n", p.Part, p.Median, p.Min, p.Max, p.Shown())
	}
	fmt.Fprintln(w, "\necho is the network without a broker, copy the page cache, and flush the disk; see --help.")
}
