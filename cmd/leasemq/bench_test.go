package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// The keys are relied on by scripts.
var rateKeys = []string{"msgs_per_s", "mb_per_s", "p50_us", "p99_us"}

func checkRate(t *testing.T, r result, messages float64) map[string]any {
	t.Helper()
	if r.code != exitOK {
		t.Fatalf("exit code %d: %s", r.code, r.stderr)
	}
	report := object(t, r.stdout)
	for _, key := range rateKeys {
		if v, _ := report[key].(float64); v <= 0 {
			t.Errorf("%s is %v", key, report[key])
		}
	}
	if report["errors"] != 0.0 {
		t.Errorf("errors are %v", report["errors"])
	}
	if n, _ := report["messages"].(float64); messages > 0 && n != messages || n <= 0 {
		t.Errorf("messages are %v, not %v", n, messages)
	}
	return report
}

// measure runs a workload that ends by time. A busy machine may complete no request in a short run, which is not an
// error, so the duration doubles until every lane has a sample. A run that fails is never repeated.
func measure(t *testing.T, duration time.Duration, args string) result {
	t.Helper()
	for ; duration < patience/2; duration *= 2 {
		r := leasemq(t, nil, append(strings.Fields(args), "-o", "json", "--duration", duration.String())...)
		if r.code != exitOK {
			t.Fatalf("exit code %d: %s", r.code, r.stderr)
		}
		lanes := object(t, r.stdout)["lanes"].([]any)
		if !slices.ContainsFunc(lanes, func(l any) bool { return l.(map[string]any)["messages"] == 0.0 }) {
			return r
		}
	}
	t.Fatalf("%s: a lane has no sample, however long the run is", args)
	return result{}
}

// checkZeroGoals checks the goals that a counter is zero. Unlike --check, it ignores goals for times and rates, which
// depend on the machine. The named counters must have such a goal.
func checkZeroGoals(t *testing.T, report map[string]any, counters ...string) {
	t.Helper()
	checked := map[string]bool{}
	for _, goal := range report["goals"].([]any) {
		g := goal.(map[string]any)
		if counter, zero := strings.CutSuffix(g["goal"].(string), "<=0"); zero {
			checked[counter] = true
			if g["met"] != true {
				t.Errorf("%s is %v", counter, g["measured"])
			}
		}
	}
	for _, counter := range counters {
		if !checked[counter] {
			t.Errorf("%s has no goal in %v", counter, report["goals"])
		}
	}
}

// checkHeartbeats looks whether heartbeats were measured beside the load.
func checkHeartbeats(t *testing.T, report map[string]any) {
	t.Helper()
	for _, lane := range report["lanes"].([]any) {
		if l := lane.(map[string]any); l["lane"] == "heartbeat" {
			if l["messages"].(float64) < 1 || l["max_us"].(float64) <= 0 || l["errors"] != 0.0 || l["main"] != false {
				t.Errorf("heartbeats: %v", l)
			}
			return
		}
	}
	t.Errorf("there are no heartbeats in %v", report["lanes"])
}

// Every workload says what it is, has flags that are there, and only those against a broker can be embedded.
func TestBenchWorkloads(t *testing.T) {
	t.Parallel()
	names := map[string]bool{}
	for _, w := range bench.Workloads() {
		about := w.About()
		if about.Name == "" || about.Short == "" || about.Long == "" || names[about.Name] {
			t.Errorf("workload %+v", about)
		}
		names[about.Name] = true
		f := benchFlags{pflag.NewFlagSet(about.Name, pflag.ContinueOnError)}
		w.Flags(&bench.Flags{FlagSet: f, Settings: bench.DefaultSettings()})
		if about.Alone != (f.Lookup("embedded") == nil) {
			t.Errorf("%s: alone is %t", about.Name, about.Alone)
		}
	}
}

func TestBenchSend(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	r := measure(t, 500*time.Millisecond,
		"bench send --embedded --io staged --size 256 --batch 16 --producers 2 --window 2 --fsync interval --dir "+dir)
	report := checkRate(t, r, 0)
	if report["workload"] != "send" || report["fsync"] != "interval" || report["size"] != 256.0 {
		t.Errorf("the report is %v", report)
	}
	// The last flush counts, and what the broker took is known.
	if all, answered := report["msgs_per_s"].(float64), report["answered_msgs_per_s"].(float64); all > answered {
		t.Errorf("%v/s with the last flush, %v/s without", all, answered)
	}
	if broker, _ := report["broker"].(map[string]any); runtime.GOOS == "linux" && (broker["rss_anon_max"] == 0.0 || broker["log_appended"] == 0.0) {
		t.Errorf("of the broker is known: %v", broker)
	}
	if _, ok := report["cpu_stolen_percent"].(float64); ok != (runtime.GOOS == "linux") {
		t.Errorf("the stolen CPU time is %v on %s", report["cpu_stolen_percent"], runtime.GOOS)
	}
	if series, _ := report["series"].([]any); len(series) == 0 {
		t.Error("there is no series")
	}
	checkHeartbeats(t, report)
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

// At a rate as many are sent as are due, whatever the batch and the topics are; the page is written.
func TestBenchSendAtARate(t *testing.T) {
	t.Parallel()
	b := startBroker(t, t.TempDir(), "")
	page := filepath.Join(t.TempDir(), "report.html")
	r := at(t, b, "", strings.Fields("bench send --rate 2000 --batch 7 --topics 3 --producers 2 --window 2 --size 128 --compression zstd --duration 350ms --progress -o json --html "+page)...)
	report := checkRate(t, r, 0)
	if n, took := report["messages"].(float64), report["seconds"].(float64); n != 700 || took < 0.35 {
		t.Errorf("%v messages were sent in %v s", n, took)
	}
	if flags := report["flags"].(map[string]any); flags["topics"] != "3" || flags["rate"] != "2000" {
		t.Errorf("flags are %v", flags)
	}
	if text, err := os.ReadFile(page); err != nil || !strings.Contains(string(text), "leasemq bench send") {
		t.Errorf("the page: %v", err)
	}
	for _, topic := range []string{"bench", "bench-2", "bench-3"} {
		if topics := at(t, b, "", "topic", "list", "-o", "json").stdout; !strings.Contains(topics, `"`+topic+`"`) {
			t.Errorf("topic %s is missing in %s", topic, topics)
		}
	}
	for _, wrong := range []string{"--goal p99<=1", "--goal x", "--window 0", "--topics 0", "--rate -1"} {
		if r := leasemq(t, nil, append(strings.Fields("bench send --duration 10ms --addr "+b.Addr), strings.Fields(wrong)...)...); r.code != exitUsage {
			t.Errorf("%s: exit code %d, %s", wrong, r.code, r.stderr)
		}
	}
}

func TestBenchConsume(t *testing.T) {
	t.Parallel()
	// 5,003 is no multiple of the batch.
	r := leasemq(t, nil, strings.Fields("bench consume --embedded --io staged --size 100 --batch 16 --consumers 2 --messages 5003 --fsync interval -o json --dir "+t.TempDir())...)
	report := checkRate(t, r, 5003)
	if report["redelivered"] != 0.0 {
		t.Errorf("redelivered are %v", report["redelivered"])
	}
}

func TestBenchConsumeDefaultBatchFitsTheBrokersLimits(t *testing.T) {
	t.Parallel()
	usual, strict := startBroker(t, t.TempDir(), ""), startBroker(t, t.TempDir(), "", "--limit", "session-leases=256")
	for _, c := range []struct {
		broker          *bench.Child
		flags           string
		messages, batch float64
	}{
		{usual, "--size 10", 1000, 256},
		{usual, "--size 10 --consumers 1 --window 64", 20_000, 64},
		{usual, "--size 8KiB --consumers 1", 300, 128},
		{usual, "--size 1MiB --consumers 1", 5, 64},
		{usual, "--size 8KiB --consumers 1 --batch 256", 300, 256},
		{strict, "--size 10", 20_000, 64},
	} {
		args := fmt.Sprint("bench consume -o json --messages ", c.messages, " ", c.flags)
		if report := checkRate(t, at(t, c.broker, "", strings.Fields(args)...), c.messages); report["batch"] != c.batch {
			t.Errorf("%s: the batch is %v, want %v", c.flags, report["batch"], c.batch)
		}
	}
}

func TestBenchConsumeSingleSendsAlternateAmongTheQueues(t *testing.T) {
	t.Parallel()
	b := startBroker(t, t.TempDir(), "")
	c, err := client.Dial(t.Context(), b.Addr, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, want := range []struct {
		topic, flag, phrase string
		usedQueues          int
	}{
		{"batches", "", "a backlog that was sent in batches", 1},
		{"single", "--single-sends", "a backlog that was sent one message at a time", 8},
	} {
		r := at(t, b, "", strings.Fields("bench consume --size 10 --messages 8 --topic "+want.topic+" "+want.flag)...)
		if r.code != exitOK || !strings.Contains(strings.Join(strings.Fields(r.stdout), " "), want.phrase) {
			t.Errorf("%s: exit code %d\n%s%s", want.topic, r.code, r.stdout, r.stderr)
		}
		used := 0
		for queue := range bench.DefaultSettings().Queues {
			peeked, err := c.Peek(t.Context(), want.topic, queue, 0, 1)
			if err != nil {
				t.Fatal(err)
			}
			used += len(peeked.Messages)
		}
		if used != want.usedQueues {
			t.Errorf("%s: %d queues have messages, want %d", want.topic, used, want.usedQueues)
		}
	}
}

// Against a broker that runs already, a bench counts only its own messages and leaves no group behind.
func TestBenchBesideOtherMessages(t *testing.T) {
	t.Parallel()
	b := startBroker(t, t.TempDir(), "")
	at(t, b, "not for the bench\n", "send", "--topic", "bench")
	for range 2 {
		checkRate(t, at(t, b, "", strings.Fields("bench consume --topics 3 --size 100 --batch 8 --consumers 2 --messages 1000 -o json")...), 1000)
	}
	for _, how := range []string{"--batch 0", "--batch 16", "--assigned"} {
		checkRate(t, at(t, b, "", strings.Fields("bench work --size 100 --consumers 2 --workers 4 --prefetch 8 --messages 1000 -o json "+how)...), 1000)
	}
	if groups := at(t, b, "", "group", "list", "-o", "json").stdout; groups != "[]\n" {
		t.Errorf("groups are left: %s", groups)
	}
}

// TestBenchEndsWithItsBroker rather than wait, as clients do, for one that is started again.
func TestBenchEndsWithItsBroker(t *testing.T) {
	t.Parallel()
	b := startBroker(t, t.TempDir(), "", "--fsync", "interval")
	killAbove(t, b, "messages_acked", 0)
	r := leasemq(t, nil, "bench", "work", "--messages", "50000", "--size", "10", "--workers", "1", "--prefetch", "-1", "--addr", b.Addr)
	if r.code != exitError || !strings.Contains(r.stderr, "has ended") {
		t.Errorf("exit code %d, %s", r.code, r.stderr)
	}
}

// Jobs that are at work when a run is aborted are not called lost.
func TestBenchThatIsAborted(t *testing.T) {
	t.Parallel()
	b := startBroker(t, t.TempDir(), "", "--fsync", "interval")
	killAbove(t, b, "leases", 20)
	r := leasemq(t, nil, strings.Fields("bench mixed --scenario infer --rate 100 --duration 1m --warm-up 0s -o json --addr "+b.Addr)...)
	report := object(t, r.stdout)
	if cut, _ := report["cut_off"].(float64); r.code != exitError || report["lost"] != 0.0 || cut == 0 {
		t.Errorf("exit code %d, %v lost, %v cut off: %s", r.code, report["lost"], cut, r.stderr)
	}
}

// The time may be over before the messages are. (Under always there may be nothing until then: even REGISTER waits for a flush.)
func TestBenchEndsByTime(t *testing.T) {
	t.Parallel()
	for _, load := range []string{"consume --batch 1 --window 1", "work --workers 4 --prefetch 8"} {
		r := measure(t, 200*time.Millisecond, "bench "+load+" --embedded --io staged --fsync interval --size 100 "+
			"--consumers 2 --messages 200000 --check --dir "+t.TempDir())
		if n, _ := checkRate(t, r, 0)["messages"].(float64); n >= 200_000 {
			t.Errorf("%s: the run did not end before all messages were taken", load)
		}
	}
}

// Sent at a rate: all of it comes, once, and a second run beside the first one's messages counts its own.
func TestBenchEndToEnd(t *testing.T) {
	t.Parallel()
	b := startBroker(t, t.TempDir(), "")
	for range 2 {
		r := at(t, b, "", strings.Fields("bench e2e --rate 2000 --duration 300ms --warm-up 50ms --size 100 -o json")...)
		report := checkRate(t, r, 600)
		sent := min(max(report["sent"].(float64), 600), 700) // the late messages of the warm-up are skipped
		for key, want := range map[string]float64{"sent": sent, "settled": sent, "redelivered": 0, "lost": 0, "settled_twice": 0, "corrupt": 0} {
			if report[key] != want {
				t.Errorf("%s is %v", key, report[key])
			}
		}
	}
	r := leasemq(t, nil, strings.Fields("bench e2e --rate 1000 --duration 100ms --warm-up 0s --size 100 --check --goal p99<=1us --goal rate>=1e9 --goal sent>=1 --addr "+b.Addr)...)
	if r.code != exitError || !strings.Contains(r.stderr, "send_to_handler.rate>=1000000000") || !strings.Contains(r.stderr, "send_to_handler.p99<=1µs") || strings.Contains(r.stderr, "sent>=1") {
		t.Errorf("goals that nobody reaches: exit code %d, %s", r.code, r.stderr)
	}
}

func TestBenchSustained(t *testing.T) {
	t.Parallel()
	const load = "bench sustained --rate 400 --producers 8 --consumers 2 --duration 250ms --warm-up 0s -o json"
	b := startBroker(t, t.TempDir(), "")
	for _, target := range []string{"--addr " + b.Addr, "--embedded --io staged --retention 1s --dir " + t.TempDir()} {
		report := checkRate(t, leasemq(t, nil, strings.Fields(load+" "+target)...), 100)
		checkZeroGoals(t, report, "send.errors", "lost", "settled_twice", "corrupt")
		if first := report["lanes"].([]any)[0].(map[string]any); first["lane"] != "send" || report["settled"] != 100.0 {
			t.Errorf("%s: the first lane is %v, and %v messages are done", target, first["lane"], report["settled"])
		}
	}
	if r := leasemq(t, nil, strings.Fields(load+" --retention 1s --addr "+b.Addr)...); r.code != exitUsage || !strings.Contains(r.stderr, "--embedded") {
		t.Errorf("--retention for another broker: exit code %d, %s", r.code, r.stderr)
	}
}

func TestBenchMixed(t *testing.T) {
	t.Parallel()
	r := measure(t, time.Second, "bench mixed --embedded --io staged --size 256 --batch 16 --producers 2 --consumers 2 "+
		"--warm-up 50ms --fsync interval --check --dir "+t.TempDir())
	report := object(t, r.stdout)
	checkHeartbeats(t, report)
	if report["out_of_count"] != 0.0 {
		t.Errorf("out of count are %v", report["out_of_count"])
	}
	for _, half := range []string{"send", "consume"} {
		rate, _ := report[half].(map[string]any)
		if n, _ := rate["messages"].(float64); n <= 0 || rate["errors"] != 0.0 {
			t.Errorf("%s: %v", half, rate)
		}
		if _, flushed := rate["answered_msgs_per_s"]; flushed != (half == "send") {
			t.Errorf("%s: that the last flush counts is %t", half, flushed)
		}
	}
}

// Jobs of a scenario outlast their leases by far, are renewed, and run again only where a lease was lost: one of 60 ms is, when
// the flush that its renewal waits for takes longer.
func TestBenchScenario(t *testing.T) {
	t.Parallel()
	b := startBroker(t, t.TempDir(), "")
	r := at(t, b, "", strings.Fields("bench mixed --scenario recon --scale 0.002 --duration 2s --warm-up 0s -o json")...)
	checkZeroGoals(t, object(t, r.stdout), "lost", "settled_twice", "corrupt")
	report := checkRate(t, r, 4)
	if n, _ := report["renewals"].(float64); report["scenario"] != "recon" || n < 1 {
		t.Errorf("the report is %v", report)
	}
	if again, lost := report["duplicates_handled"].(float64), report["leases_lost"].(float64); again > lost {
		t.Errorf("%v jobs ran again, %v leases were lost", again, lost)
	}
	if flags := report["flags"].(map[string]any); flags["rate"] != "2" || flags["queues"] != "4" || report["size"] != 1024.0 {
		t.Errorf("the settings of the scenario are not those of the report: %v", flags)
	}
	for _, wrong := range []string{"--scenario recon --scale 0", "--scenario recon --batch 7", "--scenario recon --window 1", "--scale 0.5"} {
		if r := leasemq(t, nil, strings.Fields("bench mixed --addr "+b.Addr+" "+wrong)...); r.code != exitUsage {
			t.Errorf("%s: exit code %d, %s", wrong, r.code, r.stderr)
		}
	}
}

// The messages of workers that die come to others, whether their connections are closed or not.
func TestBenchDeaths(t *testing.T) {
	t.Parallel()
	counters := []string{"not_handed_over", "early", "delivered_twice", "given_to_the_dead"}
	for _, how := range []string{"", "--frozen --waiting", "--assigned"} {
		t.Run("deaths"+how, func(t *testing.T) {
			t.Parallel()
			if how == "" {
				testsize.NeedLong(t, "the other variants also wait for a session timeout")
			}
			args := "bench deaths --embedded --io staged --workers 1500 --queues 4 --session-timeout 6s -o json " + how
			report := checkRate(t, leasemq(t, nil, append(strings.Fields(args), "--dir", t.TempDir())...), 1500)
			checkHeartbeats(t, report)
			checkZeroGoals(t, report, counters...)
			if report["handed_over"] != 1500.0 {
				t.Errorf("handed over were %v", report["handed_over"])
			}
			for _, lane := range report["lanes"].([]any) {
				if l := lane.(map[string]any); l["lane"] == "lease_end" && l["messages"] == 0.0 {
					t.Error("no short lease has ended meanwhile")
				}
			}
		})
	}
	report := checkRate(t, leasemq(t, nil, append(strings.Fields("bench deaths --embedded --io staged --workers 1500 --queues 4 "+
		"--session-timeout 5m --close-grace 100ms -o json --dir"), t.TempDir())...), 1500)
	checkZeroGoals(t, report, counters...)
	if report["handed_over"] != 1500.0 || report["early"] != 0.0 {
		t.Errorf("with a close grace %v were handed over, %v too early", report["handed_over"], report["early"])
	}
	for _, wrong := range []string{
		"--workers 0", "--batch 1000", "--queues 1", "--close-grace 99ms", "--close-grace 6s", "--close-grace 1s --frozen",
		"--assigned --waiting", "--assigned --workers 100",
	} {
		if r := leasemq(t, nil, strings.Fields("bench deaths --embedded "+wrong)...); r.code != exitUsage || !strings.Contains(r.stderr, strings.Fields(wrong)[0]) {
			t.Errorf("%s: exit code %d: %s", wrong, r.code, r.stderr)
		}
	}
}

func TestBenchDeathsMeasuresEveryGoalOfAShortRun(t *testing.T) {
	t.Parallel()
	args := "bench deaths --embedded --io staged --workers 10 --queues 1 --session-timeout 5m --close-grace 100ms -o json --dir "
	report := checkRate(t, leasemq(t, nil, strings.Fields(args+testdir.New(t))...), 10)
	for _, goal := range report["goals"].([]any) {
		if g := goal.(map[string]any); g["unknown"] == true {
			t.Errorf("%s has no sample", g["goal"])
		}
	}
}

// Many sessions are kept alive over few connections, alone and beside pops that wait and messages that are sent.
func TestBenchHeartbeat(t *testing.T) {
	t.Parallel()
	testsize.NeedPrograms(t, "sh")
	args := "bench heartbeat --embedded --io staged --sessions 3001 --connections 90 --interval 2s --pops 3001 --rate 1 --dir "
	r := measure(t, 8*time.Second, args+t.TempDir()) // longer than the session timeout
	report := object(t, r.stdout)
	if report["sessions"] != 3001.0 || report["pops_waiting"] != 3001.0 || report["sessions_lost"] != 0.0 || report["heartbeats_refused"] != 0.0 {
		t.Errorf("%v sessions, %v lost, %v heartbeats refused, %v pops wait",
			report["sessions"], report["sessions_lost"], report["heartbeats_refused"], report["pops_waiting"])
	}
	if cores, _ := report["heartbeat_cpu_cores"].(float64); cores <= 0 {
		t.Errorf("heartbeats take %v cores", report["heartbeat_cpu_cores"])
	}
	for _, lane := range report["lanes"].([]any) {
		if l := lane.(map[string]any); l["errors"] != 0.0 || l["p99_us"] == 0.0 {
			t.Errorf("got %v", l)
		}
	}
	goals := map[string]bool{}
	for _, goal := range report["goals"].([]any) {
		goals[goal.(map[string]any)["goal"].(string)] = true
	}
	for _, goal := range []string{"heartbeat_cpu_percent<=15", "busy.p99<=5ms", "sessions_lost<=0", "pops_waiting>=3001"} {
		if !goals[goal] {
			t.Errorf("%s is not among the goals %v", goal, goals)
		}
	}
	for wrong, want := range map[string]string{
		"--sessions 2049 --connections 2": "takes --connections 3", "--sessions 200001 --connections 200": "--limit sessions=200000",
		"--duration 5s": "four times --interval", "--pops 3 --sessions 2 --connections 1": "--pops",
	} {
		r := leasemq(t, nil, strings.Fields("bench heartbeat --embedded --io staged "+wrong+" --dir "+t.TempDir())...)
		if r.code != exitUsage || !strings.Contains(r.stderr, want) {
			t.Errorf("%s: exit code %d, %s", wrong, r.code, r.stderr)
		}
	}
	// With few open files the broker says so, and the sessions do not begin.
	few := exec.CommandContext(within(t), "sh", "-c", `ulimit -n 120 && exec "$0" "$@"`, os.Args[0], "bench", "heartbeat", "--embedded", "--io", "staged",
		"--sessions", "200", "--connections", "200", "--interval", "1s", "--duration", "4s", "--rate", "1", "--dir", t.TempDir())
	if out, err := few.CombinedOutput(); err == nil || !strings.Contains(string(out), "open files (ulimit -n) is too low") {
		t.Errorf("with 120 open files: %v, %s", err, out)
	}
}

// Leases that a run is to be beside are held by sessions that are live.
func TestBenchBesideLeases(t *testing.T) {
	t.Parallel()
	b := startBroker(t, t.TempDir(), "")
	report := checkRate(t, at(t, b, "", strings.Fields("bench send --leases 5000 --size 100 --messages 1000 --check -o json")...), 1000)
	if report["leases_held"] != 5000.0 {
		t.Errorf("held were %v", report["leases_held"])
	}
}

// The echo in the ceiling is a process of its own; every part has its rounds.
func TestBenchCeiling(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	r := measure(t, 300*time.Millisecond,
		"bench ceiling --io staged --size 256 --batch 16 --producers 2 --window 2 --rounds 2 --check --dir "+dir)
	report := checkRate(t, r, 0)
	parts := map[string]bool{}
	for _, p := range report["ceiling"].([]any) {
		part := p.(map[string]any)
		if len(part["rounds_msgs_per_s"].([]any)) != 2 || part["median_msgs_per_s"].(float64) <= 0 || part["share"].(float64) <= 0 {
			t.Errorf("part %v", part)
		}
		parts[part["part"].(string)] = true
	}
	for _, name := range []string{"echo", "copy", "flush", "send", "send, answered", "limit of a burst", "limit, sustained"} {
		if !parts[name] {
			t.Errorf("there is no part %q in %v", name, parts)
		}
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func TestBenchExplainsMistakes(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	for mistake, want := range map[string]string{
		"--fsync never":             "--fsync has no effect without --embedded",
		"--embedded":                "--addr has no effect with --embedded",
		"--producers 0":             "--producers is out of range: 1 to 10000",
		"--size 1MiB --producers 1": "lower --batch or --size",
		"5s":                        "--duration 5s",
	} {
		args := strings.Fields("bench send --messages 64 --window 1 --addr " + b.Addr + " " + mistake)
		wantAll(t, leasemq(t, nil, args...).stderr, want)
	}
}

// The client that works is measured while the others connect, which can take longer than the run.
func TestBenchUnread(t *testing.T) {
	t.Parallel()
	for _, more := range []string{"", " --waiting --size 1MiB"} {
		args := "bench unread --embedded --io staged --fsync interval --silent 20 --duration 1ms -o json --dir " + t.TempDir() + more
		r := leasemq(t, nil, strings.Fields(args)...)
		if n, _ := object(t, r.stdout)["messages"].(float64); r.code != exitOK || n == 0 || !strings.Contains(r.stdout, "new_client") {
			t.Errorf("%s: exit code %d, %v messages: %s", args, r.code, n, r.stderr)
		}
	}
}

// killAbove kills a broker as soon as one of its figures is above a value.
func killAbove(t *testing.T, b *bench.Child, figure string, value uint64) {
	c, ctx := dial(t, b), within(t)
	go func() {
		for above := false; !above && ctx.Err() == nil; time.Sleep(time.Millisecond) {
			stats, _ := admin.Stats(ctx, c)
			above = slices.ContainsFunc(stats, func(s admin.Stat) bool { return s.Name == figure && s.Value > value })
		}
		b.Kill()
	}()
}

// Each connection of a workload logs in: those of clients, those that fill topics, and those without a client.
func TestBenchWithUsersAndTLS(t *testing.T) {
	t.Parallel()
	testsize.NeedTime(t)
	b := brokerOfUser(t, "bill")
	setenv(t, passwordEnv, "s3cret")
	for _, workload := range []string{
		"send --leases 100 --rate 100 --duration 100ms",
		"consume --messages 100",
		"deaths --workers 10 --session-timeout 5m --close-grace 100ms",
		"kills --kills 1 --cuts 1 --cut-for 10ms",
		"unread --silent 2 --duration 100ms",
	} {
		at(t, b, "", strings.Fields("bench "+workload+" --user bill")...)
	}
}
