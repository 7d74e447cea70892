package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/config/settings"
	"github.com/leasemq/leasemq/internal/server"
	"github.com/leasemq/leasemq/internal/testing/testdir"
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
	if choice, ok := f.Value.(*word); ok {
		return [3]string{choice.from[len(choice.from)-1], choice.from[1], choice.from[len(choice.from)-1]}
	}
	if _, ok := f.Value.(*compressionFlag); ok {
		return [3]string{"none", "zstd", "s2"}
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
			defineBrokerFlags(given, new(server.Config))
			is := func(value, from, at string) {
				t.Helper()
				s := newApp(t).gatherSettings(given, file)
				probe := pflag.NewFlagSet("", pflag.ContinueOnError)
				defineBrokerFlags(probe, new(server.Config))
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
  FILE:4: invalid value "105%" for watermark: a percentage from 0 to 100, or auto, is needed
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

func TestAtMostTwentyMistakesAreListed(t *testing.T) {
	t.Parallel()
	text := "retention: " + strings.Repeat("x", 100_000) + "\n"
	for i := range 499 {
		text += fmt.Sprintf("key%d: 1\n", i)
	}
	file := writeConfig(t, text)
	r := leasemq(t, nil, "config", "check", file, "-o", "json")
	if n := strings.Count(r.stderr, file+":"); r.code != exitUsage || n != 20 || len(r.stderr) > 10_000 ||
		!strings.Contains(r.stderr, "and 480 more") {
		t.Errorf("exit code %d, %d mistakes in %d bytes:\n%.2000s", r.code, n, len(r.stderr), r.stderr)
	}
	if found := object(t, r.stdout); len(found["mistakes"].([]any)) != 20 || found["more_mistakes"] != 480.0 {
		t.Errorf("the JSON is %.2000s", r.stdout)
	}
}

func TestRelativePathsInTheConfigurationAreWarnedOf(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	if err := os.WriteFile("token", []byte("t0ken\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	file := writeConfig(t, "data: state\nhttp: 127.0.0.1:0\nmetrics-token-file: token\n")
	r := leasemq(t, nil, "config", "check", file)
	for _, want := range []string{file + ":1: data is a relative path", dir + "/state", file + ":3", dir + "/token"} {
		if r.code != exitOK || !strings.Contains(r.stderr, want) {
			t.Errorf("config check: %+v, want %q", r, want)
		}
	}
	// The flag --data overrides the file, and a relative path on the command line surprises nobody.
	log := startBroker(t, "other", "", "--config", file).LastLines()
	if !strings.Contains(log, dir+"/token") || strings.Count(log, "relative path") != 1 {
		t.Errorf("the start logged:\n%s", log)
	}
}

func TestOfflineCommandsTakeTheDataDirectoryFromTheConfiguration(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "x", "send", "--topic", "t")
		backup, data := filepath.Join(t.TempDir(), "backup"), filepath.Join(t.TempDir(), "data")
		at(t, b, "", "backup", backup)
		fails(t, exitUsage, "data", "restore", backup)
		fails(t, exitUsage, "does not set 'data'", "restore", backup, "--config", writeConfig(t, "retention: 1h\n"))
		fails(t, exitUsage, "unknown key", "restore", backup, "--config", writeConfig(t, "dta: /x\n"))
		file := writeConfig(t, "data: "+data+"\n")
		for _, args := range [][]string{{"restore", backup}, {"log", "verify"}, {"log", "dump", "--limit", "1"}} {
			if r := leasemq(t, nil, append(args, "--config", file)...); r.code != exitOK {
				t.Fatalf("%v: %+v", args, r)
			}
		}
		if got := at(t, newBroker(t, "--data", data), "", "pop", "--topic", "t", "--group", "g", "--max", "1").stdout; got != "x\n" {
			t.Errorf("the restored broker delivered %q", got)
		}
	})
}

func TestTLSFromEnvAgreesWithTheCommand(t *testing.T) {
	dir := devCertificates(t)
	b := startBroker(t, testdir.New(t), "", "--tls-listen", "127.0.0.1:0", "--tls-cert", dir+"/broker.crt",
		"--tls-key", dir+"/broker.key", "--tls-client-ca", dir+"/ca.crt")
	_, addr, _ := strings.Cut(b.LastLines(), "with TLS, on ")
	addr, _, _ = strings.Cut(addr, `"`)
	if config, err := client.TLSFromEnv(); config != nil || err != nil {
		t.Fatalf("without variables: %v, %v", config, err)
	}
	good := map[string]string{
		"tls": "true", "ca": dir + "/ca.crt", "cert": dir + "/client.crt", "cert-key": dir + "/client.key",
		"server-name": "localhost",
	}
	for _, spoiled := range []string{"", "tls", "ca", "cert", "cert-key", "server-name"} {
		for flag, variable := range secureEnv {
			t.Setenv(variable, good[flag])
			if flag == spoiled {
				t.Setenv(variable, "wrong")
			}
		}
		config, err := client.TLSFromEnv()
		if err == nil {
			var c *client.Client
			if c, err = client.Dial(within(t), addr, client.Options{TLS: config}); err == nil {
				c.Close()
			}
		}
		r := leasemq(t, nil, "topic", "list", "--addr", addr)
		if want := spoiled == ""; (err == nil) != want || (r.code == exitOK) != want {
			t.Errorf("with a wrong %q the client got %v, and the command %+v", spoiled, err, r)
		}
	}
}

// A port without TLS is for this machine, unless it is said that others are meant. Nothing is made before that is
// clear.
func TestListenForOthers(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "new")
	for _, addr := range []string{"0.0.0.0:0", ":0", "[::]:0", "192.0.2.7:0"} {
		r := leasemq(t, nil, "broker", "--data", dir, "--listen", addr)
		if r.code != exitUsage || !strings.Contains(r.stderr, "--tls-listen") || !strings.Contains(r.stderr, "--listen-anywhere") {
			t.Errorf("--listen %s: code %d, %s", addr, r.code, r.stderr)
		}
	}
	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("the data directory was made: %v", err)
	}
}

func TestListenForOthersIsRefusedWithAnExistingDirectoryToo(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	noError(t, startBroker(t, dir, "").Stop(patience))

	// The settings are only checked, so nothing listens on this address.
	config := "data: " + dir + "\nlisten: 0.0.0.0:7650\n"
	r := leasemq(t, nil, "config", "check", writeConfig(t, config))
	if r.code == exitOK {
		t.Fatalf("the open listener is accepted: %+v", r)
	}
	wantAll(t, r.stdout+r.stderr, "--tls-listen", "leasemq user add", "--listen-anywhere")
	succeeds(t, "", "config", "check", writeConfig(t, config+"listen-anywhere: true\n"))
}
