package bench

import (
	"fmt"
	"strings"
)

// summarizer is a workload that can put a finished run into words.
type summarizer interface {
	// summary returns what was measured, as the object of a sentence, and the main result.
	summary(run *Run) (work, result string)
}

// summarize writes the sentences with which the report begins. err is the error of the run.
func (run *Run) summarize(w Workload, err error) {
	r := run.report
	warnings := run.warnings()
	if err != nil {
		warnings = append(warnings, "The run ended early, so its results are incomplete.")
	}
	if len(warnings) > 0 {
		run.Extra("warnings", warnings)
	}
	if s, ok := w.(summarizer); ok {
		work, result := s.summary(run)
		r.subject = work + run.brokerPhrase()
		r.opening = []string{"Measured " + r.subject + ".", "Result: " + result + "."}
	}
	for _, warning := range warnings {
		r.opening = append(r.opening, "WARNING: "+warning)
	}
	missed := 0
	for _, g := range r.Goals {
		if !g.Met {
			missed++
		}
	}
	switch {
	case missed > 0:
		r.opening = append(r.opening, fmt.Sprintf("The run MISSED %d of the goals below.", missed))
	case len(warnings) == 0 && len(r.Goals) > 0:
		r.opening = append(r.opening, "The run met all its goals.")
	}
}

var flushPhrases = map[string]string{
	"always": "flushes to disk before it answers", "interval": "flushes to disk in the background", "never": "never flushes",
}

// brokerPhrase names the broker and its flush policy, which the protocol does not reveal for a broker at an address.
func (run *Run) brokerPhrase() string {
	_, hasBroker := run.report.Flags["fsync"]
	switch {
	case !hasBroker:
		return ""
	case !run.Embedded && run.Addr != "":
		return ", on the broker at " + run.Addr + " with the flush policy of its own --fsync"
	case run.report.Machine.isInMemory():
		return ", on a temporary broker whose files are in memory (" + run.report.Machine.Filesystem + ")"
	default:
		return ", on a temporary broker that " + flushPhrases[run.Fsync]
	}
}

// messagesPhrase describes the messages of a run that handles batch of them at once.
func (run *Run) messagesPhrase(batch int) string {
	messages := fmt.Sprintf("%d-byte messages", run.Size)
	switch {
	case len(run.FileMessages) > 0:
		messages = fmt.Sprintf("messages from a file (%d bytes on average)", run.Size)
	case run.Bodies == "json":
		messages = fmt.Sprintf("JSON events (%d bytes on average)", run.Size)
	}
	if run.OrderKeys > 0 {
		messages += " with " + plural(run.OrderKeys, "order key")
	}
	if batch <= 1 {
		return "single " + messages
	}
	return fmt.Sprintf("%s in batches of %d", messages, batch)
}

func (run *Run) pacePhrase() string {
	if run.Rate == 0 {
		return "at full speed"
	}
	return fmt.Sprintf("at %d messages/s", run.Rate)
}

// plural returns a number with its noun, as in "4 connections".
func plural(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// result returns the totals of a lane, which are zero if the run ended before the lane began.
func (run *Run) result(lane string) Rate { return run.report.result(lane) }

func (r *Report) result(lane string) Rate {
	for _, l := range r.Lanes {
		if l.Name == lane {
			return l.Rate
		}
	}
	return Rate{}
}

// resultPhrase states the rate and the latency of a lane.
func (run *Run) resultPhrase(lane string) string {
	r := run.result(lane)
	return fmt.Sprintf("%.0f messages/s, with a median latency of %s and a p99 of %s", r.MessagesPerS, showUs(r.P50), showUs(r.P99))
}

// lineWidth is where the sentences of a text report are wrapped.
const lineWidth = 100

func wrap(text string) string {
	var lines []string
	for word := range strings.FieldsSeq(text) {
		if last := len(lines) - 1; last >= 0 && len(lines[last])+len(word) < lineWidth {
			lines[last] += " " + word
		} else {
			lines = append(lines, word)
		}
	}
	return strings.Join(lines, "\n")
}
