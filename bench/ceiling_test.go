package bench

import (
	"slices"
	"strings"
	"testing"
)

// A policy's limit is the lowest of the parts that bound it, and leasemq's share compares the same period.
func TestLimits(t *testing.T) {
	parts := func(send ...CeilingPart) []CeilingPart {
		return append([]CeilingPart{
			partOf(partEcho, []float64{1000, 900, 1100}), partOf(partCopy, []float64{1500, 1500, 1500}),
			partOf(partFlush, []float64{500, 500, 500}),
		}, send...)
	}
	find := func(parts []CeilingPart, name string) (p CeilingPart) {
		if i := slices.IndexFunc(parts, func(p CeilingPart) bool { return p.Part == name }); i >= 0 {
			return parts[i]
		}
		return p
	}
	got := limits("interval", parts(partOf(partAnswered, []float64{800}), partOf(partSend, []float64{400})))
	if p := find(got, limitBurst); p.Median != 1000 || p.Min != 900 || p.Max != 1100 || p.Share != 0.8 {
		t.Errorf("burst: %+v", p)
	}
	if p := find(got, limitSustained); p.Median != 500 || p.Share != 0.8 {
		t.Errorf("sustained: %+v", p)
	}
	got = limits("always", parts(partOf(partSend, []float64{250})))
	if p := find(got, limitSustained); p.Share != 0.5 || find(got, limitBurst).Part != "" {
		t.Errorf("always: %+v", got)
	}
	got = limits("never", parts(partOf(partSend, []float64{250})))
	if p := find(got, limitBurst); p.Share != 0.25 || find(got, limitSustained).Part != "" {
		t.Errorf("never: %+v", got)
	}
	// A run that was cut short has no limits.
	if got := limits("interval", parts()); len(got) != 3 {
		t.Errorf("without sends: %+v", got)
	}
}

// For an even number of rounds, the median is the lower middle one, so it is the rate of a real round.
func TestTheMiddleRound(t *testing.T) {
	if p := partOf("x", []float64{4, 1, 3, 2}); p.Median != 2 || p.Min != 1 || p.Max != 4 {
		t.Errorf("%+v", p)
	}
}

func TestSharesAreComputedRoundByRound(t *testing.T) {
	for _, x := range []struct {
		name             string
		echo, copy, send []float64
		share            float64
		doubt            string
	}{
		{"the machine changes its speed", []float64{500, 1000, 2000}, nil, []float64{400, 800, 1600}, 0.8, ""},
		{"different parts are the limit", []float64{500, 2000, 2000}, []float64{2000, 500, 2000},
			[]float64{400, 400, 1600}, 0.8, ""},
		// The ratio of the medians is 113 %.
		{"one round is disturbed", []float64{1000, 800, 500}, nil, []float64{904, 1000, 400}, 0.904, "80 % to 125 %"},
		{"every round exceeds the limit", []float64{1000, 1000, 1000}, nil, []float64{1130, 1130, 1130}, 1.13, "too low"},
		{"the run is interrupted", []float64{1000, 100, 100}, nil, []float64{800}, 0.8, ""},
	} {
		if x.copy == nil {
			x.copy = x.echo
		}
		parts := limits("never", []CeilingPart{partOf(partEcho, x.echo), partOf(partCopy, x.copy), partOf(partSend, x.send)})
		limit := parts[len(parts)-1]
		doubt := limit.doubt()
		if limit.Part != limitBurst || limit.Share != x.share || !strings.Contains(doubt, x.doubt) ||
			(doubt == "") != (x.doubt == "") {
			t.Errorf("%s: got %+v with the note %q, want a share of %v and %q", x.name, limit, doubt, x.share, x.doubt)
		}
	}
}
