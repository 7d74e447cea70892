// Package settings lets a configuration file and the environment set the flags of a command, and records the origin of
// each value.
//
// A flag is the only definition of a setting: its name is the key in the file, and its Set method parses the value from
// every source. Errors are collected instead of returned, so that the user sees all of them at once. The values of
// secret settings appear in no message.
package settings

import (
	"fmt"
	"strings"

	"github.com/spf13/pflag"
)

// EnvPrefix is the prefix of the environment variables. For example, LEASEMQ_LOG_LEVEL sets log-level.
const EnvPrefix = "LEASEMQ_"

// EnvOf returns the name of the environment variable for a setting.
func EnvOf(name string) string {
	return EnvPrefix + strings.ToUpper(strings.ReplaceAll(name, "-", "_"))
}

// Section is a flag with several named values. Set accepts NAME=VALUE, or a comma-separated list of those. In the
// configuration file, the values are nested keys.
type Section interface {
	pflag.Value
	Names() []string
	// Named returns the value of a name, or its default if set is false.
	Named(name string) (value string, set bool)
}

// Origin is where a value comes from.
type Origin struct {
	From string // default, file, environment, or flag
	At   string // FILE:LINE, the variable, or the flag
}

const (
	fromDefault     = "default"
	fromFile        = "file"
	fromEnvironment = "environment"
	fromFlag        = "flag"
)

// Values holds the effective settings. A source that is read later overrides an earlier one. Values is not safe for
// concurrent use.
type Values struct {
	Flags    *pflag.FlagSet // the settings and their values
	File     string         // the path that ReadFile has read, or ""
	Mistakes []Mistake

	explain func(f *pflag.Flag, value string, err error) error
	origins map[string]Origin // by name, or by SECTION.NAME
}

// New returns the defaults of flags. explain rewords an error of a flag's Set method for the user.
func New(flags *pflag.FlagSet, explain func(f *pflag.Flag, value string, err error) error) *Values {
	return &Values{Flags: flags, explain: explain, origins: map[string]Origin{}}
}

// OriginOf returns where the value of a setting comes from. A value of a Section has the name SECTION.NAME.
func (v *Values) OriginOf(name string) Origin {
	if o, ok := v.origins[name]; ok {
		return o
	}
	return Origin{From: fromDefault}
}

// ReadEnvironment applies the variables of the settings. It ignores empty ones, and splits a list at commas.
func (v *Values) ReadEnvironment(env Environment) {
	v.Flags.VisitAll(func(f *pflag.Flag) {
		name := EnvOf(f.Name)
		text := env.Get(name)
		if text == "" {
			return
		}
		values := []string{text}
		if _, isList := f.Value.(pflag.SliceValue); isList {
			values = strings.Split(text, ",")
		}
		v.set(f, values, Origin{fromEnvironment, name})
	})
}

// Override applies the flags that were set in given, which is the parsed command line.
func (v *Values) Override(given *pflag.FlagSet) {
	given.Visit(func(f *pflag.Flag) {
		if own := v.Flags.Lookup(f.Name); own != nil {
			v.SetFlag(f.Name, valuesOf(f.Value))
		}
	})
}

// SetFlag applies the values of a command-line flag to the setting with that name, which must exist.
func (v *Values) SetFlag(name string, values []string) {
	v.set(v.Flags.Lookup(name), values, Origin{fromFlag, "--" + name})
}

func valuesOf(value pflag.Value) []string {
	if list, ok := value.(pflag.SliceValue); ok {
		return list.GetSlice()
	}
	return []string{value.String()}
}

// set replaces the value of f. For a Section, it replaces only the named values.
func (v *Values) set(f *pflag.Flag, values []string, from Origin) {
	if list, ok := f.Value.(pflag.SliceValue); ok {
		_ = list.Replace(nil) // an empty list cannot be invalid
	}
	for _, text := range values {
		if err := v.setOne(f, text, from); err != nil {
			v.reportInvalid(f, text, err, from)
		}
	}
}

func (v *Values) setOne(f *pflag.Flag, text string, from Origin) error {
	if from.From != fromFlag {
		if err := needsUnit(f, text); err != nil {
			return err
		}
		if f.Value.Type() == "bool" {
			text = boolOf(text)
		}
	}
	set := f.Value.Set
	if list, ok := f.Value.(pflag.SliceValue); ok {
		set = list.Append
	}
	if err := set(text); err != nil {
		return v.explain(f, text, err)
	}
	if _, ok := f.Value.(Section); ok {
		for one := range strings.SplitSeq(text, ",") {
			name, _, _ := strings.Cut(strings.TrimSpace(one), "=")
			v.origins[f.Name+"."+name] = from
		}
		return nil
	}
	v.origins[f.Name] = from
	return nil
}

// boolOf translates YAML's yes, no, on and off for a boolean flag, and returns any other text unchanged.
func boolOf(text string) string {
	switch strings.ToLower(text) {
	case "yes", "on":
		return "true"
	case "no", "off":
		return "false"
	}
	return text
}

// minPlainSize is the smallest size without a unit that the file and the environment accept.
const minPlainSize = 64 << 10

// needsUnit rejects a small size without a unit, such as 50, by which the user probably means gigabytes or megabytes.
// On the command line, such a number means bytes.
func needsUnit(f *pflag.Flag, text string) error {
	if f.Value.Type() != "SIZE" || strings.Trim(text, "0123456789 ") != "" || len(text) > len("65535") {
		return nil
	}
	var n int
	if _, err := fmt.Sscan(text, &n); err != nil || n == 0 || n >= minPlainSize {
		return nil
	}
	return fmt.Errorf("the unit is missing: write %dGB or %dMB, for example", n, n)
}
