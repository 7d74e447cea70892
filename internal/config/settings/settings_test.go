package settings

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

// read returns the settings of a small table with a file.
func read(t *testing.T, text string) *Values {
	t.Helper()
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.Int("console-password", 0, "a secret")
	flags.String("metrics-token", "", "a secret")
	flags.String("metrics-token-file", "", "no secret")
	flags.StringSlice("hosts", []string{"a"}, "a list")
	flags.Bool("fast", false, "a switch")
	v := New(flags, func(_ *pflag.Flag, _ string, err error) error { return err })
	path := filepath.Join(t.TempDir(), "settings.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	v.ReadFile(path)
	return v
}

// TestSecretsAreNotShown: not as a value, not in a message about a mistake, and not where the file cannot be read.
func TestSecretsAreNotShown(t *testing.T) {
	v := read(t, "console-password: hunter2\nmetrics-token: hunter2\nmetrics-token-file: /shown\nx: hunter2\nmetrics:\n  token: hunter2\nbroken hunter2\nq: \"hunter2\n")
	v.Refuse("metrics-token", errors.New("hunter2 is too short"))
	v.ReadEnvironment(Environment{EnvOf("console-password") + "=hunter2"})
	if len(v.Mistakes) != 7 {
		t.Errorf("there are %d mistakes: %v", len(v.Mistakes), v.Mistakes)
	}
	for _, m := range v.Mistakes {
		if strings.Contains(m.String(), "hunter2") {
			t.Errorf("a message has the secret: %s", m)
		}
	}
	shown := false
	for _, r := range v.Rows() {
		shown = shown || r.Value == "/shown"
		if strings.Contains(r.Value, "hunter2") || r.Name == "metrics-token" && r.Value != "(not shown)" {
			t.Errorf("a secret is shown: %+v", r)
		}
	}
	if !shown {
		t.Error("the name of a file is no secret")
	}
}

// TestListsAndSwitches: a list replaces the one before, and the words of YAML for true are taken.
func TestListsAndSwitches(t *testing.T) {
	v := read(t, "hosts:\n- b\n- c\nfast: yes\n")
	is := func(want string) {
		t.Helper()
		if got := v.Flags.Lookup("hosts").Value.String(); got != want || len(v.Mistakes) > 0 {
			t.Errorf("hosts is %s, want %s; %v", got, want, v.Mistakes)
		}
	}
	is("[b,c]")
	if got := v.Flags.Lookup("fast").Value.String(); got != "true" {
		t.Errorf("yes is %s", got)
	}
	v.ReadEnvironment(Environment{EnvOf("hosts") + "=overridden", EnvOf("hosts") + "=d,e"})
	is("[d,e]")
	given := pflag.NewFlagSet("", pflag.ContinueOnError)
	given.StringSlice("hosts", nil, "")
	if err := given.Parse([]string{"--hosts", "f", "--hosts", "g"}); err != nil {
		t.Fatal(err)
	}
	v.Override(given)
	is("[f,g]")
}
