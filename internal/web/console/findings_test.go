package console

import (
	"os"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
)

func TestJobsInALongBackOffRemainAFinding(t *testing.T) {
	findings := findingsOf([]groupRow{
		{Group: "quiet", Retrying: 600},
		{Group: "healthy", Retrying: 2},
		{Group: "failing", Retrying: 600, Failing: true, FailedLastMinute: 5},
	})
	if len(findings) != 2 || findings[1].Kind != "retrying" || findings[1].Found != 1 || findings[1].Groups[0].Group != "quiet" {
		t.Errorf("the findings are %+v", findings)
	}
}

func TestFindingsNameWhatHoldsABacklogUp(t *testing.T) {
	for kind, backlog := range map[string]client.Backlog{
		"suspects": {Ready: 5, Open: 6, Leased: 1, Isolated: 1},
		"rate":     {Ready: 5, Open: 5, AtRate: true, Holdups: client.Holdups{}.With(client.Holdup{Cause: "rate"})},
		"capped":   {Ready: 5, Open: 7, Leased: 2, AtMaxInFlight: true},
		"disk":     {Ready: 5, Open: 5, AtDiskLimit: true},
		"memory":   {Ready: 5, Open: 5, AtMemoryLimit: true},
		"holdup":   {Ready: 5, Open: 5, Holdups: client.Holdups{}.With(client.Holdup{Cause: "a_later_limit"})},
		"blocked":  {ForKeys: 5, Open: 5},
	} {
		row := groupRow{Group: "g", Consumers: 1}
		row.setWork(&backlog, client.FailedAttempts{})
		if findings := findingsOf([]groupRow{row}); len(findings) != 1 || findings[0].Kind != kind {
			t.Errorf("the findings are %+v, want %s", findings, kind)
		}
	}
}

func TestPageKnowsEveryKindOfFinding(t *testing.T) {
	script, err := os.ReadFile("page/findings.js")
	for _, problem := range problems {
		if !strings.Contains(string(script), "\n  "+problem.kind+": {") {
			t.Errorf("findings.js lacks the kind %s: %v", problem.kind, err)
		}
	}
}
