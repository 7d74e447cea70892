package node

import (
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/state/steptable"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/mmaplog"
)

// ReadStep reads a step from the log, and follows it if retention moves it meanwhile. A *protocol.TemporaryError means
// that it may be readable later. Any other error means that it is lost, in which case the result may still have its name.
// ReadStep takes the lock.
func (rd *Reader) ReadStep(reader *history.Reader, at steptable.Records) (codec.Step, error) {
	for {
		step, err := reader.Step(at.Position, at.Result)
		switch {
		case errors.Is(err, mmaplog.ErrRestorePending), errors.Is(err, mmaplog.ErrClosed):
			return step, UnreadableNow(rd.Messages.Later(fmt.Errorf("a saved step: %w", err), "position", at.Position))
		case err == nil && (step.Job != at.Job || step.Hash != at.Hash):
			step, err = codec.Step{}, errors.New("the record is that of another step")
		case errors.Is(err, mmaplog.ErrRemoved):
			now, exists := func() (steptable.Records, bool) {
				rd.Lock()
				defer rd.Unlock()
				return rd.State.Steps.RecordsOf(at.Job, at.Hash)
			}()
			if !exists {
				return step, UnreadableNow(errors.New("the job has finished while its steps were read"))
			}
			if at.Result == 0 { // the caller has seen a child that has not ended
				now.Result = 0
			}
			if now.Position != at.Position || now.Result != at.Result {
				at = now
				continue
			}
		}
		if err != nil {
			rd.Logger.Error("a saved step is lost", "queue", at.Job.Queue, "offset", at.Job.Offset, "position", at.Position, "error", err)
		}
		return step, err
	}
}

// placeOfJobWithSteps returns the place of a message that has steps. Such a message is often old, and this saves a scan
// of retention's copies. It takes the lock.
func (rd *Reader) placeOfJobWithSteps(id codec.MessageID) (m state.MessageName, ok bool) {
	rd.Lock()
	defer rd.Unlock()
	job, ok := rd.State.Steps.PlaceOf(id)
	slot, exists := rd.State.Leases.Subs.SlotOf(job.Sub)
	if !ok || !exists {
		return m, false
	}
	return state.MessageName{Topic: rd.State.Leases.At(slot).Topic, Queue: job.Queue, Offset: job.Offset}, true
}

// AwaitedStep returns the step that a job has last waited for, and the time until its sleep or time-out ends, or 0.
func (rd *Reader) AwaitedStep(job codec.JobPlace) (step steptable.Step, leftMs uint64) {
	nowMs := rd.DelayNowMs()
	if at, ok := rd.State.Steps.Awaited(job); ok {
		step, _ = rd.State.Steps.Find(job, at.Hash, nowMs)
		step.Records = at
	}
	if step.DeadlineMs != 0 {
		leftMs = uint64(max(step.DeadlineMs-nowMs, 1))
	}
	return step, leftMs
}

// StepName returns the name and the key of a step, which are empty if it cannot be read. It takes the lock.
func (rd *Reader) StepName(at steptable.Records) (name, key string) {
	step, _ := rd.ReadStep(&history.Reader{Log: rd.node.Log}, at)
	return string(step.Name), string(step.Key)
}
