package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/internal/config/settings"
)

func writeConfig(t *testing.T, text string) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "leasemq.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// threeOf are three values of a setting that are not its default.
func threeOf(t *testing.T, f *pflag.Flag) [3]string {
	t.Helper()
	if choice, ok := f.Value.(*choice); ok {
		return [3]string{choice.from[len(choice.from)-1], choice.from[1], choice.from[len(choice.from)-1]}
	}
	values, ok := map[string][3]string{
		"duration": {"5h", "6h", "7h"}, "SIZE": {"64MiB", "128MiB", "192MiB"}, "PERCENT": {"55", "56%", "57"},
		"HOST:PORT": {"127.0.0.1:1111", "127.0.0.1:2222", "127.0.0.1:3333"}, "HOST:PORT|none": {"127.0.0.1:1111", "none", "127.0.0.1:3333"},
		"NAME": {"a", "b", "c"}, "NAME=HOST:PORT": {"a=a:1", "b=b:1", "c=c:1"},
		"NAMES":      {"a.example", "b.example", "c.example"},
		"ADDRESSES":  {"10.0.0.1", "10.0.0.0/8", "::1"},
		"true|false": {"true", "false", "true"},
		"int":        {"1234", "1235", "1236"}, "NAME=COUNT": {"topics=7", "topics=8", "topics=9"},
		"DIR": {"/a", "/b", "/c"}, "FILE": {"/a", "/b", "/c"}, "string": {"a", "b", "c"}, "strings": {"a", "b", "c"},
	}[settings.UnitOf(f)]
	if !ok {
		t.Fatalf("--%s: add values of the unit %s here", f.Name, settings.UnitOf(f))
	}
	return values
}

// TestEverySettingComesFromFileEnvironmentAndFlag: and what comes later counts more.
func TestEverySettingComesFromFileEnvironmentAndFlag(t *testing.T) {
	t.Parallel()
	eachSetting(func(f *pflag.Flag) {
		t.Run(f.Name, func(t *testing.T) {
			values := threeOf(t, f)
			line, name := f.Name+": "+values[0], f.Name
			if section, ok := f.Value.(settings.Section); ok {
				line, name = f.Name+":\n  "+strings.Replace(values[0], "=", ": ", 1), f.Name+"."+section.Names()[0]
			}
			file := writeConfig(t, "# a comment\n"+line+"\n")
			given := pflag.NewFlagSet("", pflag.ContinueOnError)
			new(brokerFlags).define(given)
			is := func(value, from, at string) {
				t.Helper()
				s := newApp(t).gatherSettings(given, file)
				probe := pflag.NewFlagSet("", pflag.ContinueOnError)
				new(brokerFlags).define(probe)
				if err := probe.Set(f.Name, value); err != nil {
					t.Fatal(err)
				}
				want := probe.Lookup(f.Name)
				if got := s.Flags.Lookup(f.Name).Value.String(); got != want.Value.String() || len(s.Mistakes) > 0 {
					t.Errorf("from %s: %q, want %q; %v", from, got, want.Value, s.Mistakes)
				}
				if o := s.OriginOf(name); o.From != from || !strings.HasPrefix(o.At, at) {
					t.Errorf("it comes from %+v, want %s, %s", o, from, at)
				}
			}
			is(values[0], "file", file+":")
			setenv(t, settings.EnvOf(f.Name), values[1])
			is(values[1], "environment", settings.EnvOf(f.Name))
			if err := given.Parse([]string{"--" + f.Name + "=" + values[2]}); err != nil {
				t.Fatal(err)
			}
			is(values[2], "flag", "--"+f.Name)
		})
	})
}

// TestVariablesMeanNothingElse: clients have LEASEMQ_ADDR, and Kubernetes gives every container variables like
// LEASEMQ_PORT when there is a service leasemq.
func TestVariablesMeanNothingElse(t *testing.T) {
	t.Parallel()
	taken := regexp.MustCompile(`^LEASEMQ_(ADDR|CONFIG|VERIFY|USER|PASSWORD|PORT|PORT_.*|SERVICE_.*|TEST_.*)$`)
	eachSetting(func(f *pflag.Flag) {
		if name := settings.EnvOf(f.Name); taken.MatchString(name) {
			t.Errorf("--%s has the variable %s, which means something else", f.Name, name)
		}
	})
}

// TestAllMistakesAreToldAtOnce, each with its place and what is right.
func TestAllMistakesAreToldAtOnce(t *testing.T) {
	t.Parallel()
	file := writeConfig(t, `listne: 127.0.0.1:7650
retention: 72
retention-size: 50
watermark: 105%
topics: 5
log:
  level: debug
fsync always
limit:
  topics: 20000
  sequencs: 5
  data: /x
data: /a
data: /b
http-anywhere: maybe
log_format: json
io:
port: 7650
retention-hard-size: [1GB, 2GB]
broker:
  profile: 127.0.0.1:7651
snapshot-every: 5 minutes
	listen: 127.0.0.1:7650
nonsense: 1
segment-size: 65KiB
http: here
tls-key: /x
`)
	setenv(t, "LEASEMQ_LOG_LEVEL", "loud")
	setenv(t, "LEASEMQ_RETENTON", "5h")
	r := leasemq(t, nil, "config", "check", file)
	want := `leasemq: LEASEMQ_RETENTON is not used; did you mean LEASEMQ_RETENTION?
leasemq: 23 mistakes in the configuration:
  FILE:1: unknown key "listne"; did you mean listen?
  FILE:2: invalid value "72" for retention: a duration like 500ms, 90s, 5min, 2h30m or 7d is needed
  FILE:3: invalid value "50" for retention-size: the unit is missing: write 50GB or 50MB, for example
  FILE:4: invalid value "105%" for watermark: a percentage, from 0 to 100, is needed
  FILE:5: topics is a key of the section limit: write it below the line 'limit:', indented
  FILE:7: log has no section: write 'log-level: ...' in the first column
  FILE:8: a key, a colon, a space and a value are needed, as in 'retention: 72h'
  FILE:10: invalid value "topics=20000" for limit: topics is a number from 1 to 10000
  FILE:11: invalid value "sequencs=5" for limit: no limit has the name "sequencs"; there are topics, groups, schedules, queues, cursors, sessions, session-leases, unsettled, parked, delayed, dead-letters, steps, unique-keys, producers, sequences, unread, output; did you mean sequences?
  FILE:12: data is not a key of limit: begin it in the first column
  FILE:14: data is also set in line 13: remove one of them
  FILE:15: invalid value "maybe" for http-anywhere: true or false is needed
  FILE:16: unknown key "log_format"; did you mean log-format?
  FILE:17: io has no value: write one, or remove the line
  FILE:18: unknown key "port"; did you mean listen?
  FILE:19: retention-hard-size has one value, not a list
  FILE:21: profile is nested in a section broker: begin it in the first column
  FILE:22: invalid value "5 minutes" for snapshot-every: a size like 1048576, 64KB, 256MiB or 1.5G is needed (1 KB is 1,024 bytes)
  FILE:23: the line is indented, so it belongs to the preceding value: align it with the preceding key
  FILE:24: unknown key "nonsense"
and 3 more
See 'leasemq config check --help'.
`
	got := strings.ReplaceAll(r.stderr, file, "FILE")
	if r.code != exitUsage || r.stdout != "" || got != want {
		t.Errorf("exit code %d, %s%s\nwant\n%s", r.code, r.stdout, got, want)
	}
	if r := leasemq(t, nil, "broker", "--config", file, "--data", t.TempDir(), "--listen", "127.0.0.1:0"); r.code != exitUsage ||
		!strings.Contains(r.stderr, file+":24: unknown key \"nonsense\"\n") {
		t.Errorf("a broker: exit code %d, %s", r.code, r.stderr)
	}
	// With the first three mistakes commented out, the last three are listed.
	file = writeConfig(t, "#"+strings.Replace(read(t, file), "\n", "\n#", 2))
	want = `  FILE:25: invalid value "65KiB" for segment-size: segment size 66560: a multiple of 64 KiB from 65536 to 4294967296 is needed
  FILE:27: --tls-cert, --tls-key and --tls-client-ca need --tls-listen HOST:PORT, for example --tls-listen 127.0.0.1:7651
  LEASEMQ_LOG_LEVEL: invalid value "loud": it is one of info, debug, warn, error
`
	if got := strings.ReplaceAll(leasemq(t, nil, "config", "check", file).stderr, file, "FILE"); !strings.Contains(got, want) {
		t.Errorf("got\n%s\nwant it to contain\n%s", got, want)
	}
}

func TestConfigShow(t *testing.T) {
	t.Parallel()
	file := writeConfig(t, "retention: 5h\nlimit:\n  topics: 50\n  groups: 60\nwatermark: 80\n")
	setenv(t, "LEASEMQ_LIMIT", "groups=70,queues=80")
	setenv(t, configEnv, file)
	r := leasemq(t, nil, "config", "show", "-o", "json", "--watermark", "70")
	if r.code != exitOK {
		t.Fatalf("exit code %d, %s", r.code, r.stderr)
	}
	got := map[string]string{}
	for _, row := range list(t, r.stdout) {
		got[row["name"].(string)] = fmt.Sprint(row["value"], " ", row["from"], " ", row["at"])
	}
	for name, want := range map[string]string{
		"retention": "5h file " + file + ":1", "limit.topics": "50 file " + file + ":3", "limit.groups": "70 environment LEASEMQ_LIMIT",
		"limit.queues": "80 environment LEASEMQ_LIMIT", "limit.sequences": "64M default <nil>", "watermark": "70 flag --watermark",
		"fsync": "always default <nil>", "http": "nowhere default <nil>",
	} {
		if got[name] != want {
			t.Errorf("%s is %q, want %q", name, got[name], want)
		}
	}
	text := leasemq(t, nil, "config", "show").stdout
	if !regexp.MustCompile(`(?m)^retention +5h +` + regexp.QuoteMeta(file) + `:1$`).MatchString(text) {
		t.Errorf("config show says\n%s", text)
	}
}

// TestFilesThatAreNone: a file that is named must be there; an empty one is as good as none.
func TestFilesThatAreNone(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for _, c := range []struct {
		file string
		code int
		says string
	}{
		{filepath.Join(dir, "none.yaml"), exitUsage, "none.yaml: no such file or directory"},
		{dir, exitUsage, dir + ": that is a directory, and a file is needed"},
		{writeConfig(t, ""), exitOK, "no mistakes"},
		{writeConfig(t, "\xef\xbb\xbfretention: 5h\r\nlimit:\r\n\ttopics: 5\r\n"), exitOK, "no mistakes"},
		{os.DevNull, exitOK, "no mistakes"},
	} {
		r := leasemq(t, nil, "config", "check", c.file)
		if r.code != c.code || !strings.Contains(r.stdout+r.stderr, c.says) {
			t.Errorf("%s: exit code %d, %s%s; want %d, %s", c.file, r.code, r.stdout, r.stderr, c.code, c.says)
		}
	}
	r := leasemq(t, nil, "config", "check", "-o", "json", writeConfig(t, "data: /x\nfsnc: never\n"))
	var told struct{ Mistakes []settings.Mistake }
	if err := json.Unmarshal([]byte(r.stdout), &told); err != nil || r.code != exitUsage || len(told.Mistakes) != 1 || !strings.HasSuffix(told.Mistakes[0].At, ":2") {
		t.Errorf("in JSON: exit code %d, %s, %v", r.code, r.stdout, err)
	}
}

// TestExampleConfig: every line of the example is right when its # is removed, and so is what is said to be possible.
func TestExampleConfig(t *testing.T) {
	t.Parallel()
	text := exampleConfig()
	whole := regexp.MustCompile(`(?m)^#([a-z]|  [a-z])`).ReplaceAllString(text, "$1")
	for _, config := range []string{text, whole} {
		s := new(app).gatherSettings(pflag.NewFlagSet("", pflag.ContinueOnError), writeConfig(t, config))
		if len(s.Mistakes) > 0 {
			t.Errorf("%v in\n%s", s.Mistakes, config)
		}
		eachSetting(func(f *pflag.Flag) {
			if from := s.OriginOf(f.Name).From; config == whole && from != "file" && f.Name != "limit" {
				t.Errorf("%s does not stand in the example", f.Name)
			}
		})
	}
	for _, x := range []struct {
		name, value string
		right       bool
	}{
		{"segment-size", "64KiB", true}, {"segment-size", "4GiB", true}, {"segment-size", "32KiB", false}, {"segment-size", "5GiB", false}, {"segment-size", "65KiB", false},
		{"retention-hard-size", "64KiB", true}, {"retention-hard-size", "63KiB", false}, {"watermark", "0", true}, {"watermark", "100", true}, {"watermark", "101", false},
		{"retention", "0", true}, {"retention", "-1s", false}, {"snapshot-every", "0", true}, {"snapshot-every", "-1", false},
	} {
		if r := leasemq(t, nil, "config", "check", writeConfig(t, x.name+": "+x.value)); (r.code == exitOK) != x.right {
			t.Errorf("%s: %s has exit code %d, %s", x.name, x.value, r.code, r.stderr)
		}
	}
}
