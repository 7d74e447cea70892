package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/drill"
	"github.com/leasemq/leasemq/protocol"
)

func TestDemo(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("takes some seconds")
	}
	r := leasemq(t, nil, "demo", "--act", "crash", "--duration", "2s", "--io", "staged", "-o", "json")
	if r.code != exitOK {
		t.Fatalf("exit code %d: %s", r.code, r.stderr)
	}
	report := object(t, r.stdout)
	for _, key := range []string{"lost", "redelivered_acked", "same_token_twice", "refused_delivered", "damaged"} {
		if report[key] != 0.0 {
			t.Errorf("%s is %v", key, report[key])
		}
	}
	for _, key := range []string{"acknowledged", "delivered", "acked", "msgs_per_s", "p50_us", "p99_us", "outage_s"} {
		if v, _ := report[key].(float64); v <= 0 {
			t.Errorf("%s is %v", key, report[key])
		}
	}
	if !strings.Contains(r.stderr, "kill -9") {
		t.Errorf("no word of the kill: %s", r.stderr)
	}
	wantAll(t, r.stderr, "Act 1 of 1: The broker crashes", fmt.Sprintf("lost 0 of %.0f confirmed", report["acknowledged"]), afterDemo)
}

func TestDemoIntroducesEachActAndSummarizesOnlyASuccess(t *testing.T) {
	t.Parallel()
	act := func(name string, broken bool) demoAct {
		return demoAct{title: name, claim: "claim", run: func(_ context.Context, _ string, say func(string)) (actResult, error) {
			say("narration")
			return actResult{table: func(w io.Writer) { fmt.Fprintln(w, "table") }, broken: broken, summary: name + " held"}, nil
		}}
	}
	const played = "== Act 1 of 2: A ==\nclaim\n\nnarration\ntable\n\n== Act 2 of 2: B ==\nclaim\n\nnarration\ntable\n"
	for wantErr, want := range map[error]string{
		nil:                  played + "\n== Summary: every guarantee held ==\n1. A held\n2. B held\n\n" + afterDemo + "\n",
		errGuaranteeViolated: played,
	} {
		var out strings.Builder
		err := (&app{stdout: &out}).runDemo(t.Context(), []demoAct{act("A", false), act("B", wantErr != nil)})
		if !errors.Is(err, wantErr) || out.String() != want {
			t.Errorf("got %v and\n%s\nwant %v and\n%s", err, &out, wantErr, want)
		}
	}
}

func TestDemoWorkers(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("takes some seconds")
	}
	// The exit code also tells of times, which on a busy machine are the machine's.
	r := leasemq(t, nil, "demo", "--act", "workers", "--io", "staged", "-o", "json")
	if r.code != exitOK && !strings.Contains(r.stderr, errGuaranteeViolated.Error()) {
		t.Fatalf("exit code %d: %s\n%s", r.code, r.stderr, r.stdout)
	}
	report := object(t, r.stdout)
	for _, key := range []string{"lost", "settled_twice", "frozen_late_acks_taken"} {
		if report[key] != 0.0 {
			t.Errorf("%s is %v", key, report[key])
		}
	}
	for _, key := range []string{"frozen_cancelled", "frozen_refused"} {
		if report[key] == 0.0 {
			t.Errorf("%s is %v", key, report[key])
		}
	}
	if runtime.GOOS == "linux" && report["outage_s"] != demoOutage.Seconds() {
		t.Errorf("the outage lasted %v s, so the worker had no will", report["outage_s"])
	}
	// Whether the jobs survive the cut depends on how fast the worker reconnects. The client's tests of wills
	// check that.
	for _, key := range []string{"cut", "killed", "frozen", "left"} {
		if jobs := report[key].(map[string]any)["jobs"]; jobs.(float64) < 1 {
			t.Errorf("%s in the middle of %v jobs", key, jobs)
		}
	}
}

// The table of the workers says in words what the exit code says.
func TestWorkersTableMarksWhatMustNotBe(t *testing.T) {
	t.Parallel()
	good := drill.HandoverReport{
		Cut:    drill.Kept{Jobs: 1, Settled: 1},
		Killed: drill.Handed{Jobs: 1, LastMs: 10, BoundMs: 10}, Frozen: drill.Handed{Jobs: 1, LastMs: 10, BoundMs: 10},
		Left: drill.Handed{Jobs: 1, LastMs: 10, BoundMs: 10}, Cancelled: 1, Refused: 1,
	}
	for name, change := range map[string]func(*drill.HandoverReport){
		"":                func(*drill.HandoverReport) {},
		"cut: a job lost": func(r *drill.HandoverReport) { r.Cut.Settled = 0 },
		"killed: no jobs": func(r *drill.HandoverReport) { r.Killed.Jobs = 0 },
		"frozen: no jobs": func(r *drill.HandoverReport) { r.Frozen.Jobs = 0 },
		"left: no jobs":   func(r *drill.HandoverReport) { r.Left.Jobs = 0 },
		"not cancelled":   func(r *drill.HandoverReport) { r.Cancelled = 0 },
		"not refused":     func(r *drill.HandoverReport) { r.Refused = 0 },
		"late ack taken":  func(r *drill.HandoverReport) { r.LateTaken = 1 },
		"lost":            func(r *drill.HandoverReport) { r.Lost = 1 },
		"twice":           func(r *drill.HandoverReport) { r.Twice = 1 },
	} {
		report := good
		change(&report)
		var b strings.Builder
		workersTable(&b, &report)
		want := 0
		if name != "" {
			want = 1
		}
		if n := strings.Count(b.String(), "MUST NOT BE"); n != want || report.Broken() != (want == 1) {
			t.Errorf("%s: %d figures are marked, broken %t, in\n%s", name, n, report.Broken(), b.String())
		}
	}
}

func TestTheDemoReportsLongTimesWithoutFailing(t *testing.T) {
	t.Parallel()
	late := drill.Handed{Jobs: 1, LastMs: 664, BoundMs: 100}
	workers := drill.HandoverReport{
		Cut: drill.Kept{Jobs: 1, Settled: 1}, Killed: late, Frozen: late, Left: late, Cancelled: 1, Refused: 1,
	}
	var cluster drill.FailOverReport
	cluster.OutageMaxMs, cluster.Jobs.Interrupted, cluster.Ticks.Stalled = 9000, 2, 1
	var b strings.Builder
	workersTable(&b, &workers)
	failOverTable(&b, &cluster)
	if workers.Broken() || failOverBroken(&cluster) || strings.Contains(b.String(), "MUST") || strings.Count(b.String(), markSlow) != 4 {
		t.Errorf("the workers fail: %t, the cluster fails: %t, in\n%s", workers.Broken(), failOverBroken(&cluster), &b)
	}
	if cluster.OutageMaxMs = 900; !failOverBroken(&cluster) {
		t.Error("the demo accepts jobs that a quick fail-over has interrupted")
	}
}

// The table says in words what the exit code says.
func TestDemoTableMarksWhatMustBeZero(t *testing.T) {
	t.Parallel()
	var b strings.Builder
	report := brokenReport()
	crashTable(&b, &report)
	if n := strings.Count(b.String(), "MUST BE ZERO"); n != 2 {
		t.Errorf("%d figures are marked in\n%s", n, b.String())
	}
}

// A message can be stored although the kill left its send unanswered, so more messages can be done than were confirmed.
func TestCrashTableCountsUnansweredSendsAsSent(t *testing.T) {
	t.Parallel()
	var b strings.Builder
	crashTable(&b, &drill.CrashReport{Verdict: drill.Verdict{Acknowledged: 10, Unknown: 3, UnknownKept: 2, Delivered: 12, Acked: 12}})
	wantAll(t, b.String(), "messages sent\t13\n", "confirmed by the broker\t10\n", "3, of which 2 were stored", "messages done\t12\n")
}

func TestDemoExplainsTheErrorsOfAFrozenWorker(t *testing.T) {
	t.Parallel()
	refusedReclaim := func(status protocol.Status, reason protocol.Reason) error {
		return fmt.Errorf("%w: %w", client.ErrSessionLost, &client.StatusError{Op: client.Op(protocol.OpRegister), Status: client.Status(status), Reason: client.Reason(reason)})
	}
	for want, err := range map[string]error{
		"another worker had finished the job": refusedReclaim(protocol.AlreadySettled, protocol.ReasonSettled),
		"another worker had the job":          refusedReclaim(protocol.Stale, protocol.ReasonRegranted),
		"the session had ended":               client.ErrSessionLost,
		"store failed":                        client.ErrStoreFailed,
	} {
		if got := plainReason(err.Error()); got != want {
			t.Errorf("%q is explained as %q, want %q", err, got, want)
		}
	}
}

func brokenReport() drill.CrashReport {
	return drill.CrashReport{Verdict: drill.Verdict{Acknowledged: 10, Delivered: 9, Acked: 9, Lost: 1, AfterAck: 1}}
}

// A demo of which nobody reads on ends its broker and removes its files.
func TestDemoWithoutAReader(t *testing.T) {
	t.Parallel()
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	temp := t.TempDir()
	demo := exec.CommandContext(within(t), program, "demo", "--act", "crash", "--duration", "1h", "--io", "staged")
	demo.Env = append(os.Environ(), "TMPDIR="+temp)
	var says strings.Builder
	demo.Stderr = &says
	out, err := demo.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := demo.Start(); err != nil {
		t.Fatal(err)
	}
	var broker int
	for lines := bufio.NewScanner(out); broker == 0; {
		if !lines.Scan() {
			t.Fatalf("the demo has not named its broker: %v", lines.Err())
		}
		fmt.Sscanf(lines.Text(), "broker runs as process %d", &broker)
	}
	out.Close()
	demo.Wait()
	if code := demo.ProcessState.ExitCode(); code != exitError || !strings.Contains(says.String(), "the output was closed") {
		t.Errorf("exit code %d, %q", code, says.String())
	}
	if left, _ := filepath.Glob(filepath.Join(temp, "*")); len(left) > 0 {
		t.Errorf("left behind: %q", left)
	}
	if err := syscall.Kill(broker, 0); !errors.Is(err, syscall.ESRCH) {
		t.Errorf("its broker runs on as process %d", broker)
		syscall.Kill(broker, syscall.SIGKILL)
	}
}
