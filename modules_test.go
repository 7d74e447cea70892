package leasemq

import (
	_ "embed"
	"os"
	"regexp"
	"strings"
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

func TestTheManualNamesTheVersionsThatImportersGet(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("docs/reference/deployment.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "## Go module")
	named := regexp.MustCompile("`(\\S+/\\S+)` (\\d+\\.\\d+\\.\\d+)").FindAllStringSubmatch(section, -1)
	if len(named) == 0 {
		t.Fatal("deployment.md names no version of a module")
	}
	for _, match := range named {
		if !strings.Contains(goMod, match[1]+" v"+match[2]) {
			t.Errorf("deployment.md names %s %s, which go.mod does not require", match[1], match[2])
		}
	}
}

func TestProgramsCanBeInstalledByVersion(t *testing.T) {
	t.Parallel()
	if directive := regexp.MustCompile(`(?m)^(replace|exclude)\b`).FindString(goMod); directive != "" {
		t.Errorf("go.mod has the directive %s, with which 'go install PATH@VERSION' fails", directive)
	}
}
