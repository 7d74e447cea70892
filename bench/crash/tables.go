package main

import (
	"fmt"
	"io"
	"strings"

	"github.com/leasemq/leasemq/internal/bench/drill"
)

// table writes the rows of a report.
type table struct{ to io.Writer }

func (t table) row(name, format string, args ...any) {
	fmt.Fprintf(t.to, "%s\t%s\n", name, fmt.Sprintf(format, args...))
}

// zero writes a row for a count that must be zero.
func (t table) zero(name string, n uint64) {
	mark := "ok"
	if n != 0 {
		mark = "MUST BE ZERO"
	}
	t.row(name, "%d\t%s", n, mark)
}

func roundsTable(w io.Writer, r *drill.RoundsReport) {
	t := table{w}
	t.row("rounds", "%d in %.1f s, seed %d", r.Rounds, r.Seconds, r.Seed)
	t.row("outage from kill to first response", "median %.0f ms, max %.0f ms", r.OutageMedianMs, r.OutageMaxMs)
	t.row("time from process start to listening", "median %.0f ms, max %.0f ms", r.StartMedianMs, r.StartMaxMs)
	t.row("sends acknowledged", "%d", r.Workers.Acknowledged)
	t.row("sends without a response", "%d, of which %d were stored", r.Workers.Unknown, r.Workers.UnknownKept)
	groupRows(t, "workers", &r.Workers, &r.WorkerLeases, &r.WorkerEndings)
	groupRows(t, "keepers", &r.Keepers, &r.KeeperLeases, &r.KeeperEndings)
	t.zero("sessions lost", r.SessionsLost)
	t.zero("messages dropped, unreadable", r.Dropped+r.Unreadable)
	t.zero("records inconsistent with the state", r.Misfits)
	if r.LeftOver {
		t.row("remaining messages", "a group still had messages at the end\tMUST BE EMPTY")
	}
	switch {
	case r.LogVerifyFail:
		t.row("log verify", "MUST NOT FAIL:\n%s", r.LogVerify)
	case r.LogVerify != "":
		t.row("log verify", "%s", r.LogVerify)
	}
	if r.Standby == "ok" {
		t.row("copy of the standby", "ok")
	} else if r.Standby != "" {
		t.row("copy of the standby", "MUST EQUAL ITS SOURCE:\n%s", r.Standby)
	}
	mark := "ok"
	if r.LogBytesMax > r.LogBytesLimit {
		mark = "MUST NOT EXCEED THE LIMIT"
	}
	t.row("log",
		"at most %d MiB, %d MiB at the end, limit %d MiB\t%s", r.LogBytesMax>>20, r.LogBytes[len(r.LogBytes)-1]>>20, r.LogBytesLimit>>20, mark)
	t.row("snapshots, segments removed, copies", "%d, %d, %d", r.Snapshots, r.SegmentsRemoved, r.CopiedForward)
	t.row("messages stored, delivered in blocks", "%d, %d", r.Blocks.Stored, r.Blocks.Delivered)
	t.row("members with keys retried, dead", "%d, %d", r.Blocks.Retried, r.Blocks.Dead)
}

func groupRows(t table, group string, v *drill.Verdict, again *drill.RegrantVerdict, ends *drill.EndingVerdict) {
	t.row("group "+group, "")
	t.row("  messages delivered, done", "%d, %d", v.Delivered, v.Acked+v.UnknownTaken)
	t.row("  acks without a response", "%d messages, of which %d were acked", v.UnknownAcks, v.UnknownTaken)
	t.row("  acks refused", "%d", v.RefusedAcks)
	t.row("  redelivered with a cause",
		"%d: lease expired %d, released %d, session ended %d, first delivery lost in a kill %d",
		again.AfterExpiry+again.AfterRelease+again.AfterSession+again.AfterKill,
		again.AfterExpiry, again.AfterRelease, again.AfterSession, again.AfterKill)
	t.row("  dead letters",
		"%d: %d retried, %d dropped, %d still dead at the end", ends.Died, ends.Retried, ends.Dropped, ends.Left)
	t.row("  cancelled; checkpoints kept", "%d; %d", ends.Cancelled, ends.Checkpoints)
	t.row("  retries, drops, cancels without a response", "%d", ends.Unanswered)
	t.zero("  redelivered after being dead or finished", ends.Back)
	t.zero("  in two states at once", ends.TwoPlaces)
	t.zero("  dead without a cause", ends.Unexplained)
	t.zero("  checkpoints lost", ends.CheckpointsLost)
	t.zero("  redelivered without a cause", again.WithoutCause)
	t.zero("  lost", v.Lost)
	t.zero("  redelivered after an ack", v.AfterAck)
	t.zero("  stale or duplicate tokens", again.StaleTokens+v.TwiceGranted)
	t.zero("  stored twice", again.StoredTwice)
	t.zero("  delivered but never sent, refused, or damaged", v.Phantoms+v.Damaged)
	if examples := append(again.Examples, ends.Examples...); len(examples) > 0 {
		t.row("  for example", "%s", strings.Join(examples, "\n\t"))
	}
}

func restartTable(w io.Writer, r *restartReport) {
	t := table{w}
	t.row("log", "%.2f GB in %d segments, filled at %.0f messages/s", float64(r.LogBytes)/1e9, r.Segments, r.FillPerS)
	if r.Delayed > 0 {
		t.row("delayed", "%d messages", r.Delayed)
	} else {
		t.row("leased", "%d in %d sessions, leased at %.0f messages/s", r.Unsettled, r.Sessions, r.LeasesPerS)
	}
	for i := range r.Starts {
		s := &r.Starts[i]
		t.row("start, "+
			""+s.Cache, "listening after %.2f s, first response after %.2f s, a pop and its ack after %.2f s", s.ListeningS, s.FirstAnswerS, s.PopAckS)
		t.row("", "%d MiB of log since the newest snapshot", s.ReplayBytes>>20)
		for _, line := range s.Log {
			t.row("", "%s", line)
		}
	}
	if r.StolenPercent != nil {
		t.row("CPU time", "%.1f%% stolen by the host", *r.StolenPercent)
	}
}

func delayTable(w io.Writer, r *drill.DelayCrashReport) {
	t := table{w}
	t.row("time", "%.1f s, seed %d", r.Seconds, r.Seed)
	t.row("kills, freezes", "%d, %d", r.Kills, r.Freezes)
	t.row("sends acknowledged", "%d, and %d without a response", r.Sent, r.Unknown)
	t.row("delivered", "%d, at most %d ms late", r.Delivered, r.MaxLateMs)
	t.row("recalled, too late, rescheduled", "%d, %d, %d", r.Recalled, r.TooLate, r.Reschedule)
	t.zero("lost", uint64(r.Lost))
	t.zero("delivered twice", uint64(r.Twice))
	t.zero("delivered early", uint64(r.Early))
	t.zero("  at most early by (µs)", uint64(r.EarlyUs))
	t.zero("incorrect recall results", uint64(r.Raised))
	t.zero("still delayed at the end", r.Pending)
	mark := "ok"
	if r.LoopsLive != 1 {
		mark = "MUST BE ONE"
	}
	t.row("delivery loops", "%d\t%s", r.LoopsLive, mark)
	if r.VerifyWrong {
		t.row("log verify", "MUST NOT FAIL:\n%s", r.LogVerify)
	} else {
		t.row("log verify", "%s", r.LogVerify)
	}
}
