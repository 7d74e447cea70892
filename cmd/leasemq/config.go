package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/internal/settings"
)

func (a *app) configCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "config",
		Short: "Check and show the settings of a broker on this machine",
		Long: `Settings of 'leasemq broker' come from a file in YAML, then from the environment, then from its flags. What comes
later counts more. The key of a setting in the file is the name of its flag, and its variable is LEASEMQ_ and that
name: log-level, LEASEMQ_LOG_LEVEL, --log-level.

The file is what --config names, else LEASEMQ_CONFIG, else ` + usualConfig + ` if it is there.`,
		Args: onlyCommands, RunE: needsSubcommand,
	}
	c.AddCommand(a.configCheckCommand(), a.configShowCommand(), a.configExampleCommand())
	return c
}

func (a *app) configCheckCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "check [FILE]",
		Short: "Find all mistakes in the configuration, as a start of the broker would",
		Long:  "Exit code 0: there is none. 2: there are some; each is on a line of its own, with its file and line, or its variable.",
		Args:  cobra.MaximumNArgs(1),
		ValidArgsFunction: func(*cobra.Command, []string, string) ([]cobra.Completion, cobra.ShellCompDirective) {
			return nil, cobra.ShellCompDirectiveDefault
		},
	}
	configFlag(c.Flags())
	c.RunE = a.does(func(ctx context.Context, args []string) error {
		file := configFile(c.Flags())
		if len(args) > 0 {
			file = args[0]
		}
		s := a.readSettings(ctx, pflag.NewFlagSet("none", pflag.ContinueOnError), file)
		if len(s.Mistakes) == 0 {
			s.checkStart(ctx)
		}
		for _, said := range s.StrangeVariables(otherVariables()...) {
			a.note("leasemq: %s", said)
		}
		if a.json() {
			found := struct {
				File     string             `json:"file"`
				Mistakes []settings.Mistake `json:"mistakes"`
			}{file, append([]settings.Mistake{}, s.Mistakes...)}
			if err := jsonTo(a.stdout, found); err != nil {
				return err
			}
		}
		if err := s.err(); err != nil || a.json() {
			return err
		}
		if file == "" {
			file = "no file was read; environment"
		}
		_, err := fmt.Fprintf(a.stdout, "%s: no mistakes\n", file)
		return err
	})
	return c
}

func (a *app) configShowCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "show",
		Short: "Show each setting that a broker would have, and where it comes from",
		Long:  "It takes the flags of 'leasemq broker', and shows what a broker would do that is started with them here. Secrets are not shown.",
		Args:  noArguments,
	}
	new(brokerFlags).define(c.Flags())
	configFlag(c.Flags())
	c.RunE = a.does(func(ctx context.Context, _ []string) error {
		s := a.readSettings(ctx, c.Flags(), configFile(c.Flags()))
		if err := s.err(); err != nil {
			return err
		}
		rows := s.Rows()
		return a.print(rows, func(w io.Writer) {
			fmt.Fprintln(w, "SETTING\tVALUE\tFROM")
			for _, r := range rows {
				from := r.From
				if r.At != "" {
					from = r.At
				}
				fmt.Fprintf(w, "%s\t%s\t%s\n", r.Name, r.Value, from)
			}
		})
	})
	return c
}

func (a *app) configExampleCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "example",
		Short: "Print a configuration file with every setting, for you to edit",
		Args:  noArguments,
		RunE: a.does(func(context.Context, []string) error {
			_, err := io.WriteString(a.stdout, exampleConfig())
			return err
		}),
	}
}
