package leasemq

import (
	_ "embed"
	"regexp"
	"testing"
)

//go:embed go.mod
var goMod string

// oldestSafeGRPC is the oldest release without a known vulnerability or deadlock. 1.85.0 leaks the context of each call
// that a tap handle refuses, which the gateway does before a client has authenticated. Earlier releases stop reading a
// connection with more than 100 queued control items, which can block both of its ends forever.
const oldestSafeGRPC = "v1.85.1"

// lastHarmlessNet is the last release of golang.org/x/net whose golang.org/x/crypto has the package openpgp. With a later
// one, a program that imports that package and golang.org/x/net stops compiling until it adds another module.
const lastHarmlessNet = "v0.62.0"

// Every requirement of go.mod is in the module graph of a program that imports the client, and can raise its versions.
// That includes what only tests and tools need.
func TestImportersGetNoNeedlessVersions(t *testing.T) {
	t.Parallel()
	unwanted := regexp.MustCompile(`opentelemetry|chromedp|openapi|honnef\.co|golang\.org/x/(tools|exp|mod)`)
	versions := map[string]string{}
	for _, match := range regexp.MustCompile(`(?m)^(?:\t|require )(\S+) (v\S+)`).FindAllStringSubmatch(goMod, -1) {
		versions[match[1]] = match[2]
		if unwanted.MatchString(match[1]) {
			t.Errorf("go.mod requires %s, whose newer versions break programs; see CONTRIBUTING.md", match[1])
		}
	}
	if got := versions["google.golang.org/grpc"]; got != oldestSafeGRPC {
		t.Errorf("go.mod requires grpc %q, want %s", got, oldestSafeGRPC)
	}
	if got := versions["golang.org/x/net"]; got != lastHarmlessNet {
		t.Errorf("go.mod requires golang.org/x/net %q, want %s", got, lastHarmlessNet)
	}
}

func TestProgramsCanBeInstalledByVersion(t *testing.T) {
	t.Parallel()
	if directive := regexp.MustCompile(`(?m)^(replace|exclude)\b`).FindString(goMod); directive != "" {
		t.Errorf("go.mod has the directive %s, with which 'go install PATH@VERSION' fails", directive)
	}
}
