package replica

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// lostCommit matches the checks that fail if the cluster loses a change that it has confirmed. The seed decides which
// of them fails first.
const lostCommit = "never handled|stored twice|came back|acked message|two holders|after token|" +
	"is still taken although|is free although|one step has the children|had saved|the sender got the result|" +
	"leasemq: message not found|not true that all parents have ended|has not run the jobs|had the tick|, and is now \""

// TestSimulationFindsPlantedBugs checks the simulation itself: it builds it with one bug at a time.
func TestSimulationFindsPlantedBugs(t *testing.T) {
	for _, bug := range []struct{ name, file, good, bad, finding string }{{
		"an answer before the commit", "../../../broker/internal/front/gate.go",
		"return a.gate <= fr.Journal.Stable() &&", "return a.gate <= fr.Log.Synced() || a.gate <= fr.Journal.Stable() &&",
		lostCommit,
	}, {
		"a vote that is not flushed", "statefile.go",
		"	if err := writeCopy(f, b, 0); err != nil {",
		"	if s.Term > 0 && s.Cut == 0 { _, err := f.WriteAt(b, 0); return err }\n	if err := writeCopy(f, b, 0); err != nil {",
		"has forgotten term",
	}, {
		"the timers of a deposed leader go on", "ready.go",
		"n.lead == nil || status.RaftState == raft.StateLeader && status.GetTerm() == n.lead.term", "status != nil",
		"has failed",
	}, {
		"the log is kept for an absent node", "watch.go",
		"max(matched.position, last.end()-min(held, last.end()))", "matched.position+0*held",
		"not true that the leader has deleted old log",
	}, {
		"a node in doubt votes as usual", "loop.go",
		"n.doubt != 0 && !n.passesDoubt(p, m)", "false",
		"has committed Raft entry|" + lostCommit,
	}, {
		"a node that is behind gives up its ID", "replica.go",
		"r.catchUp(ctx, behind)", "return r.startOver(behind)",
		"has started over",
	}, {
		"the index is trusted without its checksums", "../../../consumequeue/readers.go",
		"q.clearDamaged(offset, b, sums)", "",
		"has state .*, but node a has|never handled|two holders|[1-9][0-9]* jobs are open",
	}, {
		"a failed read counts as damage", "replica.go",
		`fmt.Errorf("read the last Raft entry: %w", err)`, `fmt.Errorf("%w: %w", err, errStartOver)`,
		"has started over|has given up data that was not damaged",
	}, {
		"the lease clock runs during a stall", "../../../internal/storage/journal/clock.go",
		"j.Stable() >= c.awaited", "true",
		"a stall has expired leases",
	}, {
		"a sick leader keeps the lead", "health.go",
		"return n.giveWayIfSick()", "return nil",
		"not true that a sick leader has given way",
	}} {
		t.Run(bug.name, func(t *testing.T) {
			path, err := filepath.Abs(bug.file)
			must(t, err)
			source, err := os.ReadFile(path)
			must(t, err)
			if strings.Count(string(source), bug.good) != 1 {
				t.Fatalf("%s no longer has the code %q", bug.file, bug.good)
			}
			testsize.NeedLong(t, "it compiles the broker")
			dir := t.TempDir()
			changed, overlay := filepath.Join(dir, "changed.go"), filepath.Join(dir, "overlay.json")
			must(t, os.WriteFile(changed, []byte(strings.Replace(string(source), bug.good, bug.bad, 1)), 0o600))
			list, err := json.Marshal(map[string]any{"Replace": map[string]string{path: changed}})
			must(t, err)
			must(t, os.WriteFile(overlay, list, 0o600))
			out, _ := exec.Command("go", "test", "-vet=off", "-overlay", overlay, "-run", "^TestSimulation$", ".", "-runs=500").CombinedOutput()
			found := regexp.MustCompile(`.*(` + bug.finding + `).*`).Find(out)
			if found == nil {
				t.Fatalf("the simulation has not found it:\n%s", out[:min(len(out), 4096)])
			}
			t.Logf("%s\n%s", found, regexp.MustCompile(`\d+ runs from.*`).Find(out))
		})
	}
}
