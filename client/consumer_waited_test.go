package client

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func TestAPushAboutTheWaitOfAFinishedJobIsForgottenAtTheNextPop(t *testing.T) {
	var r consumerRun
	finished, coming := protocol.JobWaited{Token: 1}, protocol.JobWaited{Token: 3}
	r.noteWait(finished)
	r.noteWait(coming)
	r.reportEarlyWaits([]*Delivery{{Token: 2}})
	if !slices.Equal(r.earlyWaits, []protocol.JobWaited{coming}) {
		t.Errorf("the run remembers %+v", r.earlyWaits)
	}
}
