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

	"github.com/leasemq/leasemq/internal/web/uplot"
)

// The page is self-contained: it embeds uPlot, the script that draws the plots, and the data.
var (
	//go:embed html/report.html.tmpl
	pageSource string
	//go:embed html/report.css
	pageCSS string
	//go:embed html/report.js
	pageJS string
)

var page = template.Must(template.New("report").Funcs(template.FuncMap{
	"us":      showUs,
	"whole":   showWhole,
	"tenth":   showTenths,
	"rate":    showRate,
	"mbPerS":  showMBPerS,
	"words":   func(s string) string { return strings.ReplaceAll(s, "_", " ") },
	"meaning": func(lane string) string { return laneMeanings[lane] },
	"mb":      func(n uint64) string { return fmt.Sprintf("%.0f MB", float64(n)/1e6) },
}).Parse(pageSource))

// shownPair is a name and its value.
type shownPair struct{ Name, Value string }

// shownGoal is a goal as the page shows it.
type shownGoal struct {
	Goal, Measured string
	Met            bool
}

// plotted is what the page's script draws.
type plotted struct {
	Lanes  []LaneReport  `json:"lanes"`
	Series []Point       `json:"series"`
	Rounds []CeilingPart `json:"rounds"`
	Rated  []string      `json:"rated"` // the lanes whose throughput is drawn
}

// shownPage is the data for the page's template.
type shownPage struct {
	*Report
	Opening []string
	Counts  []shownPair
	Machine []shownPair
	Set     []shownPair // flags
	Held    []shownGoal
	Ceiling []CeilingPart
	Plotted plotted

	UplotJS, PageJS   template.JS
	UplotCSS, PageCSS template.CSS
	UplotLicense      string
}

// HTML writes the report as one page with plots.
func (r *Report) HTML(w io.Writer) error {
	p := r.shown()
	if err := page.Execute(w, &p); err != nil {
		return fmt.Errorf("bench: the page of the report: %w", err)
	}
	return nil
}

func (r *Report) shown() shownPage {
	m := &r.Machine
	p := shownPage{
		Report: r, Opening: r.opening, Counts: r.shownCounters(),
		Machine: []shownPair{
			{"processor", m.CPU}, {"cores", fmt.Sprint(m.Cores)}, {"memory", fmt.Sprintf("%.1f GiB", float64(m.MemoryBytes)/(1<<30))},
			{"system", m.OS}, {"kernel", m.Kernel}, {"file system", m.Filesystem}, {"Go", m.Go}, {"commit", cmp.Or(m.Commit, "unknown")}, {"leasemq", m.Version},
		},
		Plotted: plotted{Lanes: r.Lanes, Series: r.Series, Rated: []string{}},
		UplotJS: template.JS(uplot.JS), PageJS: template.JS(pageJS),
		UplotCSS: template.CSS(uplot.CSS), PageCSS: template.CSS(pageCSS), UplotLicense: uplot.License,
	}
	for _, l := range r.Lanes {
		if l.Main && hasRate(l.Name) {
			p.Plotted.Rated = append(p.Plotted.Rated, l.Name)
		}
	}
	if percent, ok := r.extra[stolenKey]; ok {
		p.Machine = append(p.Machine, shownPair{"CPU time stolen by the host", fmt.Sprintf("%.1f%%", percent)})
	}
	for _, name := range slices.Sorted(maps.Keys(r.Flags)) {
		p.Set = append(p.Set, shownPair{name, r.Flags[name]})
	}
	for _, g := range r.Goals {
		p.Held = append(p.Held, shownGoal{g.label(), g.show(), g.Met})
	}
	p.Ceiling, _ = r.extra["ceiling"].([]CeilingPart)
	for _, part := range p.Ceiling {
		if part.Part != limitBurst && part.Part != limitSustained { // they repeat values of other parts
			p.Plotted.Rounds = append(p.Plotted.Rounds, part)
		}
	}
	return p
}
