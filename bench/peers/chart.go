package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"math"
	"os"
	"slices"
	"unicode/utf8"
)

// chartRows are the rows of the chart. Each shows one workload with and without a flush before the answer.
var chartRows = []struct {
	title string
	works [2]string
}{
	{"Send in batches", [2]string{"send-flushed", "send-sustained"}},
	{"Send in batches (100 bytes each)", [2]string{"send-100-flushed", "send-100"}},
	{"Send in batches, once every system writes to the disk", [2]string{"", "send-to-disk"}},
	{"Pop and ack in batches", [2]string{"consume-flushed", "consume"}},
	{"Pop and ack a backlog that was sent singly", [2]string{"consume-singles-flushed", ""}},
	{"Pop and ack a singly sent backlog from the disk", [2]string{"consume-disk-flushed", ""}},
	{"Pop and ack in batches (100 bytes each)", [2]string{"consume-100-flushed", "consume-100"}},
	{"One worker process (8 empty handlers for leasemq and Redis, one for the others)", [2]string{"worker-flushed", "worker"}},
	{"Single sends from 64 goroutines", [2]string{"single-flushed", "single"}},
	{"Single sends from 256 connections (1,800 bytes each, measured only with a flush)", [2]string{"connections-flushed", ""}},
}

var chartColumns = [2]string{"Flush before each answer", "Flush in the background"}

// The dimensions of the chart, in pixels.
const (
	chartMargin  = 20
	labelWidth   = 120
	longestBar   = 250
	columnWidth  = 340
	barHeight    = 16
	barStep      = 22
	headerHeight = 66
)

// The chart has its own background, because a page's theme can differ from the one that the browser prefers.
const chartStyle = `<style>
text { font: 13px system-ui, sans-serif; fill: #1f2328 }
.title { font-weight: 600 } .page { fill: #fff; stroke: #d1d9e0 } .ours { fill: #1f7a5f } .peer { fill: #98a2ad }
@media (prefers-color-scheme: dark) {
text { fill: #e6edf3 } .page { fill: #0d1117; stroke: #3d444d } .ours { fill: #4cc39b } .peer { fill: #6e7885 }
}
</style>
`

// bar is the median rate of one system, in messages per second.
type bar struct {
	peer string
	rate float64
}

// chartOfFiles returns an SVG chart of the reports that -o json wrote to paths. All must be of the same commit.
func chartOfFiles(paths []string) ([]byte, error) {
	var all report
	var commit string
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		var r report
		if err := json.Unmarshal(text, &r); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		if commit = cmp.Or(commit, r.Machine.Commit); commit != r.Machine.Commit {
			return nil, fmt.Errorf("%s measures commit %s, but %s measures %s", path, r.Machine.Commit, paths[0], commit)
		}
		all.Results, all.Leases = append(all.Results, r.Results...), append(all.Leases, r.Leases...)
	}
	return all.chart()
}

// chart draws the comparison of leases if the report has one, and otherwise the rates.
func (r *report) chart() ([]byte, error) {
	if len(r.Leases) > 0 {
		return leaseChart(r.Leases), nil
	}
	return rateChart(r.Results)
}

// barsOf returns one bar for each system that ran a workload. Of several ways to use a peer, the fastest counts.
func barsOf(results []*result, work string) []bar {
	var bars []bar
	for _, r := range results {
		rate, _, _ := r.of(func(f *metrics) float64 { return max(f.Sent, f.Taken) })
		if r.Work != work || r.Skipped != "" || rate == 0 {
			continue
		}
		if i := slices.IndexFunc(bars, func(b bar) bool { return b.peer == r.Peer }); i >= 0 {
			bars[i].rate = max(bars[i].rate, rate)
		} else {
			bars = append(bars, bar{r.Peer, rate})
		}
	}
	return bars
}

func rateChart(results []*result) ([]byte, error) {
	var d drawing
	left := func(column int) int { return chartMargin + labelWidth + column*columnWidth }
	width := 0
	for column, title := range chartColumns {
		for _, row := range chartRows {
			if len(barsOf(results, row.works[column])) > 0 {
				d.text(left(column), chartMargin+13, "title", title)
				width = left(column + 1)
				break
			}
		}
	}
	y := headerHeight
	for _, row := range chartRows {
		columns := [2][]bar{barsOf(results, row.works[0]), barsOf(results, row.works[1])}
		var peers []string
		var fastest float64
		for _, b := range slices.Concat(columns[:]...) {
			if fastest = max(fastest, b.rate); !slices.Contains(peers, b.peer) {
				peers = append(peers, b.peer)
			}
		}
		if len(peers) == 0 {
			continue
		}
		d.text(chartMargin, y, "title", row.title)
		width = max(width, chartMargin+textWidth(row.title))
		top := func(peer string) int { return y + 10 + slices.Index(peers, peer)*barStep }
		for _, peer := range peers {
			d.text(chartMargin, top(peer)+13, "label", peer)
		}
		for column, bars := range columns {
			for _, b := range bars {
				d.bar(left(column), top(b.peer), int(b.rate/fastest*longestBar), b.peer, grouped(roundRate(b.rate)))
			}
		}
		y += len(peers)*barStep + 36
	}
	if y == headerHeight {
		return nil, errors.New("the reports contain none of the workloads that the chart shows")
	}
	const caption = "Median messages of 1 KiB per second. Each workload has its own scale."
	d.text(chartMargin, y-4, "label", caption)
	width = max(width, chartMargin+textWidth(caption))
	return d.svg("Messages per second of leasemq and its peers", width, y+chartMargin-6), nil
}

// drawing collects the elements of a chart.
type drawing struct{ body bytes.Buffer }

func (d *drawing) text(x, y int, class, s string) {
	fmt.Fprintf(&d.body, "<text x=\"%d\" y=\"%d\" class=%q>%s</text>\n", x, y, class, html.EscapeString(s))
}

// textWidth returns the pixels to reserve for a label, which suffice in a wide font such as DejaVu Sans.
func textWidth(label string) int {
	const pixelsPerLetter, gap = 7, 12
	return utf8.RuneCountInString(label)*pixelsPerLetter + gap
}

// bar draws a bar in the color of its system, followed by a label.
func (d *drawing) bar(x, y, width int, peer, label string) {
	class := "peer"
	if peer == (ours{}).name() {
		class = "ours"
	}
	width = max(width, 1)
	fmt.Fprintf(&d.body, "<rect x=\"%d\" y=\"%d\" width=\"%d\" height=\"%d\" class=%q/>\n",
		x, y, width, barHeight, class)
	d.text(x+width+6, y+13, "label", label)
}

func (d *drawing) svg(title string, width, height int) []byte {
	return fmt.Appendf(nil, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d">
<title>%s</title>
%s<rect x="0.5" y="0.5" width="%d" height="%d" rx="6" class="page"/>
%s</svg>
`, width, height, title, chartStyle, width-1, height-1, &d.body)
}

// roundRate rounds a positive rate to three significant digits.
func roundRate(rate float64) float64 {
	unit := math.Pow(10, math.Floor(math.Log10(rate))-2)
	return math.Round(rate/unit) * unit
}
