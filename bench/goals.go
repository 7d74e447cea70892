package bench

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/internal/bench/rig"
)

// Goal is a bound for one result of a report, such as "p99<=1ms", "send.rate>=350000" or "renewals>=1".
//
//	goal   = [ lane "." ] metric ( "<=" | ">=" ) bound
//	metric = "rate" | "mb_per_s" | "p50" | "p90" | "p99" | "p99.9" | "max" | "messages" | "errors" | a counter's name
//
// The bound of a latency is a duration, and any other bound is a number. A goal without a lane applies to every main
// lane.
type Goal struct {
	Lane   string // "" for every main lane, or for a counter
	Metric string
	Most   bool    // Bound is an upper bound; otherwise it is a lower bound
	Bound  float64 // in µs for a latency
}

// GoalResult is a goal and whether it was met.
type GoalResult struct {
	Goal     string  `json:"goal"` // the goal as text, including its lane
	Bound    float64 `json:"bound"`
	Measured float64 `json:"measured"` // in the unit of Bound: µs for a latency
	Met      bool    `json:"met"`
	Unknown  bool    `json:"unknown,omitempty"` // the report has no value for the metric, so the goal is missed
}

// latencies are the metrics whose bound is a duration.
var latencies = map[string]func(*Rate) float64{
	"p50":   func(r *Rate) float64 { return r.P50 },
	"p90":   func(r *Rate) float64 { return r.P90 },
	"p99":   func(r *Rate) float64 { return r.P99 },
	"p99.9": func(r *Rate) float64 { return r.P999 },
	"max":   func(r *Rate) float64 { return r.Max },
}

var numbers = map[string]func(*Rate) float64{
	"rate":     func(r *Rate) float64 { return r.MessagesPerS },
	"mb_per_s": func(r *Rate) float64 { return r.MBPerS },
	"messages": func(r *Rate) float64 { return float64(r.Messages) },
	"errors":   func(r *Rate) float64 { return float64(r.Errors) },
}

// ParseGoal parses a goal; see Goal for the syntax.
func ParseGoal(s string) (g Goal, err error) {
	name, bound, found := strings.Cut(s, "<=")
	if g.Most = found; !found {
		name, bound, found = strings.Cut(s, ">=")
	}
	name, bound = strings.TrimSpace(name), strings.TrimSpace(bound)
	if !found || name == "" || bound == "" {
		return g, fmt.Errorf("goal %q: a metric, <= or >=, and a bound are needed, as in p99<=1ms or send.rate>=350000", s)
	}
	if g.Metric = name; !g.isLaneMetric() { // the dot in p99.9 does not separate a lane
		if lane, metric, ok := strings.Cut(name, "."); ok {
			g.Lane, g.Metric = lane, metric
		}
	}
	if _, ok := latencies[g.Metric]; ok {
		d, err := time.ParseDuration(bound)
		if err != nil {
			return g, fmt.Errorf("goal %q: the bound of a latency is a duration, as in 1.5ms", s)
		}
		g.Bound = rig.Microseconds(d)
		return g, nil
	}
	g.Bound, err = strconv.ParseFloat(bound, 64)
	if err != nil || g.Bound != g.Bound {
		return g, fmt.Errorf("goal %q: the bound of %s is a number", s, g.Metric)
	}
	return g, nil
}

func latencyGoal(lane, metric string, most time.Duration) Goal {
	return Goal{Lane: lane, Metric: metric, Most: true, Bound: rig.Microseconds(most)}
}

// isLaneMetric reports whether the goal's metric is one that lanes have, rather than a counter.
func (g *Goal) isLaneMetric() bool { return latencies[g.Metric] != nil || numbers[g.Metric] != nil }

func (g Goal) String() string {
	name := g.Metric
	if g.Lane != "" {
		name = g.Lane + "." + name
	}
	sign := ">="
	if g.Most {
		sign = "<="
	}
	if _, ok := latencies[g.Metric]; ok {
		return name + sign + showUs(g.Bound)
	}
	return name + sign + strconv.FormatFloat(g.Bound, 'f', -1, 64)
}

// judge evaluates the given goals, the workload's own goals, and the goal that no main lane has errors.
func (r *Report) judge(goals []Goal) {
	for _, l := range r.Lanes {
		if l.Main {
			goals = append(goals[:len(goals):len(goals)], Goal{Lane: l.Name, Metric: "errors", Most: true})
		}
	}
	for _, g := range append(goals[:len(goals):len(goals)], r.always...) {
		r.Goals = append(r.Goals, r.results(g)...)
	}
}

// judgeRate adds the goal that the run keeps up with --rate.
func (run *Run) judgeRate() {
	for _, l := range run.report.Lanes {
		if run.Rate > 0 && (l.Name == "send" && l.Main || l.Name == "send_to_handler") {
			reached, needed := run.paceOf(&l.Rate)
			run.report.Goals = append(run.report.Goals, Goal{Lane: l.Name, Metric: "rate", Bound: needed}.evaluate(reached))
		}
	}
}

// paceOf returns the rate of a lane's answers, and the lowest rate at which the lane keeps up with --rate.
func (run *Run) paceOf(l *Rate) (reached, needed float64) {
	offered := float64(run.Rate)
	needed = keptUpShare * offered
	if run.WarmUp > 0 && l.Messages > 0 { // one batch may have been counted in the warm-up
		needed = max(min(needed, offered-float64(run.Batch)/l.Seconds), 0)
	}
	return max(l.MessagesPerS, l.Answered), math.Floor(100*needed) / 100
}

// results evaluates a goal, once for each lane to which it applies.
func (r *Report) results(g Goal) (results []GoalResult) {
	if g.isLaneMetric() {
		for _, l := range r.Lanes {
			if l.Name == g.Lane || g.Lane == "" && l.Main {
				g := g
				g.Lane = l.Name
				results = append(results, g.evaluateLane(&l.Rate))
			}
		}
	} else if n, ok := r.Counters[g.Metric]; ok && g.Lane == "" {
		results = append(results, g.evaluate(float64(n)))
	}
	if results == nil {
		results = append(results, g.unmeasured())
	}
	return results
}

// evaluateLane evaluates the goal for one lane. A lane without messages has no latency, so it misses a goal for one.
func (g Goal) evaluateLane(lane *Rate) GoalResult {
	if number := numbers[g.Metric]; number != nil {
		return g.evaluate(number(lane))
	}
	if lane.Messages == 0 {
		return g.unmeasured()
	}
	return g.evaluate(latencies[g.Metric](lane))
}

func (g Goal) unmeasured() GoalResult {
	return GoalResult{Goal: g.String(), Bound: g.Bound, Unknown: true}
}

// evaluate compares a measured value with the goal's bound.
func (g Goal) evaluate(measured float64) GoalResult {
	met := measured >= g.Bound
	if g.Most {
		met = measured <= g.Bound
	}
	return GoalResult{Goal: g.String(), Bound: g.Bound, Measured: measured, Met: met}
}

// Missed returns an error that lists the missed goals, or nil if all were met.
func (r *Report) Missed() error {
	var missed []string
	for _, g := range r.Goals {
		switch {
		case g.Unknown:
			missed = append(missed, g.Goal+" (the report has no such metric, or no sample of it)")
		case !g.Met:
			missed = append(missed, fmt.Sprintf("%s (measured %s)", g.Goal, g.show()))
		}
	}
	if missed == nil {
		return nil
	}
	return fmt.Errorf("goals missed: %s", strings.Join(missed, ", "))
}

// show formats the measured value.
func (g *GoalResult) show() string {
	if g.Unknown {
		return "-"
	}
	name := strings.FieldsFunc(g.Goal, func(c rune) bool { return c == '<' || c == '>' })[0]
	for metric := range latencies {
		if name == metric || strings.HasSuffix(name, "."+metric) {
			return showUs(g.Measured)
		}
	}
	if g.Measured < 1000 {
		return strconv.FormatFloat(g.Measured, 'g', 4, 64)
	}
	return strconv.FormatFloat(g.Measured, 'f', 0, 64)
}

// showUs formats microseconds as a duration with about three significant digits.
func showUs(us float64) string {
	d := time.Duration(us * float64(time.Microsecond))
	switch {
	case d >= 10*time.Second:
		d = d.Round(100 * time.Millisecond)
	case d >= time.Second:
		d = d.Round(10 * time.Millisecond)
	case d >= 10*time.Millisecond:
		d = d.Round(100 * time.Microsecond)
	case d >= time.Millisecond:
		d = d.Round(10 * time.Microsecond)
	case d >= 10*time.Microsecond:
		d = d.Round(100 * time.Nanosecond)
	}
	return d.String()
}
