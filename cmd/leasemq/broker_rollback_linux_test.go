package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// rollbackReleases are the commits of the versions that have the data format of this release.
var rollbackReleases = map[string]string{"0.7.0": "ba6d8ed3", "0.8.0": "f381ecbc"}

func TestRollback(t *testing.T) {
	t.Parallel()
	testsize.NeedPrograms(t, "sh", "cat")
	for oldVersion, commit := range rollbackReleases {
		t.Run("to "+oldVersion, func(t *testing.T) {
			old := buildRelease(t, commit)
			t.Run("one broker", func(t *testing.T) { testRollbackOfBroker(t, old, oldVersion) })
			t.Run("cluster", func(t *testing.T) { testRollbackOfCluster(t, old, oldVersion) })
		})
	}
}

func testRollbackOfBroker(t *testing.T, old, oldVersion string) {
	b := startBroker(t, t.TempDir(), "")
	r := newRollback(t, old, oldVersion, b.Addr)
	r.run("topic create busy --queues 1")
	r.createGroup("busy", "")
	r.addJobs("snapshot")
	busy := sendUntilMapped(t, b, "")
	snapshot := takeSnapshot(t, b.Dir, func() { noError(t, b.Stop(patience)); b = startBroker(t, b.Dir, b.Addr) })
	r.addJobs("log")
	busy = sendUntilMapped(t, b, busy)
	want, identity := r.report(b.Addr), identityAt(t, b.Addr)

	backup, restored := filepath.Join(t.TempDir(), "backup"), t.TempDir()
	r.run("backup " + backup)
	succeeds(t, "", "restore", backup, "--data", restored, "--new-identity")
	copied := startProgram(t, old, restored, "")
	r.compare("a restored copy under the old release", want, copied.Addr)
	newIdentity := identityAt(t, copied.Addr)
	if again := identityAt(t, restart(t, copied).Addr); newIdentity == identity || again != newIdentity {
		t.Errorf("the copy of %s has the identity %s under the old release, and then %s", identity, newIdentity, again)
	}

	noError(t, b.Kill())
	r.verify(b.Dir, snapshot)
	b = startProgram(t, old, b.Dir, b.Addr)
	r.wantStartFrom(snapshot)
	r.compare("after the rollback", want, b.Addr)
	r.wantIdentity(identity)
	r.finishJobs()
	if got := r.runOld("pop --topic busy --group busy --until-empty"); got != busy {
		t.Errorf("%s delivers %d bytes of the busy queue, which differ from the %d that were sent", oldVersion, len(got), len(busy))
	}

	want = r.report(b.Addr)
	b = restart(t, b)
	r.compare("after the second upgrade", want, b.Addr)
	r.wantIdentity(identity)
	sendUntilMapped(t, b, "") // the old release has kept the saved write mode
}

func testRollbackOfCluster(t *testing.T, old, oldVersion string) {
	u, names := startOldNodes(t, old, ""), []string{"a", "b", "c"}
	r, identity := newRollback(t, old, oldVersion, u.nodes.addrs()), identityAt(t, u.nodes.addrs())
	restartNew := func(name string) { u.shutDown(name); u.start(name, ""); u.awaitWhole() }
	// Only the leader answers, and the nodes compare their states only every five minutes. So each node has to lead.
	lead := func(name, version string) {
		eventually(t, name+" leads with version "+version, func() error {
			u.leadWith(name)
			if m := u.members()[slices.Index(names, name)]; m.Role != "leader" || m.Version != version {
				return fmt.Errorf("%+v", m)
			}
			return nil
		})
	}
	for _, name := range names {
		restartNew(name)
	}
	r.addJobs("snapshot")
	snapshots := map[string]uint64{}
	for _, name := range names {
		snapshots[name] = takeSnapshot(t, u.nodes[name].dir, func() { restartNew(name) })
	}
	r.addJobs("log")
	want := r.report(r.addr)

	for _, name := range names {
		noError(t, u.nodes[name].Kill())
		r.verify(u.nodes[name].dir, snapshots[name])
		u.start(name, old)
		u.awaitWhole()
		if name == "a" { // an old follower also gets the records from a running leader
			lead("c", version())
			r.addJobs("mixed")
			want = r.report(r.addr)
		}
		lead(name, oldVersion)
		r.wantStartFrom(snapshots[name])
		r.compare("after the rollback of "+name, want, r.addr)
	}
	r.wantIdentity(identity)
	r.finishJobs()

	want = r.report(r.addr)
	for _, name := range names {
		restartNew(name)
		lead(name, version())
		r.compare("after the second upgrade of "+name, want, r.addr)
	}
	r.wantIdentity(identity)
}

// takeSnapshot repeats a graceful restart until the broker has taken a snapshot, and returns its position.
func takeSnapshot(t *testing.T, dir string, restart func()) uint64 {
	newest := func() (position uint64) {
		paths, _ := filepath.Glob(filepath.Join(dir, "snapshots", "*.snap"))
		for _, path := range paths {
			position, _ = strconv.ParseUint(strings.TrimSuffix(filepath.Base(path), ".snap"), 10, 64)
		}
		return position
	}
	before := newest()
	testwait.Until(t, "a snapshot", func() bool { restart(); return newest() > before })
	return newest()
}

// sendUntilMapped sends distinct lines to the topic busy until its index and the log are mapped, where that is the
// default. It appends the lines to sent.
func sendUntilMapped(t *testing.T, b *bench.Child, sent string) string {
	testwait.Until(t, "the mappings", func() bool {
		var block strings.Builder
		for i := range consumequeue.BlockEntries {
			fmt.Fprintf(&block, "%d-%d\n", len(sent), i)
		}
		at(t, b, block.String(), "send", "--topic", "busy")
		sent += block.String()
		mappings, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", b.PID()))
		noError(t, err)
		return bytes.Contains(mappings, []byte(b.Dir+"/log/")) && bytes.Contains(mappings, []byte(b.Dir+"/queues/")) || !mapsByDefault(t)
	})
	return sent
}

// verify lets the old release check the directory of a killed broker, in which log must follow the snapshot at a position.
func (r *rollback) verify(dir string, snapshot uint64) {
	var report struct {
		Good      bool
		End       uint64
		Snapshots []struct{ Position uint64 }
	}
	out := r.runOld("log verify -o json --data " + dir)
	noError(r.T, json.Unmarshal([]byte(out), &report))
	isNewer := func(s struct{ Position uint64 }) bool { return s.Position > snapshot }
	if !report.Good || len(report.Snapshots) == 0 || slices.ContainsFunc(report.Snapshots, isNewer) || report.End <= snapshot {
		r.Fatalf("want a good directory with log after its newest snapshot at %d, got %s", snapshot, out)
	}
}

// wantStartFrom checks that the leader has loaded a snapshot. Otherwise a replay of the whole log could hide its defects.
func (r *rollback) wantStartFrom(snapshot uint64) {
	if got := object(r.T, r.runOld("stats -o json"))["snapshot_position"]; got != float64(snapshot) {
		r.Errorf("the old release has started from the snapshot at %v, want %d", got, snapshot)
	}
}

func (r *rollback) wantIdentity(want string) {
	if got := identityAt(r.T, r.addr); got != want || want == "" {
		r.Errorf("the identity is %q, want %q", got, want)
	}
}

// changingFields depend on the moment of a query or on the current connections, and not on what is stored.
var changingFields = []string{"since_s", "oldest_s", "idle_ms", "sessions", "holdup", "held_up_by"}

// report runs all queries with the old release. It returns each value of their output under the command and its path in
// the JSON.
func (r *rollback) report(addr string) map[string]any {
	values := map[string]any{}
	var add func(path string, value any)
	add = func(path string, value any) {
		switch value := value.(type) {
		case map[string]any:
			if value["ending"] == "cancelled" {
				delete(value, "ended_at") // no version shows it after a restart
			}
			for name, field := range value {
				if seconds, ok := field.(float64); ok && name == "left_s" {
					field = math.Round(seconds / time.Hour.Seconds())
				}
				if !slices.Contains(changingFields, name) {
					add(path+"."+name, field)
				}
			}
		case []any:
			values[path+".length"] = len(value)
			for i, element := range value {
				add(fmt.Sprintf("%s[%d]", path, i), element)
			}
		default:
			values[path] = value
		}
	}
	for _, query := range r.queries {
		var output any
		noError(r.T, json.Unmarshal([]byte(r.runOld(query+" -o json --addr "+addr)), &output))
		add(query+": ", output)
	}
	return values
}

// compare checks that the broker at addr gives the report that another release has given.
func (r *rollback) compare(when string, want map[string]any, addr string) {
	r.Helper()
	for _, part := range []string{".history[1].error", ".steps[1].", ".result", ".body_base64", ".cursors[0].next"} {
		if !slices.ContainsFunc(slices.Collect(maps.Keys(want)), func(path string) bool { return strings.Contains(path, part) }) {
			r.Fatalf("%s: the report has no value with %q in its path", when, part)
		}
	}
	got := r.report(addr)
	all := maps.Clone(got)
	maps.Copy(all, want)
	for _, path := range slices.Sorted(maps.Keys(all)) {
		if got[path] != want[path] {
			r.Errorf("%s: %s is %.200s, want %.200s", when, path, fmt.Sprint(got[path]), fmt.Sprint(want[path]))
		}
	}
}
