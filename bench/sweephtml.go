package bench

import (
	"cmp"
	_ "embed"
	"fmt"
	"html/template"
	"io"
	"maps"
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
	Curves  []rateCurve
}

// rateCurve is the latency of one lane, size and batch at each offered rate. The page's script draws it.
type rateCurve struct {
	Title  string      `json:"title"`
	Points []ratePoint `json:"points"` // by rising rate
}

// ratePoint holds the medians of the rounds at one rate. The latencies are 0 if no round has a sample.
type ratePoint struct {
	Offered float64 `json:"offered"`
	Reached float64 `json:"reached"`
	P50     float64 `json:"p50_us"`
	P99     float64 `json:"p99_us"`
}

// curves returns a curve for each lane, size and batch that was measured at several rates.
func (s *Sweep) curves() (curves []rateCurve) {
	for _, row := range s.rows() {
		others := maps.Clone(row.flags)
		delete(others, "rate")
		title := strings.TrimSpace(row.Lane + " " + combinationName(others))
		if len(curves) == 0 || curves[len(curves)-1].Title != title { // the rate varies fastest
			curves = append(curves, rateCurve{Title: title})
		}
		point := ratePoint{Reached: row.MessagesPerS.Median}
		point.Offered, _ = row.Rate.Float64() // 0 for a workload without a rate
		if row.P50 != nil {
			point.P50, point.P99 = row.P50.Median, row.P99.Median
		}
		curve := &curves[len(curves)-1]
		curve.Points = append(curve.Points, point)
		slices.SortFunc(curve.Points, func(a, b ratePoint) int { return cmp.Compare(a.Offered, b.Offered) })
	}
	return slices.DeleteFunc(curves, func(c rateCurve) bool { return len(c.Points) < 2 })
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

// HTML writes the sweep as one page with its tables, its bar charts, and plots of latency against rate.
func (s *Sweep) HTML(w io.Writer) error {
	if s.only != nil {
		return s.only.HTML(w)
	}
	p := shownSweep{shownPage: s.origin().shown(), Tables: s.tables(), Remarks: s.remarks(), Curves: s.curves()}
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
