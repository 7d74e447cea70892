package manifest

import (
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func TestExportOmitsAPeriodThatVersion011Ignored(t *testing.T) {
	var e exporter
	e.writeRules(rulesOfNewGroup(protocol.GroupRules{MaxKeyRate: 2, RatePerMs: 60_000}), nil)
	if got, want := e.text.String(), "    max-key-rate: 2\n"; got != want {
		t.Errorf("the rules are\n%s\nwant\n%s", got, want)
	}
}
