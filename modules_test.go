package leasemq

import (
	_ "embed"
	"regexp"
	"testing"
)

//go:embed go.mod
var goMod string

// Every requirement of go.mod is in the module graph of a program that imports the client, and can raise its versions.
// That includes what only tests and tools need.
func TestImportersGetNoNeedlessVersions(t *testing.T) {
	t.Parallel()
	unwanted := regexp.MustCompile(`opentelemetry|chromedp|openapi|honnef\.co|golang\.org/x/(tools|exp|mod)`)
	for _, match := range regexp.MustCompile(`(?m)^(?:\t|require )(\S+) v`).FindAllStringSubmatch(goMod, -1) {
		if unwanted.MatchString(match[1]) {
			t.Errorf("go.mod requires %s, whose newer versions break programs; see CONTRIBUTING.md", match[1])
		}
	}
}

func TestProgramsCanBeInstalledByVersion(t *testing.T) {
	t.Parallel()
	if directive := regexp.MustCompile(`(?m)^(replace|exclude)\b`).FindString(goMod); directive != "" {
		t.Errorf("go.mod has the directive %s, with which 'go install PATH@VERSION' fails", directive)
	}
}
