package replica

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq"
	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/storage/retention"
)

const (
	reportEvery = 500 * time.Millisecond
	// reportLifetime is how long a report counts as current.
	reportLifetime = 3 * reportEvery
	// adviseAfter is how long a cluster must lack a majority before its nodes say what to do.
	adviseAfter = 10 * time.Second
)

// report is what a node tells its peers.
type report struct {
	Joining      bool              `json:"joining,omitempty"` // its ID is not known to be a member's yet
	Former       uint64            `json:"former,omitempty"`
	MembersIndex uint64            `json:"members_index"`
	DiskIsShort  bool              `json:"disk_is_short,omitempty"`
	WallMs       int64             `json:"wall_ms"`
	Check        quorum.StateCheck `json:"check"`

	Version  string   `json:"version,omitempty"` // of its release
	Format   uint32   `json:"format,omitempty"`  // the newest that it reads
	Settings settings `json:"settings,omitempty"`
	Voters   []string `json:"voters,omitempty"` // as of MembersIndex
	Copying  bool     `json:"copying,omitempty"`
	Damaged  bool     `json:"damaged,omitempty"`
	InDoubt  bool     `json:"in_doubt,omitempty"`
	// Leaderless says that the node takes part in Raft, and knows no leader.
	Leaderless bool `json:"leaderless,omitempty"`
	// RoomForResults says that the disk is short, but can still take results.
	RoomForResults bool `json:"room_for_results,omitempty"`
	// SoonShort says that the disk is short, or will be within two segments.
	SoonShort bool `json:"soon_short,omitempty"`
	// Healthy says that the node could serve as the leader.
	Healthy bool `json:"healthy,omitempty"`
	// Sickness says why the node could not serve as the leader now.
	Sickness string `json:"sickness,omitempty"`
	// Stores says that the node can do a follower's part, even if it is not healthy.
	Stores bool `json:"stores,omitempty"`
	// ClockMs is the cluster's delay clock as this node would resume it, or 0.
	ClockMs int64 `json:"clock_ms,omitempty"`
	// Log describes the node's segment files.
	Log *logFiles `json:"log,omitempty"`
	// ReceivedBytes is the total of Replica.NoteProgress for the receiver of the report.
	ReceivedBytes int64 `json:"received_bytes,omitempty"`
	// SpareBytes is quorum.Store.SpareBytes.
	SpareBytes int64 `json:"spare_bytes,omitempty"`
	// FlushMs is about the longest time that one of the node's recent flushes took.
	FlushMs int64 `json:"flush_ms,omitempty"`
}

// receivedReport is a report with the time at which it arrived.
type receivedReport struct {
	*report
	arrived time.Time
}

// problem returns Member.Problem.
func (r *report) problem() string {
	switch {
	case r.Damaged:
		return "log damaged"
	case r.Copying:
		return "copying"
	case r.InDoubt:
		return "end of log damaged"
	}
	return ""
}

func (p *peerState) reportsNow() bool { return time.Since(p.reported) < reportLifetime }

// Peers implements quorum.Quorum.
func (n *instance) Peers() quorum.Peers {
	s := n.r.dir.load()
	peers := quorum.Peers{SpareBytes: math.MaxInt64}
	for _, x := range s.Members.Nodes {
		var got *receivedReport
		if k := n.r.links[x.Name]; k != nil {
			got = k.lastReport.Load()
		}
		if got != nil && time.Since(got.arrived) < reportLifetime && (got.SpareBytes > 0 || got.SoonShort) {
			peers.SpareBytes = min(peers.SpareBytes, got.SpareBytes)
			if got.Log != nil {
				disk := quorum.PeerDisk{SpareBytes: got.SpareBytes, First: got.Log.First, End: got.Log.End}
				if got.DiskIsShort {
					disk.SpareBytes = min(disk.SpareBytes, 0)
				}
				peers.Disks = append(peers.Disks, disk)
			}
		}
	}
	return peers
}

// sendReports runs until ctx ends.
func (r *Replica) sendReports(ctx context.Context) {
	var stuckSince, advised time.Time
	for ; ctx.Err() == nil; r.awaitNextReport(ctx) {
		s, n, leader := r.dir.load(), r.current.Load(), r.Status().Leader
		own := &report{
			Joining: s.awaitsAdmission(), Former: s.Former, MembersIndex: s.Members.Index, Voters: s.Members.voters(),
			Version: leasemq.Version(), Format: codec.NewestFormat, Settings: *r.settings.Load(),
			Copying: s.Phase != "", Damaged: r.damaged.Load(), InDoubt: s.Doubt != 0, Leaderless: n != nil && leader == "",
		}
		if own.Log = new(logFiles); n != nil {
			*own.Log = n.logFiles()
			level := n.diskLevel()
			own.DiskIsShort, own.RoomForResults, own.Check = level >= noSends, level == noSends, n.store.StateCheck()
			own.SpareBytes = n.store.SpareBytes()
			own.SoonShort = own.SpareBytes < 2*s.SegmentBytes
			if own.DiskIsShort {
				own.Log.Reach = own.Log.End + uint64(n.store.GrowthBytes())
			}
		}
		r.health.describe(own)
		own.ClockMs = r.estimateDelayClock(n, &s)
		own.WallMs = r.clock.Wall().UnixMilli()
		for _, k := range r.links {
			own.ReceivedBytes = k.receivedBytes.Load()
			k.sendNote(&note{Kind: noteReport, From: s.ID, Report: own})
		}

		var advice string
		if leader == "" {
			advice = r.adviseOperator(own)
		}
		if advice == "" {
			stuckSince = time.Now()
			r.advice.Store(nil)
		} else if stuckSince = cmp.Or(stuckSince, time.Now()); time.Since(stuckSince) >= adviseAfter {
			if r.advice.Swap(&advice) == nil || time.Since(advised) > warnEvery {
				advised = time.Now()
				r.logger.Error("the cluster has no majority, because voters have lost data", "advice", advice)
			}
		}
	}
}

// reportSoon ends the pause between two reports.
func (r *Replica) reportSoon() {
	select {
	case r.reportNow <- struct{}{}:
	default:
	}
}

func (r *Replica) awaitNextReport(ctx context.Context) {
	select {
	case <-ctx.Done():
	case <-r.reportNow:
	case <-time.After(reportEvery):
	}
}

// Advice returns what the operator must do if the cluster has no majority because voters have lost data, or "".
func (r *Replica) Advice() string {
	if advice := r.advice.Load(); advice != nil {
		return *advice
	}
	return ""
}

// adviseOperator returns the text of Advice for the current reports.
func (r *Replica) adviseOperator(own *report) string {
	reports, newest := map[string]*report{r.o.Name: own}, own
	for name, k := range r.links {
		if got := k.lastReport.Load(); got != nil && time.Since(got.arrived) < reportLifetime {
			reports[name] = got.report
			if len(got.Voters) > 0 && (len(newest.Voters) == 0 || got.MembersIndex > newest.MembersIndex) {
				newest = got.report
			}
		}
	}
	voters := slices.Sorted(slices.Values(newest.Voters))
	if len(voters) == 0 { // none of the nodes that report has ever had data
		if len(reports) < len(r.o.Members) {
			return ""
		}
		return "no node has the cluster's data. Restore a backup on one node, empty the directories of all others, " +
			"and only then start them"
	}
	var lost, inDoubt, silent []string
	leaderless := false
	for _, name := range voters {
		switch got := reports[name]; {
		case got == nil:
			silent = append(silent, name)
		case got.Joining || got.Damaged:
			lost = append(lost, name)
		default:
			if leaderless = leaderless || got.Leaderless; got.InDoubt {
				inDoubt = append(inDoubt, name)
			}
		}
	}
	const force = "stop all nodes, and run `leasemq cluster force` on the one with the most data"
	without := slices.Sorted(slices.Values(append(inDoubt, lost...)))
	switch {
	case len(voters)-len(lost) <= len(voters)/2:
		return fmt.Sprintf("these voters have lost their data: %s. If it cannot be brought back, %s",
			strings.Join(lost, ", "), force)
	case leaderless && len(lost) > 0 && len(voters)-len(without) <= len(voters)/2: // a node in doubt waits for a lost one
		return fmt.Sprintf("these voters have lost some or all of their data: %s. If it cannot be brought back, %s",
			strings.Join(without, ", "), force)
	case leaderless && len(without) > 0 && len(silent) > 0 && len(voters)-len(without)-len(silent) <= len(voters)/2:
		return fmt.Sprintf("these voters have lost data, and cannot vote: %s. Start these voters: %s. If they are lost too, %s",
			strings.Join(without, ", "), strings.Join(silent, ", "), force)
	}
	return ""
}

// settings has the values of the flags that only the leader applies, by name. A node whose values differ changes the
// cluster's behavior when it is elected.
type settings map[string]string

func settingsOf(o *broker.Options) *settings {
	s := settings{
		"--retention":           cmp.Or(o.Retention.Age, retention.DefaultAge).String(),
		"--retention-size":      strconv.FormatInt(o.Retention.Bytes, 10),
		"--retention-hard-size": strconv.FormatInt(o.Retention.HardBytes, 10),
	}
	if o.Retention.Age < 0 {
		s["--retention"] = "forever"
	} else if o.Retention.Age == retention.DefaultAge { // unlike the default, it holds on a full disk
		s["--retention"] += ", stated"
	}
	for _, name := range broker.LimitNames() {
		if _, usual, _ := broker.LimitBounds(name); name != "unread" { // that one depends on the machine's memory
			s["--limit "+name] = strconv.Itoa(cmp.Or(o.Limits.Named(name), usual))
		}
	}
	return &s
}

// compareSettings logs the settings in which a member has begun to differ from the leader. It refuses nothing, so that
// settings can be changed one node at a time.
func (n *instance) compareSettings(p *peerState) {
	own, before := *n.r.settings.Load(), p.otherSettings
	p.otherSettings = nil
	for _, name := range slices.Sorted(maps.Keys(own)) {
		value, known := p.report.Settings[name]
		if !known || value == own[name] {
			continue
		}
		if p.otherSettings = append(p.otherSettings, name); !slices.Contains(before, name) {
			n.r.logger.Warn("a node has another setting than the leader, which will apply if that node is elected",
				"node", p.name, "setting", name, "value", value, "on_leader", own[name])
		}
	}
}
