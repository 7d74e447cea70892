package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// A cluster keeps its format until its last node is upgraded, so the other nodes can still be rolled back.
func TestRollback(t *testing.T) {
	t.Parallel()
	testsize.NeedPrograms(t, "sh", "cat")
	old := buildLastRelease(t)
	u, names := startOldNodes(t, old, ""), []string{"a", "b", "c"}
	r, identity := newRollback(t, old, u.nodes.addrs()), identityAt(t, u.nodes.addrs())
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
	upgraded := names[:2]
	for _, name := range upgraded {
		restartNew(name)
	}
	lead("b", version())
	r.addJobs("snapshot")
	snapshots := map[string]uint64{}
	for _, name := range upgraded {
		snapshots[name] = takeSnapshot(t, u.nodes[name].dir, func() { restartNew(name) })
	}
	lead("b", version())
	r.addJobs("log")
	want := r.report(r.addr)

	for _, name := range upgraded {
		noError(t, u.nodes[name].Kill())
		r.verify(u.nodes[name].dir, snapshots[name])
		u.start(name, old)
		u.awaitWhole()
		if name == "a" { // an old follower also gets the records from a running leader
			lead("b", version())
			r.addJobs("mixed")
			want = r.report(r.addr)
		}
		lead(name, lastVersion)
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
