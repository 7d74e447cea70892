package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"
)

// sustainedWorkload implements "leasemq bench sustained".
type sustainedWorkload struct {
	flags          FlagSet
	h              handling
	retention      time.Duration
	retentionBytes int64
}

func (*sustainedWorkload) About() About {
	return About{
		Name: "sustained", Short: "Measure single sends from many connections over a long time",
		Long: `Sends single messages at a fixed rate over many connections, while consumers (client.Consumer) ack
them. Each connection waits for the answer before it sends again. Latency is the time from a
message's send until its answer. As in 'bench e2e', it includes stalls, and every message is
verified. An embedded broker has a short retention, so that it deletes segments during the run.

For each quarter of the run, the report shows the peak size of the broker's memory, snapshot and
log. The counters memory_bytes_most, snapshot_bytes_most and log_bytes_most are the peaks of the
whole run. memory_bytes_growth and snapshot_bytes_growth say how far the peak of the last quarter
exceeds that of the second. The broker's buffers and caches fill during its first million messages.`,
	}
}

func (w *sustainedWorkload) Flags(f *Flags) {
	w.flags = f.FlagSet
	s := &f.Settings
	s.Rate, s.Size, s.Queues, s.Producers, s.Consumers = 9200, 1800, 16, 256, 6
	s.Duration, s.WarmUp = 5*time.Minute, 2*time.Second
	f.Share(brokerSettings...)
	f.Share("producers", "consumers", "rate", "duration", "warm-up")
	f.shareMessages()
	w.h = handling{awaitAnswers: true, patience: 30 * time.Second}
	f.BoolVar(&w.h.ordered, "ordered", false, "handle the messages of each key one at a time, in order")
	f.IntVar(&w.h.workers, "workers", 64, "number of concurrent handlers per consumer")
	f.DurationVar(&w.retention, "retention", 20*time.Second, "retention of the embedded broker")
	w.retentionBytes = 500 << 20
	f.BytesVar(&w.retentionBytes, "retention-size", "retention size of the embedded broker")
}

func (*sustainedWorkload) summary(run *Run) (work, result string) {
	work = fmt.Sprintf("sends of %s over %s %s for %v, while consumers ack them",
		run.messagesPhrase(1), plural(run.Producers, "connection"), run.pacePhrase(), run.Duration)
	return work, run.resultPhrase("send")
}

// BrokerArgs returns the flags of the embedded broker.
func (w *sustainedWorkload) BrokerArgs() []string {
	return []string{"--retention", w.retention.String(), "--retention-size", fmt.Sprint(w.retentionBytes)}
}

func (w *sustainedWorkload) Run(ctx context.Context, run *Run) error {
	if !run.Embedded && (w.flags.Changed("retention") || w.flags.Changed("retention-size")) {
		return &SettingError{errors.New("--retention and --retention-size need --embedded; " +
			"set the retention of another broker when you start it")}
	}
	err := run.load(ctx, w.h)
	run.stopSampler()
	run.reportPeaks()
	return err
}

// brokerPeaks holds the largest sizes that were sampled in a part of a run.
type brokerPeaks struct {
	Until         float64 `json:"until_s"` // the time of the part's last sample
	MemoryBytes   uint64  `json:"memory_bytes"`
	SnapshotBytes uint64  `json:"snapshot_bytes"`
	LogBytes      uint64  `json:"log_bytes"`
}

// peaksOf returns the peaks of samples, which must all have a BrokerPoint.
func peaksOf(samples []Point) (p brokerPeaks) {
	for _, s := range samples {
		p.Until = s.At
		p.MemoryBytes = max(p.MemoryBytes, s.Broker.RSSAnon)
		p.SnapshotBytes = max(p.SnapshotBytes, s.Broker.SnapshotBytes)
		p.LogBytes = max(p.LogBytes, s.Broker.LogBytes)
	}
	return p
}

// reportPeaks adds the peak sizes of the whole run and of each quarter to the report. The sampler must have stopped.
func (run *Run) reportPeaks() {
	samples := slices.DeleteFunc(slices.Clone(run.report.Series), func(p Point) bool { return p.Warm || p.Broker == nil })
	var quarters [4]brokerPeaks
	if len(samples) < len(quarters) {
		run.Note("the run has too few samples of the broker to compare its quarters")
		return
	}
	for i := range quarters {
		quarters[i] = peaksOf(samples[i*len(samples)/len(quarters) : (i+1)*len(samples)/len(quarters)])
	}
	// Caches and the log are still filling in the first quarter.
	whole, early, late := peaksOf(samples), quarters[1], quarters[3]
	run.Extra("quarters", quarters[:])
	run.Count("memory_bytes_most", whole.MemoryBytes)
	run.Count("memory_bytes_growth", late.MemoryBytes-min(early.MemoryBytes, late.MemoryBytes))
	run.Count("snapshot_bytes_most", whole.SnapshotBytes)
	run.Count("snapshot_bytes_growth", late.SnapshotBytes-min(early.SnapshotBytes, late.SnapshotBytes))
	run.Count("log_bytes_most", whole.LogBytes)
}

// quartersText writes the peaks of each quarter as a table.
func quartersText(w io.Writer, quarters []brokerPeaks) {
	fmt.Fprintln(w, "\npeak until\tmemory MB\tsnapshot MB\tlog MB")
	for _, q := range quarters {
		fmt.Fprintf(w, "%.0f s\t%.0f\t%.2f\t%.0f\n", q.Until,
			float64(q.MemoryBytes)/1e6, float64(q.SnapshotBytes)/1e6, float64(q.LogBytes)/1e6)
	}
}
