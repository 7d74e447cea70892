package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client/admin"
)

// stoppedRelease is what the chart states in place of the number of nodes while a release is stopped.
const stoppedRelease = "stopped"

// clusterCheckRollback returns the command that the Helm chart runs before a rollback. The image has no shell that could
// compare the output of "cluster list".
func (a *app) clusterCheckRollback() *cobra.Command {
	var advice, from string
	var to int
	c := &cobra.Command{
		Use: "check-rollback", Hidden: true, Args: noArguments,
		Short: "Fail if a rollback of the Helm chart would stop a member or start a stopped release",
	}
	c.Flags().StringVar(&advice, "advice", "", "`TEXT` that follows a refusal")
	c.Flags().StringVar(&from, "from", "", "`NUMBER` of nodes before the rollback, or stopped; other text means unknown")
	c.Flags().IntVar(&to, "to", 1, "`NUMBER` of nodes after the rollback")
	c.RunE = a.does(func(ctx context.Context, _ []string) error {
		if from == stoppedRelease {
			return fmt.Errorf("this release is stopped, and the rollback would start it. If a standby has taken over, "+
				"it would deliver finished jobs again. To start it, upgrade with stopped=false first.\n%s", advice)
		}
		// A rollback often repairs a broker that does not start, so the broker is asked only if pods would be removed.
		if before, err := strconv.Atoi(from); err == nil && before <= to {
			return nil
		}
		members, err := a.askMembers(ctx)
		if err != nil {
			return fmt.Errorf("the rollback to nodes=%d may stop voters, and the cluster cannot be asked: %w\nStart its nodes "+
				"first. If the added nodes have never run, roll back with --no-hooks.\n%s", to, err, advice)
		}
		if stopped := membersBeyond(members, to); len(stopped) > 0 {
			return fmt.Errorf("the rollback to nodes=%d would stop these members of the cluster: %s. Keep their volumes, and "+
				"upgrade with the earlier values and the current number of nodes instead.\n%s",
				to, strings.Join(stopped, ", "), advice)
		}
		return nil
	})
	return c
}

func (a *app) askMembers(ctx context.Context) ([]admin.Member, error) {
	c, err := a.dial(ctx)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	status, err := admin.Cluster(ctx, c)
	if err != nil {
		return nil, err
	}
	return status.Members, nil
}

// membersBeyond returns the names of the members that cannot run in a StatefulSet of so many pods. Learners count,
// because they can become voters at any moment. One pod is a single broker, which cannot start on any member's data.
func membersBeyond(members []admin.Member, pods int) (names []string) {
	for _, m := range members {
		ordinal, err := strconv.Atoi(m.Name[strings.LastIndex(m.Name, "-")+1:])
		if err != nil || ordinal >= pods || pods == 1 {
			names = append(names, m.Name)
		}
	}
	return names
}
