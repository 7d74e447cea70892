package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

func (a *app) statsCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "stats",
		Short: "Print the broker's metrics",
		Args:  noArguments,
		RunE:  a.printsStats(""),
	}
}

// printsStats is the action that prints the metrics whose names begin with prefix.
func (a *app) printsStats(prefix string) func(*cobra.Command, []string) error {
	return a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
		stats, err := admin.Stats(ctx, c)
		if err != nil {
			return err
		}
		stats = slices.DeleteFunc(stats, func(s admin.Stat) bool { return !strings.HasPrefix(s.Name, prefix) })
		byName := make(map[string]uint64, len(stats))
		for _, s := range stats {
			byName[s.Name] = s.Value
		}
		return a.print(byName, func(w io.Writer) {
			for _, s := range stats {
				fmt.Fprintf(w, "%s\t%d\n", s.Name, s.Value)
			}
		})
	})
}
