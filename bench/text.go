package bench

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"
)

// hasRate reports whether the rate of a lane says anything about the broker. That of the kills shows only how fast the
// benchmark starts its workers.
func hasRate(lane string) bool { return lane != killLane }

func showRate(l LaneReport) string {
	if !hasRate(l.Name) {
		return "-"
	}
	return showWhole(l.MessagesPerS)
}

func showMBPerS(l LaneReport) string {
	if !hasRate(l.Name) {
		return "-"
	}
	return showTenths(l.MBPerS)
}

// writeProgress writes one line about a sample.
func writeProgress(w io.Writer, lanes []*Lane, p *Point, left time.Duration) {
	var line strings.Builder
	fmt.Fprintf(&line, "%6.1f s", p.At)
	if p.Warm {
		line.WriteString(" warm-up")
	}
	for _, l := range lanes {
		x := p.Lanes[l.name]
		fmt.Fprintf(&line, "  %s", l.name)
		if hasRate(l.name) {
			fmt.Fprintf(&line, " %.0f/s", x.MessagesPerS)
		}
		if x.P99 > 0 {
			fmt.Fprintf(&line, " p50 %s p99 %s", showUs(x.P50), showUs(x.P99))
		}
	}
	if b := p.Broker; b != nil {
		fmt.Fprintf(&line, "  broker %.2f cores %.0f MB", b.Cores, float64(b.RSSAnon)/1e6)
	}
	fmt.Fprintln(w, line.String()+timeLeftPhrase(left))
}

// Text writes the report as a summary and tables. Cells are separated by tabs, for a tabwriter.
func (r *Report) Text(w io.Writer) {
	for _, sentence := range r.opening {
		fmt.Fprintln(w, wrap(sentence))
	}
	if len(r.Lanes) > 0 {
		fmt.Fprintln(w, "\nlane\tmessages/s\tMB/s\tp50\tp90\tp99\tp99.9\tmax\tmessages\terrors")
		for _, l := range r.Lanes {
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%d\t%d\n", l.Name, showRate(l), showMBPerS(l),
				showUs(l.P50), showUs(l.P90), showUs(l.P99), showUs(l.P999), showUs(l.Max), l.Messages, l.Errors)
		}
	}
	writeBlock(w, r.Lanes, func(l LaneReport) {
		if meaning := laneMeanings[l.Name]; meaning != "" {
			fmt.Fprintf(w, "%s:\t%s\n", l.Name, meaning)
		}
		if l.Answered > 0 {
			fmt.Fprintf(w, "\t%.0f messages/s were answered, and the last flush took %.0f ms more\n", l.Answered, 1e3*l.FlushSeconds)
		}
	})
	writeBlock(w, r.shownCounters(), func(c shownPair) { fmt.Fprintf(w, "%s\t%s\n", c.Name, c.Value) })
	if parts, ok := r.extra["ceiling"].([]CeilingPart); ok {
		ceilingText(w, parts)
	}
	if quarters, ok := r.extra["quarters"].([]brokerPeaks); ok {
		quartersText(w, quarters)
	}
	if b := r.Broker; b != nil {
		fmt.Fprintf(w, "\nThe broker used %.2f cores", b.Cores)
		if b.RSSAnonMax > 0 {
			fmt.Fprintf(w, " and at most %.0f MB of memory", float64(b.RSSAnonMax)/1e6)
		}
		fmt.Fprintf(w, ". Garbage collection paused it for %s in all.\n", showUs(float64(b.GCPauseUs)))
	}
	writeBlock(w, r.Notes, func(note string) { fmt.Fprintf(w, "note: %s\n", note) })
	if len(r.Goals) > 0 {
		fmt.Fprintln(w)
		fmt.Fprintln(w, "goal\tmeasured\t")
		for _, g := range r.Goals {
			verdict := "met"
			if !g.Met {
				verdict = "MISSED"
			}
			fmt.Fprintf(w, "%s\t%s\t%s\n", g.label(), g.show(), verdict)
		}
	}
	r.originText(w)
}

// originText writes the machine and the flags with which the report was measured.
func (r *Report) originText(w io.Writer) {
	m := &r.Machine
	fmt.Fprintf(w, "\n%s, %d cores, %.0f GiB; %s; %s; %s; leasemq %s, commit %s\n", cmp.Or(m.CPU, m.OS), m.Cores, float64(m.MemoryBytes)/(1<<30),
		cmp.Or(m.Kernel, m.OS), cmp.Or(m.Filesystem, "unknown file system"), m.Go, m.Version, cmp.Or(m.Commit, "unknown"))
	if percent, ok := r.extra[stolenKey]; ok {
		fmt.Fprintf(w, "CPU time stolen by the host: %.1f%%\n", percent)
	}
	var flags strings.Builder
	for _, name := range slices.Sorted(maps.Keys(r.Flags)) {
		if v := r.Flags[name]; v != "" && !r.defaulted[name] {
			fmt.Fprintf(&flags, " --%s=%s", name, v)
		}
	}
	fmt.Fprintf(w, "leasemq bench %s%s\n", r.Workload, flags.String())
}

// writeBlock writes an empty line and then calls line for each element. It writes nothing for an empty slice.
func writeBlock[T any](w io.Writer, of []T, line func(T)) {
	if len(of) > 0 {
		fmt.Fprintln(w)
	}
	for _, x := range of {
		line(x)
	}
}
