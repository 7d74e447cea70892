package main

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/internal/bench/slow"
)

// side is one of the versions that alternate.
type side int

const (
	candidate side = iota
	previous
	control // the candidate again
	numSides
)

func (s side) String() string { return [...]string{"candidate", "previous", "control"}[s] }

// row has the fields that the trial program lists, and the results.
type row struct {
	Name, Plain  string
	Jobs         int
	NeedsRelease bool               // its worker is that of the previous release
	IsNew        bool               // the previous release lacks its feature
	results      [numSides][]result // by round
}

// result is what a trial prints. Its times are 0 if the trial has failed.
type result struct {
	Took, CPU          time.Duration
	IsCut              bool // the time limit ended the measurement
	Flushes, WireBytes int64
	DiskBytes          int64   // what one node stores at the end
	Busy               float64 // the share of the time for which the handlers have slept
	jobs               int
}

func (r result) rate() number  { return r.toNumber(float64(r.jobs)/r.Took.Seconds(), below) }
func (r result) cpuUs() number { return r.toNumber(r.CPU.Seconds()*1e6/float64(r.jobs), above) }

func (r result) diskBytes() number   { return r.toNumber(float64(r.DiskBytes)/float64(r.jobs), unknown) }
func (r result) wireBytes() number   { return r.toNumber(float64(r.WireBytes)/float64(r.jobs), above) }
func (r result) busyPercent() number { return r.toNumber(100*r.Busy, exact) }

func (r result) flushesPerThousand() number {
	return r.toNumber(1000*float64(r.Flushes)/float64(r.jobs), above)
}

func (r result) toNumber(value float64, ifCut bound) number {
	switch {
	case r.Took == 0:
		return number{bound: unknown}
	case r.IsCut:
		return number{value, ifCut}
	}
	return number{value: value}
}

// bound says on which side of a number the true value lies.
type bound int

const (
	below bound = 1 << iota
	above
	unknown       = below | above
	exact   bound = 0
)

type number struct {
	value float64
	bound bound
}

// String shows at least three digits.
func (n number) String() string {
	if n.bound == unknown {
		return "?"
	}
	decimals := min(2, max(0, 2-int(math.Log10(max(n.value, 1)))))
	return fmt.Sprintf("%s%.*f", map[bound]string{below: "<", above: ">"}[n.bound], decimals, n.value)
}

func (n number) dividedBy(d number) number {
	inverse := map[bound]bound{below: above, above: below, unknown: unknown}
	return number{n.value / d.value, n.bound | inverse[d.bound]}
}

// median returns the lower middle number, or an unknown number if any is unknown.
func median(numbers []number) number {
	if len(numbers) == 0 || slices.ContainsFunc(numbers, func(n number) bool { return n.bound == unknown }) {
		return number{bound: unknown}
	}
	slices.SortFunc(numbers, func(a, b number) int { return cmp.Compare(a.value, b.value) })
	return numbers[(len(numbers)-1)/2]
}

// column is a metric of one version.
type column struct {
	title string
	of    func(result) number
}

// columnsFor returns the metrics that the run has measured.
func columnsFor(rows []*row, s slow.Setting) []column {
	columns := []column{{"per second", result.rate}, {"CPU, µs", result.cpuUs}, {"disk, B", result.diskBytes}}
	if s.NeedsMachine() {
		columns = append(columns, column{"wire, B", result.wireBytes})
	}
	if s.FlushDelay > 0 {
		columns = append(columns, column{"flushes per 1,000", result.flushesPerThousand})
	}
	hasSlept := func(r result) bool { return r.Busy > 0 }
	if slices.ContainsFunc(rows, func(r *row) bool { return slices.ContainsFunc(r.results[candidate], hasSlept) }) {
		columns = append(columns, column{"busy, %", result.busyPercent})
	}
	return columns
}

// formatMedians returns a cell for each column.
func formatMedians(results []result, columns []column) (cells []string) {
	for _, c := range columns {
		var numbers []number
		for _, r := range results {
			numbers = append(numbers, c.of(r))
		}
		cells = append(cells, median(numbers).String())
	}
	return cells
}

// formatRatios returns the cell that compares two series round by round.
func formatRatios(a, b []result) string {
	var rates, times []number
	for i := range min(len(a), len(b)) {
		rates, times = append(rates, a[i].rate().dividedBy(b[i].rate())), append(times, a[i].cpuUs().dividedBy(b[i].cpuUs()))
	}
	return fmt.Sprint(median(rates), ", ", median(times))
}

func printTable(w io.Writer, rows []*row, s slow.Setting) {
	hasPrevious := slices.ContainsFunc(rows, func(r *row) bool { return len(r.results[previous]) > 0 })
	hasControl := len(rows[0].results[control]) > 0
	columns, header := columnsFor(rows, s), []string{"row", "jobs"}
	for _, c := range columns {
		header = append(header, c.title)
	}
	header = append(header, "÷ plain")
	if hasPrevious {
		for _, c := range columns {
			header = append(header, "previous "+c.title)
		}
		header = append(header, "÷ previous")
	}
	if hasControl {
		header = append(header, "÷ control")
	}
	fmt.Fprintln(w, "The servers' CPU time, and the bytes on one node's disk and on the wire, are per job.")
	fmt.Fprintln(w, "Each ÷ has the ratio of the rates, and that of the CPU times.")
	fmt.Fprintf(w, "\n| %s |\n%s|\n", strings.Join(header, " | "), strings.Repeat("|---", len(header)))
	for _, r := range rows {
		own, toPlain := r.results[candidate], ""
		if i := slices.IndexFunc(rows, func(p *row) bool { return p.Name == r.Plain }); i >= 0 {
			toPlain = formatRatios(own, rows[i].results[candidate])
		}
		cells := slices.Concat([]string{r.Name, fmt.Sprint(r.Jobs)}, formatMedians(own, columns), []string{toPlain})
		if hasPrevious {
			cells = append(cells, formatMedians(r.results[previous], columns)...)
			cells = append(cells, formatRatios(own, r.results[previous]))
		}
		if hasControl {
			cells = append(cells, formatRatios(own, r.results[control]))
		}
		fmt.Fprintf(w, "| %s |\n", strings.Join(cells, " | "))
	}
}
