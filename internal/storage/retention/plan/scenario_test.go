package plan

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
)

// source is a kind of data, whose backlog has a topic of its own.
type source struct {
	name string
	chunk
}

var sources = []source{
	{"finished", chunk{part: finished}},
	{"removed", chunk{part: removed}},
	{"unfinished", chunk{BacklogName: BacklogName{OpenJobs, 1, 1}, part: Unfinished}},
	{"dead", chunk{BacklogName: BacklogName{DeadLetters, 2, 2}, part: Unfinished}},
	{"unread", chunk{BacklogName: BacklogName{OpenJobs, 3, 3}, part: Unread}},
	{"assigned", chunk{BacklogName: BacklogName{OpenJobs, 4, 4}, part: Assigned}},
	{"ungrouped", chunk{BacklogName: BacklogName{OpenJobs, 0, 5}, part: Ungrouped}},
	{"dead-copies", chunk{part: DeadCopies}},
	{"delayed", chunk{BacklogName: BacklogName{DelayedMessages, 0, 6}, part: Delayed}},
	{"steps", chunk{part: Steps}},
	{"histories", chunk{part: Histories}},
	{"results", chunk{BacklogName: BacklogName{KeptResults, 7, 7}, part: Results}},
}

var (
	reasonNames   = []string{"none", "hard-limit", "size-limit", "stated-age", "default-age", "room", "sparse"}
	obstacleNames = []string{
		"none", "not due", "outcomes", "uncovered", "standby", "connected standby", "too many unread", "too many unfinished",
		"too many delayed", "too many results", "no room",
	}
)

// TestScenarios runs the scenarios in testdata. With -rewrite, it replaces their expected output, which you must then
// check against docs/reference/storage-rules.md.
//
// Sizes are in MiB, and a segment has 8. Each line of the input is a number of equal segments with their contents, oldest
// first, as in "3 unread=2 results=1". The names are those in sources, and finished messages fill the rest.
//
// The command "decide" prints the plan for the oldest segment. The command "run" reviews the log until a segment stays,
// and prints what was copied and lost. Both take these arguments:
//
//	disk=N                    the size of the disk, which is 1,000 by default
//	expiry=REASON             why the oldest segment has expired; "decide" only
//	hard-limit=N              the hard limit on the log
//	taken=N                   how much of the room for copies consumers have used
//	max-copies=N              the memory for copies; a MiB has 64 messages
//	tiny                      the named messages take 16 bytes each, as members of blocks
//	keeps-finished            the policy allows no early deletion
//	purged, thinned           see Conditions
//	uncovered, standby, connected-standby
func TestScenarios(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			m := parseScenario(t, d)
			before, first := m.all(), m.first
			p := m.review()
			for d.Cmd == "run" && p.Obstacle == NoObstacle {
				p = m.review()
			}
			var out strings.Builder
			if deleted := (m.first - first) / segmentBytes; deleted > 0 {
				if d.Cmd == "run" {
					fmt.Fprintf(&out, "%d segments are deleted\n", deleted)
				} else {
					fmt.Fprintf(&out, "deleted for: %s\n", reasonNames[p.Reason])
				}
				printChanges(&out, before, m.all())
			}
			if p.Obstacle != NoObstacle {
				fmt.Fprintf(&out, "stays for: %s\n", obstacleNames[p.Obstacle])
			}
			if d.Cmd == "run" && m.refusesSends() {
				fmt.Fprintf(&out, "sends are refused; to drop: %s\n", namesOf(Culprits(m.conditions(), m, !m.keepsFinished)))
			}
			return out.String()
		})
	})
}

func parseScenario(t *testing.T, d *datadriven.TestData) *model {
	diskMiB, expiry := 1000, "none"
	d.MaybeScanArgs(t, "disk", &diskMiB)
	d.MaybeScanArgs(t, "expiry", &expiry)
	m := newModel(int64(diskMiB) * mib)
	d.MaybeScanArgs(t, "taken", &m.takenRoomBytes)
	m.takenRoomBytes *= mib
	c := &m.given
	d.MaybeScanArgs(t, "hard-limit", &c.HardLimitBytes)
	d.MaybeScanArgs(t, "max-copies", &c.MaxCopies)
	c.Expiry, c.HardLimitBytes = Reason(slices.Index(reasonNames, expiry)), c.HardLimitBytes*mib
	c.Purged, c.Thinned, c.Covered = d.HasArg("purged"), d.HasArg("thinned") || d.HasArg("purged"), !d.HasArg("uncovered")
	m.keepsFinished, m.standby, m.connectedStandby = d.HasArg("keeps-finished"), d.HasArg("standby"), d.HasArg("connected-standby")
	for line := range strings.Lines(d.Input) {
		words := strings.Fields(line)
		count, err := strconv.Atoi(words[0])
		if err != nil {
			d.Fatalf(t, "%v", err)
		}
		for range count {
			rest := chunk{part: finished, bytes: segmentBytes}
			for _, word := range words[1:] {
				name, text, _ := strings.Cut(word, "=")
				i := slices.IndexFunc(sources, func(s source) bool { return s.name == name })
				size, err := strconv.ParseFloat(text, 64)
				if i < 0 || err != nil {
					d.Fatalf(t, "cannot read %q", word)
				}
				c := sources[i].chunk
				c.bytes, c.isTiny = int64(size*mib), d.HasArg("tiny")
				rest.bytes -= c.bytes
				m.send(c)
			}
			m.send(rest)
		}
	}
	return m
}

// bytesOf returns the size of a source's data, and how much of that is copies. Unread messages count as unfinished once
// they are copied.
func (s *source) bytesOf(chunks []chunk) (all, copies int64) {
	for _, c := range chunks {
		if c.BacklogName == s.BacklogName && (c.part == s.part || c.part == Unfinished && s.part == Unread) {
			if all += c.bytes; c.copied {
				copies += c.bytes
			}
		}
	}
	return all, copies
}

func printChanges(out *strings.Builder, before, after []chunk) {
	var copied, lost []string
	for _, s := range sources {
		had, _ := s.bytesOf(before)
		has, copies := s.bytesOf(after)
		if copies > 0 {
			copied = append(copied, fmt.Sprintf("%s=%g", s.name, float64(copies)/mib))
		}
		if has < had && s.part != removed {
			lost = append(lost, fmt.Sprintf("%s=%g", s.name, float64(had-has)/mib))
		}
	}
	fmt.Fprintf(out, "copied: %v\nlost: %v\n", copied, lost)
}

func namesOf(list []Backlog) (names []string) {
	for _, b := range list {
		names = append(names, sources[slices.IndexFunc(sources, func(s source) bool { return s.BacklogName == b.BacklogName })].name)
	}
	return names
}
