package settings

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/internal/config/configfile"
	"github.com/leasemq/leasemq/internal/text/nearest"
	"github.com/leasemq/leasemq/internal/text/redact"
)

// Mistake is an error in one setting.
type Mistake struct {
	At   string `json:"at"`             // FILE, FILE:LINE, a variable, or a flag
	Name string `json:"name,omitempty"` // the setting; empty if the mistake names none
	Text string `json:"text"`
}

func (m Mistake) String() string { return m.At + ": " + m.Text }

func (v *Values) addMistake(at, name, format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	v.Mistakes = append(v.Mistakes, Mistake{at, name, configfile.Shorten(redact.Text(text))})
}

// Listed returns the mistakes to show, and the number of those left out.
func Listed(all []Mistake) (listed []Mistake, more int) {
	n := min(len(all), configfile.MaxMistakes)
	return all[:n], len(all) - n
}

func (v *Values) reportInvalid(f *pflag.Flag, text string, err error, from Origin) {
	v.addMistake(from.At, f.Name, "%s", invalidValueText(f, text, err, from))
}

// invalidValueText describes a value that was refused. For a secret it omits the value, and also the error, which may
// quote it.
func invalidValueText(f *pflag.Flag, text string, err error, from Origin) string {
	of := " for " + f.Name
	if from.From == fromEnvironment || from.From == fromFlag { // the origin already names the setting
		of = ""
	}
	if IsSecret(f) {
		return "invalid value" + of
	}
	return fmt.Sprintf("invalid value %q%s: %v", text, of, err)
}

// Refuse records a mistake that the flag cannot detect by itself, such as a conflict with another setting.
func (v *Values) Refuse(name string, err error) {
	f := v.Flags.Lookup(name)
	from := v.OriginOf(name)
	if from.From == fromDefault { // a related setting requires this one, so blame the place of that setting
		at := "--" + name
		word, _, _ := strings.Cut(name, "-")
		v.Flags.VisitAll(func(other *pflag.Flag) {
			if o, given := v.origins[other.Name]; given && strings.HasPrefix(other.Name, word+"-") {
				at = o.At
			}
		})
		v.addMistake(at, name, "%v", err)
		return
	}
	v.reportInvalid(f, f.Value.String(), err, from)
}

// secret matches the names of settings whose values are never shown. A setting that names a file with a secret ends in
// -file, and does not match.
var secret = regexp.MustCompile(`(^|-)(password|passphrase|secret|token)s?$`)

// IsSecret reports whether the value of a setting must not be shown.
func IsSecret(f *pflag.Flag) bool { return secret.MatchString(f.Name) }

// otherNames maps the names that other programs use to the corresponding settings.
var otherNames = map[string]string{
	"addr": "listen", "address": "listen", "bind": "listen", "host": "listen", "port": "listen",
	"dir": "data", "data-dir": "data", "datadir": "data", "path": "data", "storage": "data",
	"loglevel": "log-level", "level": "log-level", "logging": "log-level", "metrics": "http", "console": "http",
}

// suggestion returns the end of a message that names the setting that the user probably meant, or "".
func (v *Values) suggestion(name string) string {
	var names []string
	v.Flags.VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			names = append(names, f.Name)
		}
	})
	plain := strings.ToLower(strings.ReplaceAll(strings.TrimLeft(name, "-"), "_", "-"))
	if slices.Contains(names, plain) {
		return "; did you mean " + plain + "?"
	}
	if other := otherNames[plain]; slices.Contains(names, other) {
		return "; did you mean " + other + "?"
	}
	if near, ok := nearest.Of(plain, names); ok {
		return "; did you mean " + near + "?"
	}
	return ""
}

// StrangeVariables returns a warning for each environment variable that looks like a misspelled setting. others lists
// the variables with EnvPrefix that have another meaning.
func (v *Values) StrangeVariables(env Environment, others ...string) (said []string) {
	var names []string
	v.Flags.VisitAll(func(f *pflag.Flag) { names = append(names, strings.TrimPrefix(EnvOf(f.Name), EnvPrefix)) })
	for _, pair := range env {
		variable, _, _ := strings.Cut(pair, "=")
		name, ours := strings.CutPrefix(variable, EnvPrefix)
		if !ours || slices.Contains(names, name) || slices.Contains(others, variable) {
			continue
		}
		if near, ok := nearest.Of(name, names); ok {
			said = append(said, fmt.Sprintf("%s is not used; did you mean %s?", variable, EnvPrefix+near))
		}
	}
	return said
}
