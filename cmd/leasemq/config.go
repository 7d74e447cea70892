package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/config/settings"
	"github.com/leasemq/leasemq/internal/server"
)

func (a *app) configCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "config",
		Short: "Check and show the settings of a broker on this machine",
		Long: `'leasemq broker' reads its settings from a YAML file, from environment variables and from flags.
Variables override the file, and flags override both. A setting has the same name in all three:
log-level in the file, LEASEMQ_LOG_LEVEL in the environment, and --log-level as a flag.

The file is the one given by --config, else by LEASEMQ_CONFIG, else
` + defaultConfigFile + " if it exists.",
		Args: onlyCommands, RunE: needsSubcommand,
	}
	c.AddCommand(a.configCheckCommand(), a.configShowCommand(), a.configExampleCommand())
	return c
}

func (a *app) configCheckCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "check [FILE]",
		Short: "Check the configuration without starting a broker",
		Long: `Runs the checks that the broker runs at startup, and prints each mistake with its file and line, or
its variable. The exit code is 0 if the configuration is valid, and 2 if it is not.

A file with the setting addr is checked as that of a standby.`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: cobra.FixedCompletions(nil, cobra.ShellCompDirectiveDefault),
	}
	configFlag(c.Flags())
	c.RunE = a.does(func(ctx context.Context, args []string) error {
		file := a.configFile(c.Flags())
		if len(args) > 0 {
			file = args[0]
		}
		s := a.readSettings(ctx, pflag.NewFlagSet("none", pflag.ContinueOnError), file)
		warnings := s.warnings(a.env)
		if len(s.Mistakes) == 0 {
			warnings = append(warnings, s.CheckStart(ctx, s.Refuse)...)
		} else if isStandbyFile(file) {
			s.Mistakes, warnings = a.checkStandbyFile(file), nil
		}
		for _, said := range warnings {
			a.note("leasemq: %s", said)
		}
		if a.json() {
			listed, more := settings.Listed(s.Mistakes)
			found := struct {
				File     string             `json:"file"`
				Mistakes []settings.Mistake `json:"mistakes"`
				More     int                `json:"more_mistakes,omitempty"`
				Warnings []string           `json:"warnings,omitempty"`
			}{file, append([]settings.Mistake{}, listed...), more, warnings}
			if err := jsonTo(a.stdout, found); err != nil {
				return err
			}
		}
		if err := s.err(); err != nil || a.json() {
			return err
		}
		_, err := fmt.Fprintf(a.stdout, "%s: no mistakes\n", cmp.Or(file, "no file was read; environment"))
		return err
	})
	return c
}

func (a *app) configShowCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "show",
		Short: "Show the effective settings and where each comes from",
		Long: `Shows the settings that 'leasemq broker' would use on this machine, and the source of each. The
command accepts the same flags as 'leasemq broker'. It does not show secrets.`,
		Args: noArguments,
	}
	defineBrokerFlags(c.Flags(), new(server.Config))
	configFlag(c.Flags())
	c.RunE = a.does(func(ctx context.Context, _ []string) error {
		s := a.readSettings(ctx, c.Flags(), a.configFile(c.Flags()))
		if err := s.err(); err != nil {
			return err
		}
		rows := s.Rows()
		return a.print(rows, func(w io.Writer) {
			fmt.Fprintln(w, "SETTING\tVALUE\tFROM")
			for _, r := range rows {
				fmt.Fprintf(w, "%s\t%s\t%s\n", r.Name, r.Value, cmp.Or(r.At, r.From))
			}
		})
	})
	return c
}

func (a *app) configExampleCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "example",
		Short: "Print an example configuration file with every setting",
		Args:  noArguments,
		RunE: a.does(func(context.Context, []string) error {
			_, err := io.WriteString(a.stdout, exampleConfig())
			return err
		}),
	}
}

// allowedValues describes the values of those settings for which the unit says too little.
var allowedValues = map[string]string{
	"node":                "up to 63 letters, digits, '.', '_' and '-'",
	"first-user":          "a user's name",
	"cluster":             "a list of NAME=HOST:PORT",
	"segment-size":        "64KiB to 4GiB, in steps of 64KiB",
	"retention-hard-size": "64KiB or more",
	"limit":               "see [Limits](#limits)",
}

// allowedByUnit describes the values of a setting by its unit.
var allowedByUnit = map[string]string{
	"duration": "0 or more, as 90s, 2h30m or 7d", "SIZE": "0 or more, as 64MiB or 20GB", "PERCENT": "auto, or 0 to 100", "DIR": "a directory", "FILE": "a file",
	"int": "a whole number", "float64": "a number", "string": "a text", "strings": "a list",
}

// allowedValuesOf describes the values that a setting accepts.
func allowedValuesOf(f *pflag.Flag) string {
	unit := settings.UnitOf(f)
	return cmp.Or(allowedValues[f.Name], allowedByUnit[unit], strings.ReplaceAll(unit, "|", ", "))
}

// samples are example values for settings whose default cannot serve as one.
var samples = map[string]string{
	"tls-listen": "127.0.0.1:7651", "tls-cert": "/etc/leasemq/broker.crt", "tls-key": "/etc/leasemq/broker.key", "tls-client-ca": "/etc/leasemq/ca.crt",
	"node": "a", "cluster": "[a=10.0.0.1:7660, b=10.0.0.2:7660, c=10.0.0.3:7660]",
	"cluster-listen": "0.0.0.0:7660", "cluster-extra-secret-file": "/etc/leasemq/cluster-extra-secret",
	"cluster-secret-file": "/etc/leasemq/cluster-secret",
	"data":                "/var/lib/leasemq", "retention": "72h", "retention-size": "100GB", "retention-hard-size": "200GB", "http": "127.0.0.1:7652",
	"console": "127.0.0.1:7656", "first-user": "admin", "first-user-password-file": "/etc/leasemq/first-user-password",
	"api": "127.0.0.1:7653", "profile": "127.0.0.1:7654", "trusted-proxy": "127.0.0.1", "api-client-cert": "required",
}

// sampleOf returns an example value for a setting: its entry in samples, else its default, else a value of its unit.
func sampleOf(f *pflag.Flag) string {
	byUnit := map[string]string{"duration": "1h", "SIZE": "1GB", "HOST:PORT": "127.0.0.1:7654", "FILE": "/etc/leasemq/" + f.Name, "true|false": "false"}
	return cmp.Or(samples[f.Name], settings.DefaultValueOf(f), byUnit[settings.UnitOf(f)], `""`)
}

// eachSetting visits the settings of a broker in the order of their flags.
func eachSetting(visit func(*pflag.Flag)) {
	table := pflag.NewFlagSet("settings", pflag.ContinueOnError)
	table.SortFlags = false
	defineBrokerFlags(table, new(server.Config))
	table.VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			visit(f)
		}
	})
}

const exampleHead = `# Settings of 'leasemq broker'. The broker reads ` + defaultConfigFile + `, or the file given by --config
# or LEASEMQ_CONFIG. Flags, and variables such as LEASEMQ_LOG_LEVEL, override the file. To change a setting, remove
# the # in front of it. 'leasemq config check' finds mistakes, and 'leasemq config show' prints the effective settings.
# Settings marked "SIGHUP" change when the running broker receives that signal. The others change at the next start.
`

// exampleConfig returns a configuration file that has every setting, commented out.
func exampleConfig() string {
	var b strings.Builder
	b.WriteString(exampleHead)
	eachSetting(func(f *pflag.Flag) {
		b.WriteByte('\n')
		about := settings.PurposeOf(f) + ". Possible: " + allowedValuesOf(f)
		if f.Name == "limit" {
			about = "limits on the broker's resources; see docs/reference/limits.md"
		} else if usual := settings.DefaultOf(f); usual != "" {
			about += ". Default: " + usual
		}
		if server.IsLive(f.Name) {
			about += ". SIGHUP"
		}
		writeComment(&b, about)
		if f.Name != "limit" {
			fmt.Fprintf(&b, "#%s: %s\n", f.Name, sampleOf(f))
			return
		}
		fmt.Fprintf(&b, "%s:\n", f.Name)
		for _, name := range broker.LimitNames() {
			_, usual, _ := broker.LimitBounds(name)
			if name == "unread" { // its default depends on the machine
				usual = 512 << 20
			}
			fmt.Fprintf(&b, "#  %s: %s\n", name, countText(usual))
		}
	})
	return b.String()
}

// writeComment writes text as a YAML comment, wrapped at 118 bytes.
func writeComment(b *strings.Builder, text string) {
	line := "#"
	for _, word := range strings.Fields(text) {
		if len(line)+len(word) >= 118 {
			b.WriteString(line + "\n")
			line = "#"
		}
		line += " " + word
	}
	b.WriteString(line + "\n")
}
