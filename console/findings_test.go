package console

import "testing"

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
