package client

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func TestAPushAboutTheWaitOfAFinishedJobIsForgottenAtTheNextPop(t *testing.T) {
	w := waitReports{jobs: new(jobList)}
	finished, coming := protocol.JobWaited{Token: 1}, protocol.JobWaited{Token: 3}
	w.pushed(finished)
	w.pushed(coming)
	w.popped([]*Delivery{{Token: 2}})
	if !slices.Equal(w.early, []protocol.JobWaited{coming}) {
		t.Errorf("the remembered pushes are %+v", w.early)
	}
}
