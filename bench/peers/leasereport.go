package main

import (
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
)

// leaseResult is one cell of the comparison: the trials of one kind of worker in one row.
type leaseResult struct {
	Row     string       `json:"row"`
	Title   string       `json:"title"`
	Peer    string       `json:"peer"`
	Variant leaseVariant `json:"variant,omitempty"`
	// ShouldMove is set if the fault stops the job. Otherwise a second start is a duplicate.
	ShouldMove bool `json:"should_move"`
	Trials     int  `json:"trials"`
	// StartedAgainMs has the time from the fault for each trial whose job started again within WatchedS.
	StartedAgainMs []float64 `json:"started_again_ms"`
	WatchedS       float64   `json:"watched_s"`
	// RestartMs is the time from the kill of the server until it listened again.
	RestartMs int64 `json:"restart_ms,omitempty"`
}

// resultsOf merges the trials of each cell, which are adjacent.
func resultsOf(trials []*leaseTrial) (results []leaseResult) {
	for i, t := range trials {
		if i == 0 || t.row.id != trials[i-1].row.id || t.peer != trials[i-1].peer || t.variant != trials[i-1].variant {
			results = append(results, leaseResult{
				Row: t.row.id, Title: t.row.title, Peer: t.peer, Variant: t.variant, ShouldMove: t.row.fault.stopsJob(),
				StartedAgainMs: []float64{}, WatchedS: t.row.watchFor.Seconds(),
			})
		}
		r := &results[len(results)-1]
		r.Trials++
		r.RestartMs = max(r.RestartMs, t.outage.Milliseconds())
		if t.startedAgain() {
			r.StartedAgainMs = append(r.StartedAgainMs, float64(t.handOver().Microseconds())/1000)
		}
	}
	return results
}

func (r *leaseResult) worker() string { return strings.TrimSpace(r.Peer + " " + string(r.Variant)) }

// medianMs returns the median hand-over time, in which a job that has not moved counts as infinitely slow.
func (r *leaseResult) medianMs() float64 {
	stuck := slices.Repeat([]float64{math.Inf(1)}, r.Trials-len(r.StartedAgainMs))
	return median(append(stuck, r.StartedAgainMs...))
}

func (r *leaseResult) outcome() string {
	switch again := len(r.StartedAgainMs); {
	case r.ShouldMove && math.IsInf(r.medianMs(), 1):
		return fmt.Sprintf("not within %g s", r.WatchedS)
	case r.ShouldMove:
		return grouped(math.Round(r.medianMs())) + " ms"
	case again == 0:
		return "ran once"
	default:
		return fmt.Sprintf("%d of %d repeated", again, r.Trials)
	}
}

func (r *leaseResult) details() string {
	switch times := r.StartedAgainMs; {
	case r.RestartMs > 0:
		return fmt.Sprintf("the server listened again after %s ms", grouped(float64(r.RestartMs)))
	case r.ShouldMove && len(times) > 0:
		return fmt.Sprintf("%d of %d moved, after %s to %s ms", len(times), r.Trials,
			grouped(math.Round(slices.Min(times))), grouped(math.Round(slices.Max(times))))
	}
	return ""
}

// rowOrder is the order of the report. The rows run in another order, so that the kills meet servers that have warmed up.
var rowOrder = []string{"kill", "kill-large", "freeze", "hang", "long", "cut", "restart"}

// byRow groups the results of the rows whose job should move, or of the others.
func byRow(results []leaseResult, shouldMove bool) (rows [][]leaseResult) {
	for _, r := range results {
		if r.ShouldMove != shouldMove {
			continue
		}
		i := slices.IndexFunc(rows, func(row []leaseResult) bool { return row[0].Row == r.Row })
		if i < 0 {
			i, rows = len(rows), append(rows, nil)
		}
		rows[i] = append(rows[i], r)
	}
	slices.SortStableFunc(rows, func(a, b []leaseResult) int {
		return slices.Index(rowOrder, a[0].Row) - slices.Index(rowOrder, b[0].Row)
	})
	return rows
}

// leaseQuestions are the two halves of the comparison.
var leaseQuestions = []struct {
	text       string
	shouldMove bool
}{
	{"How soon does another worker start a stopped job?", true},
	{"Does a healthy job run only once?", false},
}

func writeLeases(w io.Writer, results []leaseResult, markdown bool) {
	for _, question := range leaseQuestions {
		table := [][]string{{"case", "worker", "result", "details"}}
		for _, r := range slices.Concat(byRow(results, question.shouldMove)...) {
			table = append(table, []string{r.Title, r.worker(), r.outcome(), r.details()})
		}
		if len(table) == 1 {
			continue
		}
		fmt.Fprintf(w, "\n%s\n\n", question.text)
		if markdown {
			writeMarkdown(w, table)
		} else {
			writeColumns(w, table)
		}
	}
}

// The axis of times is logarithmic, because hand-overs take from milliseconds to more than a minute.
const (
	axisStartMs = 1
	decadeWidth = 50 // pixels
)

var axisLabels = []string{"1 ms", "10 ms", "100 ms", "1 s", "10 s", "100 s"}

// barLength returns the length of the result's bar in pixels. The bar of a stuck job ends when the watch ended.
func (r *leaseResult) barLength() int {
	const longestCount = 60
	if !r.ShouldMove {
		return len(r.StartedAgainMs) * longestCount / r.Trials
	}
	ms := max(min(r.medianMs(), r.WatchedS*1000), axisStartMs)
	return int(math.Round(math.Log10(ms/axisStartMs) * decadeWidth))
}

// timeAxis draws the axis of times, with its origin at x.
func (d *drawing) timeAxis(x, y int) {
	const tickHeight = 5
	fmt.Fprintf(&d.body, "<path d=\"M%d %dh%d", x, y, (len(axisLabels)-1)*decadeWidth)
	for i := range axisLabels {
		fmt.Fprintf(&d.body, "M%d %dv%d", x+i*decadeWidth, y, tickHeight)
	}
	d.body.WriteString("\" stroke=\"#6e7885\"/>\n")
	for i, label := range axisLabels {
		fmt.Fprintf(&d.body, "<text x=\"%d\" y=\"%d\" text-anchor=\"middle\" style=\"font-size: 11px\">%s</text>\n",
			x+i*decadeWidth, y+tickHeight+12, label)
	}
}

// leaseChart draws one column for each question. All times share one scale.
func leaseChart(results []leaseResult) []byte {
	const leastColumnWidth, axisHeight = 400, 22
	var d drawing
	width, height := chartMargin, 0
	for _, question := range leaseQuestions {
		rows := byRow(results, question.shouldMove)
		x, y, nameWidth := width, headerHeight, 0
		for _, r := range slices.Concat(rows...) {
			nameWidth = max(nameWidth, textWidth(r.worker()))
		}
		right := x + leastColumnWidth
		d.text(x, chartMargin+13, "title", question.text)
		for _, row := range rows {
			d.text(x, y, "title", row[0].Title)
			for i, r := range row {
				top, length := y+10+i*barStep, r.barLength()
				d.text(x, top+13, "label", r.worker())
				d.bar(x+nameWidth, top, length, r.Peer, r.outcome())
				right = max(right, x+nameWidth+length+textWidth(r.outcome()))
			}
			if question.shouldMove {
				d.timeAxis(x+nameWidth, y+10+len(row)*barStep)
				right = max(right, x+nameWidth+len(axisLabels)*decadeWidth)
				y += axisHeight
			}
			y += len(row)*barStep + 36
		}
		width, height = right+chartMargin, max(height, y)
	}
	d.text(chartMargin, height-4, "label", "Shorter bars are better. Times are medians, on a logarithmic axis.")
	return d.svg("Hand-over times and repeated jobs of leasemq and its peers", width, height+chartMargin-6)
}
