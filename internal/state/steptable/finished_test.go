package steptable

import (
	"testing"

	"github.com/leasemq/leasemq/codec"
)

func TestTheOldestFinishedJobsMakeRoomWithoutDisturbingASnapshot(t *testing.T) {
	const room = 1024 // jobs
	var f finishedJobs
	steps := make([]codec.FinishedStepRow, maxFinishedSteps/room)
	var frozen []*finishedJob
	for offset := range uint64(room + 10) {
		if offset == room {
			frozen = f.freeze()
		}
		f.add(&finishedJob{codec.FinishedJobRow{Job: jobAt(offset)}, steps})
	}
	for offset, j := range frozen {
		if j == nil || j.Job != jobAt(uint64(offset)) {
			t.Fatalf("the snapshot has lost job %d", offset)
		}
	}
	if f.thaw(); f.steps != maxFinishedSteps || len(f.byPlace) != room || f.queue[0].Job != jobAt(10) {
		t.Errorf("%d jobs with %d steps remain, beginning with %v", len(f.byPlace), f.steps, f.queue[0].Job)
	}
}
