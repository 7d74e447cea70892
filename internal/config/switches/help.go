package switches

import "github.com/spf13/pflag"

// HideValues makes the help show each switch by its name alone. pflag would append "[=true|false]", even to --help.
func HideValues(flags *pflag.FlagSet) {
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Value.Type() == "bool" {
			f.Value = struct{ pflag.Value }{f.Value} // without the method IsBoolFlag
		}
	})
}
