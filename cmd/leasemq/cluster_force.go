package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/cluster/replica"
	"github.com/leasemq/leasemq/internal/server"
	"github.com/leasemq/leasemq/mmaplog"
)

func (a *app) clusterStatus() *cobra.Command {
	var data string
	c := &cobra.Command{
		Use:   "status",
		Short: "Show how much of the log a stopped node has",
		Long: `Reads the data directory of a node that is not running, and changes nothing. For a running cluster,
use 'leasemq cluster list'.

When a cluster has lost its majority for good, run this command on each surviving node. The node
with the highest last term, and among those the highest last index, has the most of the log. Use
that one for 'leasemq cluster force'.`,
		Example: "  leasemq cluster status --data /var/lib/leasemq",
		Args:    noArguments,
		RunE: a.does(func(context.Context, []string) error {
			s, err := inspectNode(data)
			if err != nil {
				return err
			}
			return a.print(s, func(w io.Writer) { printNode(w, s) })
		}),
	}
	a.dataFlag(c, &data)
	return c
}

func inspectNode(dir string) (replica.DirectoryStatus, error) {
	s, err := replica.Inspect(mmaplog.OS, dir)
	if _, locked := errors.AsType[*mmaplog.LockedError](err); locked {
		err = fmt.Errorf("the node is running, so stop it first: %w", err)
	}
	return s, err
}

func printNode(w io.Writer, s replica.DirectoryStatus) {
	fmt.Fprintf(w, "node\t%s\ncluster\t%s\nvoters\t%s\nterm\t%d\n", cmp.Or(escaped(s.Node), "unknown"),
		cmp.Or(escaped(s.Cluster), "-"), cmp.Or(escaped(strings.Join(s.Voters, ", ")), "-"), s.Term)
	fmt.Fprintf(w, "last term\t%d\nlast index\t%d\nlast entry at\t%s\nposition\t%d\n",
		s.LastTerm, s.LastIndex, lastEntryTime(s), s.Position)
	if s.Joining {
		fmt.Fprintln(w, "joining\tyes, so its data may be incomplete")
	}
	if s.Damage != "" {
		fmt.Fprintf(w, "damage\t%s\n", escaped(s.Damage))
	}
}

func lastEntryTime(s replica.DirectoryStatus) string {
	if s.LastTimeMs == 0 {
		return "-"
	}
	return time.UnixMilli(s.LastTimeMs).UTC().Format("2006-01-02 15:04:05.000 UTC")
}

func (a *app) clusterForce() *cobra.Command {
	var data string
	var yes bool
	c := &cobra.Command{
		Use:   "force",
		Short: "Continue from one node's data after the majority is lost for good",
		Long: `Turns the data directory of a stopped node into that of a single broker. Use it only when most
nodes have lost their data for good. Everything that the cluster confirmed after this node's last
entry is lost: messages may be missing, and acked jobs may run again.

1. Stop the surviving nodes, and pick the one with the most of the log ('leasemq cluster status').
2. Run this command on that node.
3. Empty the data directories of all other nodes.
4. Start all nodes with their usual settings. They found a new cluster with this node's data.

--addr must list the client address of each node, including the lost ones. The command refuses if
it has fewer addresses than the cluster has voters, or if a leader answers at any of them. It asks
for confirmation, and needs --yes if there is no terminal.`,
		Example: "  leasemq cluster force --data /var/lib/leasemq --addr a:7650,b:7650,c:7650",
		Args:    noArguments,
	}
	c.Flags().StringVar(&data, "data", "", "`DIR` with the node's data")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	a.dataFromConfig(c, &data)
	c.MarkFlagsOneRequired("data", "config")
	c.RunE = a.does(func(ctx context.Context, _ []string) error {
		if !c.Flags().Changed("addr") {
			return usageError{errors.New("--addr must list the client addresses of all nodes, to check that none leads")}
		}
		return a.force(ctx, data, yes)
	})
	return c
}

func (a *app) force(ctx context.Context, dir string, yes bool) error {
	s, err := inspectNode(dir)
	if err != nil {
		return err
	}
	if err := replica.CheckForce(mmaplog.OS, dir); err != nil {
		return err
	}
	if err := checkAllListed(string(a.addr), s.Voters); err != nil {
		return err
	}
	const advice = "A cluster with a leader needs no force: a node that starts with an empty data directory joins it"
	if err := a.checkNoLeader(ctx, advice); err != nil {
		return err
	}
	a.note("%s", lostByForce(s))
	if !yes {
		if !isTerminal(a.stdin) || !isTerminal(a.stderr) {
			return fmt.Errorf("%w: without a terminal, confirm with --yes", errNothingDone)
		}
		if err := a.confirm(ctx, "Give that up, and continue from "+escaped(dir)); err != nil {
			return err
		}
		if err := a.checkNoLeader(ctx, advice); err != nil { // the question may have been open for long
			return err
		}
	}
	if err := replica.Force(mmaplog.OS, dir); err != nil {
		return err
	}
	return a.print(s, func(w io.Writer) {
		fmt.Fprintf(w, "%s is now the data directory of a single broker.\n", escaped(dir))
		fmt.Fprintln(w, "To found a new cluster, empty the data directories of all other nodes, and then start all nodes.")
	})
}

func lostByForce(s replica.DirectoryStatus) string {
	text := "This node's log has no entry of the cluster. Everything that the cluster has confirmed may be lost."
	if s.LastIndex > 0 {
		text = fmt.Sprintf("This node's last entry is of %s (term %d, index %d).\nEverything that the cluster confirmed "+
			"after it is lost: messages may be missing, and acked jobs may run again.",
			lastEntryTime(s), s.LastTerm, s.LastIndex)
	}
	if s.Joining {
		text += "\nThe node was still joining, so another node probably has more."
	}
	if s.Damage != "" {
		text += "\nIts log is damaged: " + escaped(s.Damage)
	}
	return text
}

// checkAllListed refuses a list of addresses that is too short to include every voter. Silence at some addresses does
// not show that no node leads. voters is empty if the directory does not name them.
func checkAllListed(addrs string, voters []string) error {
	listed := len(slices.Compact(slices.Sorted(strings.SplitSeq(addrs, ","))))
	if needed := cmp.Or(len(voters), server.MinMembers); listed < needed {
		return usageError{fmt.Errorf("--addr names %d of the cluster's %d nodes, and a leader may run on another one: "+
			"list the client address of each node separately, including the lost ones", listed, needed)}
	}
	return nil
}

// checkNoLeader returns an error if any address in --addr answers. A node only forwards connections to the leader, so
// any answer, even a refusal, comes from a leader. The error ends with advice.
func (a *app) checkNoLeader(ctx context.Context, advice string) error {
	secured, err := a.tls()
	if err != nil {
		return err
	}
	// A shorter --timeout must not turn a slow leader into a missing one.
	asking, cancel := context.WithTimeout(ctx, max(a.timeout, startPatience))
	defer cancel()
	addrs := strings.Split(string(a.addr), ",")
	errs := make([]error, len(addrs))
	var all sync.WaitGroup
	for i, addr := range addrs {
		all.Go(func() {
			o := a.clientOptions(secured, a.clientInfo())
			// A request to log in is already an answer.
			o.Login = func(context.Context) (string, string, error) { return "", "", errNoPassword }
			var c *client.Client
			if c, errs[i] = client.Dial(asking, addr, o); errs[i] == nil {
				c.Close()
			}
		})
	}
	all.Wait()
	for i, err := range errs {
		if err == nil || errors.Is(err, errNoPassword) {
			return fmt.Errorf("a leader answers at %s. %s", addrs[i], advice)
		} else if !noAnswer(err) {
			return fmt.Errorf("a leader or another server answers at %s (%v). %s", addrs[i], err, advice)
		}
	}
	return context.Cause(ctx)
}

// noAnswer reports whether a connection attempt failed without any answer from a leader.
func noAnswer(err error) bool {
	if errors.Is(err, client.ErrWrongPort) { // this may be the console of a leader
		return false
	}
	_, network := errors.AsType[net.Error](err) // which includes timeouts
	return noNodeAnswered(err) && (network || errors.Is(err, io.EOF))
}
