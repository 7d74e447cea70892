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
