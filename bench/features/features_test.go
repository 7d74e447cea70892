package main

import (
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/bench/slow"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

func TestTinyRowsRunBesideTheirPlainPaths(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the test needs Linux")
	}
	testsize.NeedLong(t, "it builds several programs, and runs a benchmark")
	testsize.NeedPrograms(t, "go", "python3")
	var out, progress strings.Builder
	c := newCommand()
	c.SetOut(&out)
	c.SetErr(&progress)
	c.SetArgs([]string{"--previous=", "--control", "--scale=0.002", "--bodies=json",
		"--rows=^(retries/work|redrive-dead/command|send/gateway|(backlog-ordered|filtered-json|send-batches-json)/go|json/previous-go)/x1$"})
	if err := c.ExecuteContext(t.Context()); err != nil {
		t.Fatalf("%v\n%s", err, &progress)
	}
	for _, row := range []string{
		"plain/go/x1 | 200", "plain/work/x1 | 10", "retries/work/x1 | 4", "redrive-dead/command/x1 | 60", "send/gateway/x1 | 2",
		"backlog-ordered/go/x1 | 32", "filtered-json/go/x1 | 4", "send-batches-json/go/x1 | 20", "json/previous-go/x1 | 20",
	} {
		if !strings.Contains(out.String(), "| "+row+" |") || strings.Contains(out.String(), "?") {
			t.Fatalf("the table lacks results for %q:\n%s", row, &out)
		}
	}
}

func TestBadOptionsAreRefusedBeforeTheBuild(t *testing.T) {
	for _, option := range []string{"--bodies=xml", "--body-bytes=4", "--nodes=2", "--flush-delay=2s", "--disk-rate=-1"} {
		c := newCommand()
		c.SetArgs([]string{option})
		name, _, _ := strings.Cut(option, "=")
		if err := c.ExecuteContext(t.Context()); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("%s: got %v", option, err)
		}
	}
}

func TestTableHasTheColumnsOfTheSetting(t *testing.T) {
	r := &row{Name: "fair-10ms/go/x1", Plain: "plain/go/x1", Jobs: 100}
	r.results[candidate] = []result{
		{Took: time.Second, CPU: time.Millisecond, DiskBytes: 30_000, WireBytes: 40_000, Flushes: 25, Busy: 0.7, jobs: 100},
	}
	var out strings.Builder
	printTable(&out, []*row{r}, slow.Setting{FlushDelay: time.Millisecond})
	for _, want := range []string{
		"| row | jobs | per second | CPU, µs | disk, B | wire, B | flushes per 1,000 | busy, % | ÷ plain |",
		"| fair-10ms/go/x1 | 100 | 100 | 10.0 | 300 | 400 | 250 | 70.0 |  |",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the table lacks %q:\n%s", want, &out)
		}
	}
}

func TestRatiosAreMediansOfRoundsAndKeepTheirBounds(t *testing.T) {
	took := func(seconds time.Duration) result {
		return result{Took: seconds * time.Second, CPU: seconds * time.Second, jobs: 100}
	}
	cut, failed := took(10), result{jobs: 100}
	cut.IsCut = true
	for _, x := range []struct {
		name string
		a, b []result
		want string
	}{
		{"the machine changes its speed", []result{took(1), took(8), took(3)}, []result{took(2), took(16), took(30)}, "2.00, 0.50"},
		{"the other side is cut", []result{took(1)}, []result{cut}, ">10.0, <0.10"},
		{"this side is cut", []result{cut}, []result{took(1)}, "<0.10, >10.0"},
		{"both are cut", []result{cut}, []result{cut}, "?, ?"},
		{"one round fails", []result{took(1), took(1), failed}, []result{took(1), took(1), took(1)}, "?, ?"},
	} {
		if got := formatRatios(x.a, x.b); got != x.want {
			t.Errorf("%s: got %q, want %q", x.name, got, x.want)
		}
	}
}
