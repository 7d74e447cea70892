package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/server"
	"github.com/leasemq/leasemq/internal/text/timetext"
	"github.com/leasemq/leasemq/protocol"
)

func (a *app) clusterCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "cluster", Short: "Show and change the nodes of a cluster", Args: onlyCommands, RunE: needsSubcommand,
	}
	c.AddCommand(a.clusterList(), a.clusterTransfer(), a.clusterRemove(), a.clusterStatus(), a.clusterForce(), a.clusterCheckRollback())
	return c
}

// memberLine is a member of a cluster as JSON.
type memberLine struct {
	Name       string   `json:"name"`
	PeerAddr   string   `json:"peer_addr"`
	Role       string   `json:"role"`
	Voter      bool     `json:"voter"`
	Term       uint64   `json:"term"`
	Position   uint64   `json:"position"`
	LagBytes   uint64   `json:"lag_bytes"`
	LagS       float64  `json:"lag_s"`
	SilentS    float64  `json:"silent_s"`
	ClockSkewS float64  `json:"clock_skew_s"`
	DiskShort  bool     `json:"disk_short"`
	Diverged   bool     `json:"diverged"`
	Version    string   `json:"version"`
	Format     uint32   `json:"format"`
	Problems   []string `json:"problems"`
	// Only the leader has these.
	LeaderChanges uint64  `json:"leader_changes,omitempty"`
	CommitTimeS   float64 `json:"commit_time_s,omitempty"`
}

func (a *app) clusterList() *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the role, term and lag of each node",
		Long: `Lists the nodes of a cluster as the leader sees them. The address of any node works.

ROLE      leader, follower, learner (it is joining and has no vote yet) or unreachable
TERM      the newest election term in which the node has taken part
POSITION  the end of the log that the node has stored, in bytes
LAG       how far that is behind the leader
BEHIND    the time between the oldest entry that the node lacks and the newest
SILENT    the time since the leader last heard from the node
CLOCK     by how much the node's wall clock is ahead of the leader's
PROBLEMS  unreachable, copying, log damaged, end of log damaged, state diverged, disk full, lagging,
          clock differs, settings differ (from the leader's), or older release
VERSION   the release that the node runs; ? if the leader does not know it

The last line counts from the start of the leader's process.`,
		Example: "  leasemq cluster list --addr a:7650,b:7650,c:7650",
		Args:    noArguments,
		RunE: a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
			s, err := admin.Cluster(ctx, c)
			if err != nil {
				return err
			}
			lines := make([]memberLine, len(s.Members))
			for i, m := range s.Members {
				lines[i] = memberLine{
					Name: m.Name, PeerAddr: m.Addr, Role: m.Role.String(), Voter: m.Voter, Term: m.Term,
					Position: m.Position, LagBytes: m.LagBytes, LagS: timetext.Seconds(m.Lag), SilentS: timetext.Seconds(m.Silent),
					ClockSkewS: timetext.Seconds(m.ClockSkew), DiskShort: m.DiskShort, Diverged: m.Diverged,
					Version: m.Version, Format: m.Format, Problems: summary.MemberProblems(m),
				}
				if m.Role == protocol.RoleLeader {
					lines[i].LeaderChanges, lines[i].CommitTimeS = s.LeaderChanges, timetext.Seconds(s.CommitTime)
				}
			}
			return a.print(lines, func(w io.Writer) { a.printMembers(w, s) })
		}),
	}
}

func (a *app) printMembers(w io.Writer, s *admin.ClusterStatus) {
	if len(s.Members) == 0 {
		a.note("the broker at %s is a single broker, not a node of a cluster", a.addr)
		return
	}
	fmt.Fprintln(w, "NODE\tPEER ADDRESS\tROLE\tTERM\tPOSITION\tLAG\tBEHIND\tSILENT\tCLOCK\tPROBLEMS\tVERSION")
	for _, m := range s.Members {
		position, lag, clock := "?", "?", "-" // a new leader knows nothing of a node that has not answered it
		if m.Position > 0 {
			position, lag = fmt.Sprint(m.Position), shownBytes(int64(m.LagBytes))
		}
		if m.Role != protocol.RoleLeader && m.Role != protocol.RoleUnreachable {
			clock = fmt.Sprintf("%+.3fs", m.ClockSkew.Seconds())
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", escaped(m.Name), escaped(m.Addr), m.Role, m.Term,
			position, lag, shownTime(m.Lag), shownTime(m.Silent), clock,
			cmp.Or(escaped(strings.Join(summary.MemberProblems(m), ", ")), "-"), cmp.Or(escaped(m.Version), "?"))
	}
	fmt.Fprintf(w, "\nleader changes: %d, mean commit time: %v\n", s.LeaderChanges,
		s.CommitTime.Round(10*time.Microsecond))
}

func checkNodeNames(_ *cobra.Command, args []string) error {
	for _, name := range args {
		if !server.IsNodeName(name) {
			return fmt.Errorf("%q is not the name of a node; 'leasemq cluster list' shows the names", name)
		}
	}
	return nil
}

// transferLine is the result of cluster transfer as JSON.
type transferLine struct {
	From  string  `json:"from"`
	To    string  `json:"to"`
	TookS float64 `json:"took_s"`
}

func (a *app) clusterTransfer() *cobra.Command {
	return &cobra.Command{
		Use:   "transfer [NODE]",
		Short: "Transfer the leadership to another node",
		Long: `Transfers the leadership to NODE, or to the healthiest follower, and waits until the new leader
answers. A node that reports a sick disk is refused. Clients reconnect by themselves, and sessions and
leases survive.

Commits pause for up to 5 s while the follower catches up. If it cannot, the command fails and says why,
and the leader stays. The election itself takes about seven flushes, which matters only on slow disks.

A leader that gets SIGTERM transfers the leadership by itself, so a restart does not need this command.`,
		Example: "  leasemq cluster transfer b --addr a:7650,b:7650,c:7650",
		Args:    cobra.MatchAll(cobra.MaximumNArgs(1), checkNodeNames),
		RunE: a.connects(func(ctx context.Context, c *client.Client, args []string) error {
			const answers = 3 // the members before, the transfer, and the members after
			ctx, cancel := context.WithTimeout(ctx, max(answers*a.timeout, a.timeout))
			defer cancel()
			began := time.Now()
			from, to, err := admin.TransferLead(ctx, c, strings.Join(args, ""))
			if err != nil {
				return explainChange(err)
			}
			took := time.Since(began).Round(time.Millisecond)
			return a.print(transferLine{from, to, timetext.Seconds(took)}, func(w io.Writer) {
				if from == to {
					fmt.Fprintf(w, "node %s is the leader already\n", escaped(to))
				} else {
					fmt.Fprintf(w, "passed the lead from node %s to node %s in %v\n", escaped(from), escaped(to), took)
				}
			})
		}),
	}
}

func (a *app) clusterRemove() *cobra.Command {
	c := &cobra.Command{
		Use:     "remove NODE",
		Aliases: []string{"rm"},
		Short:   "Remove a node from the cluster",
		Long: `Removes a node, so that it no longer counts towards the majority. The node stops if it is running,
and can join again only with an empty data directory. To replace a node, you do not need this
command: start the new one with the same name and an empty data directory.

The cluster refuses to remove its leader, or a node without which no majority would be reachable.

At a terminal, the command asks for confirmation. --yes skips the question, and scripts are never
asked.`,
		Args: cobra.MatchAll(oneArgument("the name of a node"), checkNodeNames),
	}
	c.RunE = a.withConfirmation(c, "node", lostWithNode, func(ctx context.Context, c *client.Client, node string) error {
		if err := admin.RemoveMember(ctx, c, node); err != nil {
			return explainChange(err)
		}
		return a.print(map[string]string{"removed": node}, func(w io.Writer) { fmt.Fprintf(w, "removed node %s\n", node) })
	})
	return c
}

// lostWithNode describes the cluster without node, for the confirmation prompt. It returns "" if the node is unknown or
// is the leader, because the removal will be refused.
func lostWithNode(ctx context.Context, c *client.Client, node string) (string, error) {
	status, err := admin.Cluster(ctx, c)
	if err != nil {
		return "", err
	}
	members := status.Members
	i := slices.IndexFunc(members, func(m admin.Member) bool { return m.Name == node })
	if i < 0 || members[i].Role == protocol.RoleLeader {
		return "", nil
	}
	voters := slices.DeleteFunc(members, func(m admin.Member) bool { return !m.Voter || m.Name == node })
	return fmt.Sprintf("The cluster will have %s, and will survive the loss of %d. Node %s can return only with an empty "+
		"data directory.", counted(len(voters), "voter"), (len(voters)-1)/2, node), nil
}

// explainChange rewords the error of a transfer or a removal. A refusal depends on the cluster's state, so it becomes
// an ordinary error instead of a usage error.
func explainChange(err error) error {
	status, ok := errors.AsType[*client.StatusError](err)
	if ok && (status.Status == client.StatusInvalid || status.Status == client.StatusUnsupported) {
		return errors.New(escaped(status.Message))
	}
	if errors.Is(err, client.ErrOutcomeUnknown) {
		return fmt.Errorf("%w. 'leasemq cluster list' shows the outcome", err)
	}
	return err
}
