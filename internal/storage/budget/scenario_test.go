package budget

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/leasemq/leasemq/internal/storage/journal"
)

const mib = 1 << 20

// TestScenarios runs the scenarios in testdata. With -rewrite, it replaces their expected output, which you must then
// check against docs/reference/storage-rules.md.
//
// Each line of a scenario is a command with settings, which last until they are set again. Sizes are in MiB, and a
// segment has 32. These settings describe the disk, after the fields of Disk:
//
//	free reserved margin used left followers acks snapshots index floor, and the switches full, cow and measured (0 or 1)
//
// The commands are:
//
//	writes                                         prints the classes of writes that are refused, and the limits
//	reserve                                        prints how the reserve changes
//	pass [first oldest histories written] [messages=N] [second=N]   prints the terms of a pass of retention
//	headroom [peer] [second=N]                     prints whether finished messages must make room; peer is another node's spare
//	pop jobs=N job-bytes=N backlog=N               prints whether a pop of that size is allowed
//	parents suspended=N                            prints whether new jobs with steps may begin
//	work seconds=N succeed=0|1 first-retried=0|1   makes 100 pops of 10 jobs per second, and prints the deliveries
func TestScenarios(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			s := scenario{values: map[string]int64{"measured": 1, "used": 320, "floor": 32, "first": 32, "followers": Unlimited / mib}}
			var output strings.Builder
			for line := range strings.Lines(d.Input) {
				words := strings.Fields(line)
				for _, word := range words[1:] {
					name, text, _ := strings.Cut(word, "=")
					value, err := strconv.ParseInt(text, 10, 64)
					if err != nil {
						d.Fatalf(t, "%s: %v", word, err)
					}
					s.values[name] = value
				}
				fmt.Fprintln(&output, s.run(words[0]))
			}
			return output.String()
		})
	})
}

type scenario struct {
	values   map[string]int64
	passes   Passes
	headroom Headroom
	waste    Waste
	attempts Attempts
	nowMs    int64
}

func (s *scenario) size(name string) int64 { return s.values[name] * mib }

func (s *scenario) run(command string) string {
	v := s.values
	d := Disk{
		Segment: 32 * mib, Measured: v["measured"] == 1, CopiesOnWrite: v["cow"] == 1, Full: v["full"] == 1,
		Free: s.size("free"), Reserved: s.size("reserved"), Margin: s.size("margin"), LogUsed: s.size("used"),
		OwnLeft: s.size("left"), Left: s.size("left"), FollowersRoom: s.size("followers"),
		Acks: s.size("acks"), Snapshots: s.size("snapshots"), Index: s.size("index"), Floor: s.size("floor"),
	}
	switch command {
	case "writes":
		return refusedWrites(&d)
	case "reserve":
		if bytes, ok := d.Release(); ok && d.Full {
			return fmt.Sprintf("release %d", bytes/mib)
		}
		return fmt.Sprintf("hold %d", d.Reserve()/mib)
	case "pass":
		terms := s.passes.Begin(d, Log{
			First: uint64(s.size("first")), Written: uint64(s.size("written")), Short: true, Uncopied: v["messages"], MaxCopies: 1 << 20,
			OldestBytes: func() int64 { return s.size("oldest") }, HistoryBytes: func() int64 { return s.size("histories") },
		}, time.Duration(v["second"])*time.Second)
		return fmt.Sprintf("floor %d, or %d if declined; segment pays: %t; a round pays up to %d",
			terms.FloorAfter(false)/mib, terms.FloorAfter(true)/mib, terms.Pays, terms.MaxNeeded/mib)
	case "headroom":
		var peers []int64
		if _, ok := v["peer"]; ok {
			peers = append(peers, s.size("peer"))
		}
		if lack, short := s.headroom.Lack(&d, peers, time.Duration(v["second"])*time.Second); short {
			return fmt.Sprintf("short; sends lack %d", lack/mib)
		}
		return "enough"
	case "pop":
		pop := Pop{Jobs: v["jobs"], JobBytes: v["jobs"] * v["job-bytes"], LogBytes: 250, Backlog: v["backlog"]}
		return fmt.Sprintf("allowed: %t", d.LackForPop(pop) == 0)
	case "parents":
		return fmt.Sprintf("new parents wait: %t", d.HoldsNewParents(v["suspended"]))
	case "work":
		return s.work(&d)
	}
	return "unknown command " + command
}

func refusedWrites(d *Disk) string {
	classes := []struct {
		name  string
		class journal.DiskClass
	}{
		{"messages", journal.ForMessages}, {"results", journal.ForResults}, {"children", journal.ForChildren},
		{"grants", journal.ForState}, {"awaited results", journal.ForAwaitedResults}, {"drops", journal.ForDrops},
		{"acks", journal.ForSettling},
	}
	limits := [...]string{Watermark: "watermark", Space: "space", Floor: "floor", LogEnd: "end of log"}
	var refused []string
	for _, x := range classes {
		if _, limit := d.Lack(x.class, 1000); limit != None {
			refused = append(refused, fmt.Sprintf("%s (%s)", x.name, limits[limit]))
		}
	}
	if len(refused) == 0 {
		return "all allowed"
	}
	return "refused: " + strings.Join(refused, ", ")
}

func (s *scenario) work(d *Disk) string {
	var delivered int64
	for end := s.nowMs + 1000*s.values["seconds"]; s.nowMs < end; s.nowMs += 10 {
		if jobs := min(s.waste.Allowed(d, s.attempts, s.nowMs), 10); jobs > 0 {
			s.waste.Delivered(jobs, s.nowMs)
			delivered += jobs
			s.attempts.Succeeded += jobs * s.values["succeed"]
			s.attempts.FirstRetried += jobs * s.values["first-retried"]
		}
	}
	return fmt.Sprintf("%d jobs; trickle: %t", delivered, s.waste.IsTrickle())
}
