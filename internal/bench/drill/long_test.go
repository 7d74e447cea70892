package drill

import (
	"testing"
	"time"
)

// seriesOf has a sample of one figure each second of a minute.
func seriesOf(name string, value func(second int) uint64) *metricSeries {
	s := &metricSeries{}
	for second := 1; second <= 60; second++ {
		s.add(time.Duration(second)*time.Second, map[string]uint64{name: value(second), "epoch": 1, "limit_sequences": 1000})
	}
	return s
}

func TestFiguresThatGrowAreBroken(t *testing.T) {
	for _, c := range []struct {
		what, name string
		value      func(second int) uint64
		broken     bool
	}{
		{"stays", "unique_keys", func(int) uint64 { return 20_000 }, false},
		{"goes up and down", "unique_keys", func(s int) uint64 { return 20_000 + 5_000*uint64(s%2) }, false},
		{"grows by 1,000 a second", "unique_keys", func(s int) uint64 { return 1000 * uint64(s) }, true},
		{"was high in between", "unique_keys", func(s int) uint64 {
			if s == 30 {
				return 1_000_000
			}
			return 20_000
		}, false},
		{"topics stay", "topics", func(s int) uint64 { return 1 + uint64(s/20) }, true},
		{"is below its limit", "producer_sequences", func(s int) uint64 { return 16 * uint64(s) }, false},
		{"is above its limit", "producer_sequences", func(s int) uint64 { return 20 * uint64(s) }, true},
		{"a counter grows evenly", "messages_copied_forward", func(s int) uint64 { return 500 * uint64(s) }, false},
		{"a counter grows faster and faster", "messages_copied_forward", func(s int) uint64 { return 100 * uint64(s*s) }, true},
	} {
		all, err := seriesOf(c.name, c.value).judge(time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		broken := false
		for i := range all {
			broken = broken || all[i].Broken()
		}
		if broken != c.broken {
			t.Errorf("%s %s: %+v", c.name, c.what, all)
		}
	}
}

func TestPeriodsWithoutASampleExtendToTheNearestOne(t *testing.T) {
	s := &metricSeries{}
	for second := uint64(12); second <= 50; second++ {
		s.add(time.Duration(second)*time.Second, map[string]uint64{"unique_keys": 1000 * second})
	}
	all, err := s.judge(time.Minute)
	if err != nil || all[0].First != 12_000 || all[0].Last != 50_000 || !all[0].Broken() {
		t.Fatalf("%+v, %v", all, err)
	}
}

func TestRunWithoutFiguresIsNoVerdict(t *testing.T) {
	if all, err := new(metricSeries).judge(time.Minute); err == nil {
		t.Fatalf("%+v", all)
	}
}
