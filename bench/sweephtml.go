package bench

import (
	_ "embed"
	"fmt"
	"html/template"
	"io"
	"slices"
	"strings"
)

//go:embed html/sweep.html.tmpl
var sweepPageSource string

// sweepPage uses the templates "head" and "origin" of the page of a single run.
var sweepPage = template.Must(page.New("sweep").Parse(sweepPageSource))

// shownSweep is the data for sweepPage.
type shownSweep struct {
	shownPage
	Tables  []shownTable
	Remarks []string
	Charts  []shownChart
}

// shownChart compares one result of one lane across the combinations.
type shownChart struct {
	Title string
	Bars  []shownBar
}

// shownBar is a median and its range. The positions are percentages of the highest value in the chart.
type shownBar struct {
	Label, Value     string
	Median, Min, Max float64
}

// HTML writes the sweep as one page with its tables and bar charts.
func (s *Sweep) HTML(w io.Writer) error {
	if s.only != nil {
		return s.only.HTML(w)
	}
	p := shownSweep{shownPage: s.origin().shown(), Tables: s.tables(), Remarks: s.remarks()}
	p.Opening = s.opening()
	for rows := range slices.Chunk(s.rows(), len(s.runs)) {
		p.Charts = append(p.Charts,
			chartOf("messages/s", rows, showWhole, sweepRow.shownRate),
			chartOf("MB/s", rows, showTenths, sweepRow.shownMBPerS),
			chartOf("p50 latency", rows, showUs, func(r sweepRow) *spread { return r.P50 }),
			chartOf("p99 latency", rows, showUs, func(r sweepRow) *spread { return r.P99 }),
		)
	}
	if err := sweepPage.Execute(w, &p); err != nil {
		return fmt.Errorf("bench: the page of the report: %w", err)
	}
	return nil
}

// chartOf draws one result of the rows of a lane. The chart has no bars if all values are 0 or unknown.
func chartOf(title string, rows []sweepRow, show func(float64) string, result func(sweepRow) *spread) shownChart {
	chart := shownChart{Title: rows[0].Lane + ": " + title}
	var highest float64
	for _, row := range rows {
		if r := result(row); r != nil {
			highest = max(highest, r.Max)
		}
	}
	for _, row := range rows {
		if r := result(row); r != nil && highest > 0 {
			chart.Bars = append(chart.Bars, shownBar{
				Label: strings.Trim(combinationName(row.flags), "()"), Value: show(r.Median),
				Median: 100 * r.Median / highest, Min: 100 * r.Min / highest, Max: 100 * r.Max / highest,
			})
		}
	}
	return chart
}
