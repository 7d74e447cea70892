package main

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/config/settings"
)

// allowedValues describes the values of those settings for which the unit says too little.
var allowedValues = map[string]string{
	"node":                "up to 63 letters, digits, '.', '_' and '-'",
	"cluster":             "a list of NAME=HOST:PORT",
	"segment-size":        "64KiB to 4GiB, in steps of 64KiB",
	"retention-hard-size": "64KiB or more",
	"limit":               "see [Limits](#limits)",
}

// allowedByUnit describes the values of a setting by its unit.
var allowedByUnit = map[string]string{
	"duration": "0 or more, as 90s, 2h30m or 7d", "SIZE": "0 or more, as 64MiB or 20GB", "PERCENT": "0 to 100", "DIR": "a directory", "FILE": "a file",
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
	"data":                "/var/lib/leasemq", "retention-size": "100GB", "retention-hard-size": "200GB", "http": "127.0.0.1:7652",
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
	new(brokerFlags).define(table)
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
		if isLive(f.Name) {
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
