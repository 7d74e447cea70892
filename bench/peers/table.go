package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/leasemq/leasemq/internal/bench/slow"
)

// result holds all rounds of one workload with one peer and method.
type result struct {
	Work string `json:"work"`
	Peer string `json:"peer"`
	Way  string `json:"way,omitempty"`
	// Durability says when confirmed messages reach the disk.
	Durability string    `json:"durability"`
	Rounds     []metrics `json:"rounds"`
	Skipped    string    `json:"skipped,omitempty"`
}

// report is everything that is printed.
type report struct {
	Machine  machine           `json:"machine"`
	Slowness *slow.Measured    `json:"slowness,omitempty"`
	Flags    map[string]string `json:"flags"`
	Versions map[string]string `json:"versions"`
	Skipped  map[string]string `json:"skipped,omitempty"`
	Results  []*result         `json:"results,omitempty"`
	Leases   []leaseResult     `json:"leases,omitempty"`
	// Stolen is the share of all CPU time that the host withheld during the measurements.
	Stolen float64 `json:"cpu_stolen_percent"`
}

func median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(values))
	if n := len(sorted); n%2 == 0 {
		return (sorted[n/2-1] + sorted[n/2]) / 2
	}
	return sorted[len(sorted)/2]
}

// title returns the peer and the method, for a table.
func (r *result) title() string { return strings.TrimSuffix(r.Peer+", "+r.Way, ", ") }

// of returns the median, minimum and maximum of one metric over the rounds.
func (r *result) of(metric func(*metrics) float64) (middle, least, most float64) {
	var all []float64
	for i := range r.Rounds {
		all = append(all, metric(&r.Rounds[i]))
	}
	if len(all) == 0 {
		return 0, 0, 0
	}
	return median(all), slices.Min(all), slices.Max(all)
}

// column is a metric in a table.
type column struct {
	title  string
	unit   string
	metric func(*metrics) float64
	less   bool // smaller values are better
	tenths bool // print one decimal place
}

// text formats a value of the column without its unit.
func (c *column) text(v float64) string {
	if c.tenths {
		return fmt.Sprintf("%.1f", v)
	}
	return grouped(v)
}

// columns returns the metrics of a workload, in the order in which they are printed.
func columns(w workload) []column {
	sent := column{"sent", "/s", func(f *metrics) float64 { return f.Sent }, false, false}
	taken := column{"taken and acked", "/s", func(f *metrics) float64 { return f.Taken }, false, false}
	p50 := column{"p50", " us", func(f *metrics) float64 { return f.P50 }, true, false}
	p99 := column{"p99", " us", func(f *metrics) float64 { return f.P99 }, true, false}
	p999 := column{"p99.9", " us", func(f *metrics) float64 { return f.P999 }, true, false}
	client := column{"client CPU a message", " us", func(f *metrics) float64 { return f.Client }, true, true}
	server := column{"server CPU a message", " us", func(f *metrics) float64 { return f.Server }, true, true}
	switch {
	case w.failsOver:
		return []column{{"fail-over", " ms", func(f *metrics) float64 { return f.FailOver }, true, false}}
	case w.gateway:
		gateway := column{"gateway CPU a message", " us", func(f *metrics) float64 { return f.Gateway }, true, true}
		return []column{taken, client, gateway, server}
	case w.callers > 0 && w.takes:
		return []column{taken, client, server}
	case w.callers > 0:
		return []column{sent, client, server}
	case w.rate > 0:
		return []column{p50, p99, p999}
	case w.single:
		return []column{p50, p99}
	case w.sends && w.takes:
		return []column{sent, taken}
	case w.onDisk:
		return []column{taken, {"read from the device", "%", func(f *metrics) float64 { return f.DiskRead }, true, false}}
	case w.takes:
		return []column{taken}
	}
	return []column{sent}
}

// withByteColumns adds those columns of bytes that some of the rounds have a value for.
func withByteColumns(cols []column, rounds ...metrics) []column {
	for _, c := range []column{
		{"on the disk per message", " B", func(f *metrics) float64 { return f.DiskBytes }, true, false},
		{"on the wire per message", " B", func(f *metrics) float64 { return f.WireBytes }, true, false},
	} {
		if slices.ContainsFunc(rounds, func(f metrics) bool { return c.metric(&f) > 0 }) {
			cols = append(cols, c)
		}
	}
	return cols
}

// ratio formats how many times better leasemq's value is than the peer's.
func (c *column) ratio(ours, theirs float64) string {
	if c.less {
		ours, theirs = theirs, ours
	}
	if theirs == 0 || ours == 0 {
		return "-"
	}
	return fmt.Sprintf("%.1f x", ours/theirs)
}

// prefers reports whether the median of a is better than that of b.
func (c *column) prefers(a, b *result) bool {
	x, _, _ := a.of(c.metric)
	y, _, _ := b.of(c.metric)
	if c.less {
		return x < y
	}
	return x > y
}

// bestWays returns each system's best result in the first column of a workload.
func bestWays(w workload, results []*result) map[string]*result {
	best, first := map[string]*result{}, columns(w)[0]
	for _, r := range results {
		if r.Work == w.id && r.Skipped == "" && len(r.Rounds) > 0 && (best[r.Peer] == nil || first.prefers(r, best[r.Peer])) {
			best[r.Peer] = r
		}
	}
	return best
}

// rows returns the cells of a workload's table, starting with the header. Ratios compare the systems' best ways.
func rows(w workload, results []*result, ours string) [][]string {
	var rounds []metrics
	for _, r := range results {
		if r.Work == w.id {
			rounds = append(rounds, r.Rounds...)
		}
	}
	cols := withByteColumns(columns(w), rounds...)
	head := []string{"peer", "on the disk"}
	for _, c := range cols {
		head = append(head, c.title, "least - most", "leasemq is")
	}
	table := [][]string{head}
	best := bestWays(w, results)
	for _, r := range results {
		if r.Work != w.id {
			continue
		}
		cells := []string{r.title(), r.Durability}
		for _, c := range cols {
			if r.Skipped != "" {
				cells = append(cells, "skipped", "", "")
				continue
			}
			if len(r.Rounds) == 0 { // the program was interrupted first
				cells = append(cells, "not run", "", "")
				continue
			}
			middle, least, most := r.of(c.metric)
			ratio := ""
			if r == best[r.Peer] && r.Peer != ours && best[ours] != nil {
				mine, _, _ := best[ours].of(c.metric)
				ratio = c.ratio(mine, middle)
				if r.Peer == (sideBySide{}).name() {
					ratio = fmt.Sprintf("%.0f %%", 100*mine/middle)
				}
			}
			cells = append(cells, c.text(middle)+c.unit, c.text(least)+" - "+c.text(most), ratio)
		}
		table = append(table, cells)
	}
	return table
}

// grouped formats a number without decimals, with commas between groups of three digits.
func grouped(v float64) string {
	s := fmt.Sprintf("%.0f", v)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

const stolenLine = "CPU time stolen by the host: %.1f%%\n"

// text prints the report as aligned columns, or as Markdown tables.
func (r *report) text(w io.Writer, markdown bool) {
	m := r.Machine
	fmt.Fprintf(w, "%s, %d cores, %s of memory; %s; %s; %s; commit %s\n", m.CPU, m.Cores, m.Memory, m.Kernel, m.Filesystem, m.Go, m.Commit)
	if r.Slowness != nil {
		fmt.Fprintln(w, r.Slowness)
	}
	fmt.Fprintf(w, stolenLine, r.Stolen)
	for _, name := range sortedKeys(r.Versions) {
		fmt.Fprintf(w, "%s: %s\n", name, r.Versions[name])
	}
	for _, name := range sortedKeys(r.Flags) {
		fmt.Fprintf(w, "--%s=%s ", name, r.Flags[name])
	}
	fmt.Fprintln(w)
	for _, name := range sortedKeys(r.Skipped) {
		fmt.Fprintf(w, "skipped: %s: %s\n", name, r.Skipped[name])
	}
	if len(r.Leases) > 0 {
		writeLeases(w, r.Leases, markdown)
	}
	me := ours{}.name()
	if _, ok := r.Versions[oursCluster{}.name()]; ok {
		me = oursCluster{}.name()
	}
	for _, work := range workloads() {
		table := rows(work, r.Results, me)
		if len(table) == 1 {
			continue
		}
		if markdown {
			fmt.Fprintf(w, "\n%s (`--work %s`)\n\n", work.title, work.id)
			writeMarkdown(w, table)
		} else {
			fmt.Fprintf(w, "\n%s: %s\n", work.id, work.title)
			writeColumns(w, table)
		}
		for _, result := range r.Results {
			if result.Work == work.id && result.Skipped != "" {
				fmt.Fprintf(w, "\nskipped: %s: %s\n", result.title(), result.Skipped)
			}
		}
	}
}

func writeColumns(w io.Writer, table [][]string) {
	tab := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, cells := range table {
		fmt.Fprintln(tab, strings.Join(cells, "\t"))
	}
	tab.Flush()
}

func writeMarkdown(w io.Writer, table [][]string) {
	for i, cells := range table {
		fmt.Fprintf(w, "| %s |\n", strings.Join(cells, " | "))
		if i == 0 {
			fmt.Fprintf(w, "|%s\n", strings.Repeat("---|", len(cells)))
		}
	}
}

func sortedKeys(m map[string]string) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}
