package switches

import (
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

func TestOnlyTrueOrFalseDirectlyAfterASwitchIsRefused(t *testing.T) {
	flags := pflag.NewFlagSet("test", pflag.ContinueOnError)
	flags.BoolP("yes", "y", false, "")
	flags.StringP("key", "k", "", "")
	for _, x := range []struct {
		line         string
		interspersed bool
		advice       string
	}{
		{"--yes false", false, "--yes=false"},
		{"--key k -y TRUE story", false, "--yes=true"},
		{"-kk --yes true", false, "--yes=true"},
		{"--key -- --yes true", false, "--yes=true"},
		{"text --yes false", true, "--yes=false"},
		{"program --yes false", false, ""},
		{"--yes -- false", true, ""},
		{"-- --yes false", true, ""},
		{"--yes=true false", true, ""},
		{"-y=true false", true, ""},
		{"--yes no", true, ""},
		{"--key --yes false", true, ""},
		{"-yk false", true, ""},
		{"-ky false", true, ""},
		{"--unknown false", true, ""},
		{"- false", true, ""},
	} {
		err := Check(flags, strings.Fields(x.line), x.interspersed)
		if (err == nil) != (x.advice == "") || err != nil && !strings.Contains(err.Error(), x.advice) {
			t.Errorf("%s: got %v, want the advice %q", x.line, err, x.advice)
		}
	}
}
