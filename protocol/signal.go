package protocol

import "cmp"

// SignalRequest stores a value for a job's next wait for that name. It identifies the job as a WaitRequest does.
//
//wire:layout "SIGNAL request" snake_case MessageID Handle Topic:name UniqueKey Group:name Tag Name Value:long
//wire:layout Key:optional
type SignalRequest struct {
	MessageID [16]byte // all zero to search by UniqueKey
	Handle    uint64   // with MessageID: the handle of a delayed message; 0 if unknown
	Topic     string   // required with UniqueKey
	UniqueKey []byte
	// Group may be empty if only one group reads the topic, or if one of them has the topic's name.
	Group string
	Tag   string // if not empty, a message with another tag is not found
	Name  string
	Value []byte // at most MaxStepValueBytes
	Key   string // tells signals of one name apart; needs FeatureStepRecovery
}

// SignalOutcome says what became of a signal.
type SignalOutcome uint8

const (
	SignalNotFound  SignalOutcome = 0 // there is no such job
	SignalStored    SignalOutcome = 1
	SignalDuplicate SignalOutcome = 2 // the job already has a signal with this name and key, which it keeps
	SignalTooLate   SignalOutcome = 3 // the job's latest wait for this name has timed out
	SignalEnded     SignalOutcome = 4 // the job has finished, with or without an earlier copy of the signal
	SignalLater     SignalOutcome = 5 // the job is delayed, or its group does not read the topic yet
	// SignalDiffers replaces SignalDuplicate if the job's signal has another value; only with FeatureSignalValues.
	SignalDiffers SignalOutcome = 6
)

// SignalAnswer is the answer to SIGNAL. With SignalNotFound, the other fields are zero.
//
//wire:layout "SIGNAL answer" snake_case Outcome MessageID Topic:name
type SignalAnswer struct {
	Outcome   SignalOutcome
	MessageID [16]byte
	Topic     string
}

// Validate checks that the request names one job, and that its values are within their limits.
func (m *SignalRequest) Validate() error {
	if len(m.Tag) > MaxFieldBytes {
		return invalid(MaxFieldBytes, "the tag has %d bytes, but the limit is %d", len(m.Tag), MaxFieldBytes)
	}
	if len(m.Key) > MaxFieldBytes {
		return invalid(MaxFieldBytes, "the key of the signal has %d bytes, but the limit is %d", len(m.Key), MaxFieldBytes)
	}
	job := WaitRequest{MessageID: m.MessageID, Handle: m.Handle, Topic: m.Topic, UniqueKey: m.UniqueKey, Group: m.Group}
	return cmp.Or(job.Validate(), CheckStepName(m.Name), checkStepValue(m.Name, m.Value))
}
