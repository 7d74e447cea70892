package replica

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/codec"
)

// A cluster is upgraded one node at a time. A leader writes at least codec.BaseFormat, which the previous release reads,
// and codec.NewestFormat once all members can read it.

// firstFormat is the oldest format of a cluster. The release that wrote it names no format in its reports.
const firstFormat = 8

// Formats returns the oldest and the newest format of a cluster that this release reads.
func Formats() (oldest, newest int) { return firstFormat, codec.NewestFormat }

// format returns the newest format that the sender reads, or 0 for the zero report.
func (r *report) format() uint32 {
	if r.WallMs == 0 {
		return 0
	}
	return cmp.Or(r.Format, firstFormat)
}

// BaseFormat implements quorum.Quorum.
func (n *instance) BaseFormat() uint32 { return n.lead.format }

// agreedFormat returns the newest format if all members report that they can read it, and no old node wants to join. Until
// then it returns the base format, so that every node can go back to the previous release.
func (n *instance) agreedFormat() uint32 {
	if old, anySilent := n.membersBelow(codec.NewestFormat); len(old) > 0 || anySilent || n.isOldNodeJoining() {
		return n.r.baseFormat
	}
	return codec.NewestFormat
}

// membersBelow returns the sorted names of the members, learners included, that report an older format than the given
// one. anySilent says that some member has no current report.
func (n *instance) membersBelow(format uint32) (names []string, anySilent bool) {
	for _, x := range n.members.Nodes {
		switch p := n.peers[x.ID]; {
		case p == nil:
		case !p.reportsNow():
			anySilent = true
		case p.report.format() < format:
			names = append(names, x.Name)
		}
	}
	slices.Sort(names)
	return names, anySilent
}

// awaitsUpgrades reports whether this node, which has won an election, must not take over, because a running member could
// not read its records. It passes the lead to such a member, so that the cluster stays available. A member that is down
// is not waited for.
func (n *instance) awaitsUpgrades() bool {
	l, base := n.lead, n.r.baseFormat
	if n.store.Format() >= base {
		return false
	}
	old, anySilent := n.membersBelow(base)
	if l.awaitedNodes = strings.Join(old, ", "); len(old) == 0 {
		return anySilent && time.Since(l.since) < reportLifetime
	}
	if time.Since(l.warnedOfOld) > warnEvery {
		l.warnedOfOld = time.Now()
		n.r.logger.Error("this node cannot lead, because other nodes run a release that is too old for its format: upgrade them",
			"nodes", l.awaitedNodes, "format", base)
	}
	n.handOver(func(p *peerState) bool { return p.reportsNow() && p.report.format() < base })
	return true
}

// agreeOnFormat appends a FORMAT record when the members have agreed on the newest format.
func (n *instance) agreeOnFormat() {
	if n.store.Format() >= codec.NewestFormat || n.agreedFormat() < codec.NewestFormat {
		return
	}
	// A refusal is temporary, and the next tick tries again.
	if n.mayChange() && n.lead.appends.Load() && n.store.RaiseFormat() == nil {
		n.r.logger.Info("all nodes can read the newest format, and the cluster uses it from now on", "format", codec.NewestFormat)
	}
}

// isOldNodeJoining finds a node that gets a new ID. It is no member between the removal of its old ID and its admission.
func (n *instance) isOldNodeJoining() bool {
	for name, k := range n.r.links {
		_, isMember := n.members.named(name)
		got := k.lastReport.Load()
		if !isMember && got != nil && got.Joining && got.format() < codec.NewestFormat && time.Since(got.arrived) < replaceAfter {
			return true
		}
	}
	return false
}

// readsFormat reports whether a node that wants to join can read the cluster's log. The leader logs if it cannot.
func (n *instance) readsFormat(k *link, r *report) bool {
	format := max(n.store.Format(), n.r.baseFormat)
	if r.format() >= format {
		return true
	}
	if l := n.lead; l != nil && time.Since(l.warnedOfOld) > warnEvery {
		l.warnedOfOld = time.Now()
		n.r.logger.Error("a node cannot join, because its release is too old for the cluster's format: upgrade it",
			"node", k.name, "format", format)
	}
	return false
}
