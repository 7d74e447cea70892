package protocol

import "cmp"

// ResumeJobRequest ends the open sleeps of a job, or retries a dead job from one of its steps.
//
//wire:layout "RESUME_JOB request" Group:name Topic:name Queue Offset MessageID FromStep
type ResumeJobRequest struct {
	Group     string
	Topic     string
	Queue     uint16
	Offset    uint64
	MessageID [16]byte // of the message at that offset
	// FromStep is empty to wake the job. Otherwise the job forgets this step, the steps that were stored after it, and the
	// signals that they have read. The request is then refused with NotDead unless the job is dead.
	FromStep string
}

// ResumeJobAnswer is the answer to RESUME_JOB.
//
//wire:layout "RESUME_JOB answer" Resumed
type ResumeJobAnswer struct {
	Resumed bool // false if the job has no open sleep, or no step with that name
}

// Validate checks the names.
func (m *ResumeJobRequest) Validate() error {
	if m.FromStep != "" {
		if err := CheckStepName(m.FromStep); err != nil {
			return err
		}
	}
	return cmp.Or(CheckExistingName("group", m.Group), CheckExistingName("topic", m.Topic))
}
