package main

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"time"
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
	Name, Plain string
	Jobs        int
	results     [numSides][]result // by round
}

// result is what a trial prints. Its times are 0 if the trial has failed.
type result struct {
	Took, CPU time.Duration
	IsCut     bool // the time limit ended the measurement
	jobs      int
}

func (r result) rate() number  { return r.toNumber(float64(r.jobs)/r.Took.Seconds(), below) }
func (r result) cpuUs() number { return r.toNumber(r.CPU.Seconds()*1e6/float64(r.jobs), above) }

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
	unknown = below | above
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

// formatMedians returns the cells for the rate and the CPU time.
func formatMedians(results []result) string {
	var rates, times []number
	for _, r := range results {
		rates, times = append(rates, r.rate()), append(times, r.cpuUs())
	}
	return fmt.Sprint(median(rates), " | ", median(times))
}

// formatRatios returns the cell that compares two series round by round.
func formatRatios(a, b []result) string {
	var rates, times []number
	for i := range min(len(a), len(b)) {
		rates, times = append(rates, a[i].rate().dividedBy(b[i].rate())), append(times, a[i].cpuUs().dividedBy(b[i].cpuUs()))
	}
	return fmt.Sprint(median(rates), ", ", median(times))
}

func printTable(w io.Writer, rows []*row) {
	hasPrevious, hasControl := len(rows[0].results[previous]) > 0, len(rows[0].results[control]) > 0
	header := "| row | jobs | per second | CPU, µs | ÷ plain |"
	if hasPrevious {
		header += " previous, per second | previous CPU, µs | ÷ previous |"
	}
	if hasControl {
		header += " ÷ control |"
	}
	fmt.Fprintln(w, "CPU is the time of the broker and the gateway per job. Each ÷ has the ratio of the rates, and that of the CPU times.")
	fmt.Fprintf(w, "\n%s\n%s|\n", header, strings.Repeat("|---", strings.Count(header, "|")-1))
	for _, r := range rows {
		own, plain := r.results[candidate], rows[slices.IndexFunc(rows, func(p *row) bool { return p.Name == r.Plain })]
		fmt.Fprintf(w, "| %s | %d | %s | %s |", r.Name, r.Jobs, formatMedians(own), formatRatios(own, plain.results[candidate]))
		if hasPrevious {
			fmt.Fprintf(w, " %s | %s |", formatMedians(r.results[previous]), formatRatios(own, r.results[previous]))
		}
		if hasControl {
			fmt.Fprintf(w, " %s |", formatRatios(own, r.results[control]))
		}
		fmt.Fprintln(w)
	}
}
