package main

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
)

func (a *app) statsCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "stats",
		Short: "Print the broker's metrics",
		Args:  noArguments,
		RunE: a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
			stats, err := c.Stats(ctx)
			if err != nil {
				return err
			}
			return a.print(statsByName(stats, ""), func(w io.Writer) { printStats(w, stats, "") })
		}),
	}
}

// statsByName returns the metrics whose names begin with prefix.
func statsByName(stats []client.Stat, prefix string) map[string]uint64 {
	list := make(map[string]uint64, len(stats))
	for _, s := range stats {
		if strings.HasPrefix(s.Name, prefix) {
			list[s.Name] = s.Value
		}
	}
	return list
}

func printStats(w io.Writer, stats []client.Stat, prefix string) {
	for _, s := range stats {
		if strings.HasPrefix(s.Name, prefix) {
			fmt.Fprintf(w, "%s\t%d\n", s.Name, s.Value)
		}
	}
}
