package bench

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// sweepRow is one lane of one combination. Scripts rely on its JSON keys.
type sweepRow struct {
	Size         json.Number `json:"size,omitempty"`
	Batch        json.Number `json:"batch,omitempty"`
	Rate         json.Number `json:"rate,omitempty"`
	Lane         string      `json:"lane"`
	Rounds       int         `json:"rounds"`
	MessagesPerS *spread     `json:"msgs_per_s"`
	MBPerS       *spread     `json:"mb_per_s"`
	P50          *spread     `json:"p50_us"` // nil if no round has a sample
	P99          *spread     `json:"p99_us"`

	flags map[string]string
}

// shownRate returns the messages per second for people, or nil if the lane has no meaningful rate.
func (r sweepRow) shownRate() *spread { return ifRated(r.Lane, r.MessagesPerS) }

func (r sweepRow) shownMBPerS() *spread { return ifRated(r.Lane, r.MBPerS) }

func ifRated(lane string, result *spread) *spread {
	if !hasRate(lane) {
		return nil
	}
	return result
}

// rows returns the rows of each lane in turn, so that comparable rows are adjacent.
func (s *Sweep) rows() (rows []sweepRow) {
	for _, lane := range s.runs[0][0].comparedLanes() {
		for _, rounds := range s.runs {
			rows = append(rows, rowOf(lane.Name, rounds))
		}
	}
	return rows
}

func rowOf(lane string, rounds []*Report) sweepRow {
	var rates, megabytes, p50s, p99s []float64
	for _, r := range rounds {
		result := r.result(lane)
		rates, megabytes = append(rates, result.MessagesPerS), append(megabytes, result.MBPerS)
		if result.Messages > 0 {
			p50s, p99s = append(p50s, result.P50), append(p99s, result.P99)
		}
	}
	flags := rounds[0].Flags
	return sweepRow{
		Size: json.Number(flags["size"]), Batch: json.Number(flags["batch"]), Rate: json.Number(flags["rate"]),
		Lane: lane, Rounds: len(rounds), flags: flags,
		MessagesPerS: spreadOf(rates), MBPerS: spreadOf(megabytes), P50: spreadOf(p50s), P99: spreadOf(p99s),
	}
}

// origin returns a report that has only the machine and the flags of the whole sweep.
func (s *Sweep) origin() *Report {
	first := s.runs[0][0]
	origin := &Report{
		Workload: first.Workload, Started: first.Started, Machine: first.Machine,
		Flags: maps.Clone(first.Flags), defaulted: first.defaulted, extra: map[string]any{},
	}
	for _, flag := range sweptValues(first.Flags) {
		var values []string
		for _, rounds := range s.runs {
			values = appendDistinct(values, rounds[0].Flags[flag.Name])
		}
		origin.Flags[flag.Name] = strings.Join(values, ",")
	}
	for _, r := range slices.Concat(s.runs...) {
		if percent, ok := r.extra[stolenKey].(float64); ok {
			highest, _ := origin.extra[stolenKey].(float64)
			origin.extra[stolenKey] = max(highest, percent)
		}
	}
	return origin
}

func appendDistinct(list []string, texts ...string) []string {
	for _, text := range texts {
		if !slices.Contains(list, text) {
			list = append(list, text)
		}
	}
	return list
}

// warnings reports each kind of warning once, although its numbers differ from run to run.
func (s *Sweep) warnings() (list []string) {
	runs := slices.Concat(s.runs...)
	var kinds []string
	byKind := map[string][]string{}
	for _, rounds := range s.runs {
		for round, r := range rounds {
			warnings, _ := r.extra["warnings"].([]string)
			for _, warning := range warnings {
				kind := strings.Join(strings.FieldsFunc(warning, unicode.IsDigit), "")
				kinds, byKind[kind] = appendDistinct(kinds, kind), append(byKind[kind], runName(round, r)+": "+warning)
			}
		}
	}
	for _, kind := range kinds {
		list = append(list, fmt.Sprintf("In %d of %d runs, such as %s", len(byKind[kind]), len(runs), byKind[kind][0]))
	}
	list = append(list, s.unsteadyRows()...)
	for _, err := range s.refused {
		list = append(list, fmt.Sprintf("A combination is left out: %v.", err))
	}
	if len(runs) < s.planned {
		list = append(list, fmt.Sprintf("Only %d of %d runs were completed, and the others are left out.", len(runs), s.planned))
	}
	return list
}

// A row is unsteady if its highest and its lowest round differ by such a factor. The tail of a latency varies most.
const (
	unsteadyFactor     = 2
	unsteadyTailFactor = 5
)

// unsteadyRows returns a warning for each row whose rounds differ too much for their median to mean anything.
func (s *Sweep) unsteadyRows() (warnings []string) {
	for _, row := range s.rows() {
		for _, result := range []struct {
			name   string
			spread *spread
			factor float64
		}{{"rates", row.shownRate(), unsteadyFactor}, {"p50 latencies", row.P50, unsteadyFactor}, {"p99 latencies", row.P99, unsteadyTailFactor}} {
			if x := result.spread; x != nil && x.Min > 0 && x.Max >= result.factor*x.Min {
				name := strings.TrimSpace(row.Lane + " " + combinationName(row.flags))
				warnings = append(warnings, fmt.Sprintf("The %s of %s differ by a factor of %.1f between rounds, so their median is "+
					"unreliable. Use longer runs, or a quieter machine.", result.name, name, x.Max/x.Min))
				break
			}
		}
	}
	return warnings
}

// opening returns the sentences with which the report begins.
func (s *Sweep) opening() (sentences []string) {
	if subject := s.runs[0][0].subject; subject != "" {
		sentences = append(sentences, "Measured "+subject+".")
	}
	if len(s.runs) > 1 {
		sentences = append(sentences, "That describes the first row. The other rows vary the size, the batch or the rate.")
	}
	if s.rounds > 1 {
		rounds := plural(len(s.runs[0]), "round")
		if len(s.runs[len(s.runs)-1]) < len(s.runs[0]) {
			rounds = "up to " + rounds
		}
		sentences = append(sentences, "Each result is the median of "+rounds+", with the range from the lowest to the highest.")
	}
	warnings, missed := s.warnings(), len(s.misses())
	for _, warning := range warnings {
		sentences = append(sentences, "WARNING: "+warning)
	}
	switch {
	case missed > 0:
		sentences = append(sentences, plural(missed, "run")+" MISSED goals, as listed below.")
	case len(warnings) == 0:
		sentences = append(sentences, "All runs met their goals.")
	}
	return sentences
}

// remarks returns the lines that follow the tables: the meaning of each lane, the notes and the missed goals.
func (s *Sweep) remarks() (lines []string) {
	for _, l := range s.runs[0][0].comparedLanes() {
		if meaning := laneMeanings[l.Name]; meaning != "" {
			lines = append(lines, l.Name+": "+meaning)
		}
	}
	lines = append(lines, s.notes()...)
	for _, err := range s.misses() {
		lines = append(lines, err.Error())
	}
	return lines
}

// notes returns the notes of all runs. A note names its run unless every run has it.
func (s *Sweep) notes() (lines []string) {
	runs := slices.Concat(s.runs...)
	for _, rounds := range s.runs {
		for round, r := range rounds {
			for _, note := range r.Notes {
				if slices.ContainsFunc(runs, func(other *Report) bool { return !slices.Contains(other.Notes, note) }) {
					note = runName(round, r) + ": " + note
				}
				lines = appendDistinct(lines, "note: "+note)
			}
		}
	}
	return lines
}

// shownTable is a table for people. Each cell is named after its column.
type shownTable [][]shownPair

// tables returns the table of lanes, and that of the counters that are not 0 in every run.
func (s *Sweep) tables() []shownTable {
	var lanes, counters shownTable
	for _, row := range s.rows() {
		lanes = append(lanes, slices.Concat(
			append(sweptValues(row.flags), shownPair{"lane", row.Lane}),
			s.cells("messages/s", row.shownRate(), showWhole),
			s.cells("MB/s", row.shownMBPerS(), showTenths)[:1],
			s.cells("p50", row.P50, showUs),
			s.cells("p99", row.P99, showUs),
		))
	}
	runs := slices.Concat(s.runs...)
	var names []string
	for _, r := range runs {
		names = appendDistinct(names, r.order...)
	}
	for _, name := range names {
		label := runs[0].counterLabel(name)
		if label == "" || !slices.ContainsFunc(runs, func(r *Report) bool { return r.Counters[name] != 0 }) {
			continue
		}
		for _, rounds := range s.runs {
			var counts []float64
			for _, r := range rounds {
				if n, ok := r.Counters[name]; ok {
					counts = append(counts, float64(n))
				}
			}
			row := append(sweptValues(rounds[0].Flags), shownPair{"counter", label})
			counters = append(counters, append(row, s.cells("value", spreadOf(counts), showExactly)...))
		}
	}
	return slices.DeleteFunc([]shownTable{lanes, counters}, func(t shownTable) bool { return len(t) == 0 })
}

// cells returns the median of a result, and its range if there are several rounds.
func (s *Sweep) cells(column string, result *spread, show func(float64) string) []shownPair {
	cells := []shownPair{{column, "-"}, {"range", "-"}}
	if result != nil {
		cells[0].Value, cells[1].Value = show(result.Median), show(result.Min)+".."+show(result.Max)
	}
	if s.rounds == 1 {
		return cells[:1]
	}
	return cells
}

func showWhole(f float64) string   { return strconv.FormatFloat(f, 'f', 0, 64) }
func showTenths(f float64) string  { return strconv.FormatFloat(f, 'f', 1, 64) }
func showExactly(f float64) string { return strconv.FormatFloat(f, 'f', -1, 64) }

// Text writes the sweep as a summary and tables. Cells are separated by tabs, for a tabwriter.
func (s *Sweep) Text(w io.Writer) {
	if s.only != nil {
		s.only.Text(w)
		return
	}
	for _, sentence := range s.opening() {
		fmt.Fprintln(w, wrap(sentence))
	}
	for _, table := range s.tables() {
		for i, row := range table {
			var columns, values []string
			for _, cell := range row {
				columns, values = append(columns, cell.Name), append(values, cell.Value)
			}
			if i == 0 {
				fmt.Fprintf(w, "\n%s\n", strings.Join(columns, "\t"))
			}
			fmt.Fprintln(w, strings.Join(values, "\t"))
		}
	}
	writeBlock(w, s.remarks(), func(line string) { fmt.Fprintln(w, line) })
	s.origin().originText(w)
}

// MarshalJSON writes the rows of the table and the Report of each run. Scripts rely on the keys.
func (s *Sweep) MarshalJSON() ([]byte, error) {
	if s.only != nil {
		return s.only.MarshalJSON()
	}
	origin := s.origin()
	return json.Marshal(struct {
		Workload string            `json:"workload"`
		Started  time.Time         `json:"started"`
		Machine  Machine           `json:"machine"`
		Flags    map[string]string `json:"flags"`
		Warnings []string          `json:"warnings,omitempty"`
		Rows     []sweepRow        `json:"rows"`
		Runs     []*Report         `json:"runs"`
	}{origin.Workload, origin.Started, origin.Machine, origin.Flags, s.warnings(), s.rows(), slices.Concat(s.runs...)})
}

// Benchstat writes the complete runs in Go's benchmark format, with one line for each round of each row. It returns the
// error of w.
func (s *Sweep) Benchstat(w io.Writer) error {
	if len(s.runs) == 0 {
		return nil
	}
	// The origin is a comment, because benchstat does not compare files whose configuration lines differ.
	var origin, out strings.Builder
	s.origin().originText(&origin)
	for _, line := range append(strings.Split(strings.TrimSpace(origin.String()), "\n"), s.warnings()...) {
		fmt.Fprintf(&out, "# %s\n", line)
	}
	out.WriteString("Unit msgs/s better=higher\nUnit p50-ns better=lower\nUnit p99-ns better=lower\n")
	for _, r := range slices.Concat(s.runs...) {
		for _, l := range r.comparedLanes() {
			fmt.Fprintf(&out, "%s\t%d", benchmarkName(r, l.Name), max(l.Messages, 1))
			if hasRate(l.Name) {
				fmt.Fprintf(&out, "\t%.2f msgs/s", l.MessagesPerS)
			}
			if l.Messages > 0 {
				fmt.Fprintf(&out, "\t%.0f p50-ns\t%.0f p99-ns", 1000*l.P50, 1000*l.P99)
			}
			out.WriteByte('\n')
		}
	}
	_, err := io.WriteString(w, out.String())
	return err
}

// benchmarkName returns a name such as "BenchmarkSend/lane=send/size=100/batch=64".
func benchmarkName(r *Report, lane string) string {
	initial, length := utf8.DecodeRuneInString(r.Workload)
	name := fmt.Sprintf("Benchmark%c%s/lane=%s", unicode.ToUpper(initial), r.Workload[length:], lane)
	for _, flag := range sweptValues(r.Flags) {
		name += "/" + flag.Name + "=" + flag.Value
	}
	return strings.ReplaceAll(name, " ", "_")
}
