package bench

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"
	"time"
)

// Report is the result of a run. Scripts rely on its JSON keys, so keys may be added but not renamed.
//
// Besides the fields below, the top level of the JSON has the Rate of the first lane, the counters, and the workload's
// extra results.
type Report struct {
	Workload string            `json:"workload"`
	Started  time.Time         `json:"started"`
	Machine  Machine           `json:"machine"`
	Flags    map[string]string `json:"flags"` // all flags and their values
	Notes    []string          `json:"notes,omitempty"`
	Lanes    []LaneReport      `json:"lanes"`
	Counters map[string]uint64 `json:"counters"`
	Goals    []GoalResult      `json:"goals"`
	Broker   *BrokerUse        `json:"broker,omitempty"` // nil if the broker could not be sampled
	Series   []Point           `json:"series"`

	order  []string // the names of the counters, in the order of their addition
	always []Goal   // the workload's own goals, which are always checked
	extra  map[string]any

	subject   string          // what was measured, as the object of a sentence
	opening   []string        // the sentences with which a report for people begins
	defaulted map[string]bool // the flags that the command line did not set
}

// stolenKey is the extra result that holds the share of this machine's CPU time that its host withheld during the run.
const stolenKey = "cpu_stolen_percent"

// LaneReport is the result of one lane.
type LaneReport struct {
	Name string `json:"lane"`
	Main bool   `json:"main"`
	Rate
	Percentiles []Percentile `json:"percentiles"`
}

// Percentile is one point of a latency distribution: P percent of the latencies are at most Us microseconds.
type Percentile struct {
	P  float64 `json:"p"`
	Us float64 `json:"us"`
}

func newReport(workload, version string, f *Flags) *Report {
	r := &Report{
		Workload: workload, Started: time.Now().UTC().Truncate(time.Millisecond), Machine: thisMachine(f.Settings.Dir, version),
		Flags: f.All(), Lanes: []LaneReport{}, Counters: map[string]uint64{}, Goals: []GoalResult{}, Series: []Point{},
		extra: map[string]any{}, defaulted: map[string]bool{},
	}
	for name := range r.Flags {
		r.defaulted[name] = !f.Changed(name)
	}
	s := &f.Settings
	for key, v := range map[string]any{
		"size": s.Size, "batch": s.Batch, "producers": s.Producers, "consumers": s.Consumers, "window": s.Window,
	} {
		if _, ok := r.Flags[key]; ok {
			r.extra[key] = v
		}
	}
	if s.Embedded {
		r.extra["fsync"], r.extra["io"] = s.Fsync, s.IO
	}
	return r
}

func (r *Report) count(name string, n uint64) {
	if _, ok := r.Counters[name]; !ok {
		r.order = append(r.order, name)
	}
	r.Counters[name] = n
}

func (r *Report) addLane(l *Lane) {
	r.Lanes = append(r.Lanes, LaneReport{Name: l.name, Main: l.main, Rate: l.rate(), Percentiles: l.percentiles()})
}

// Messages returns the total number of messages in all lanes.
func (r *Report) Messages() (n uint64) {
	for _, l := range r.Lanes {
		n += l.Messages
	}
	return n
}

// MarshalJSON writes the report's fields, followed by the additional top-level keys that Report describes.
func (r *Report) MarshalJSON() ([]byte, error) {
	type declared Report
	b, err := json.Marshal((*declared)(r))
	if err != nil {
		return nil, err
	}
	flat := map[string]any{}
	if len(r.Lanes) > 0 {
		rate, err := json.Marshal(r.Lanes[0].Rate)
		if err != nil {
			return nil, err
		}
		if err := json.Unmarshal(rate, &flat); err != nil {
			return nil, err
		}
	}
	for name, n := range r.Counters {
		flat[name] = n
	}
	maps.Copy(flat, r.extra)
	more, err := json.Marshal(flat)
	if err != nil || len(flat) == 0 {
		return b, err
	}
	return slices.Concat(bytes.TrimSuffix(b, []byte("}")), []byte(","), bytes.TrimPrefix(more, []byte("{"))), nil
}
