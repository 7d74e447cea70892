package protocol

import "cmp"

// ReportRunningRequest tells operators about the tries of a leased job that its stored steps do not show. It replaces the
// previous report. The broker keeps it in memory until the lease ends. The answer has no body.
//
//wire:layout "REPORT_RUNNING request" Session Tries:max=MaxStepEntries Receipt
type ReportRunningRequest struct {
	Session uint64
	Tries   []ReportedTry
	Receipt []byte
}

// ReportedTry is a call of a step's function that is running, or whose failure is not stored yet.
//
//wire:layout snake_case BeganAgoMs Failed RanMs Name ErrorType Error
type ReportedTry struct {
	BeganAgoMs uint64
	Failed     bool
	RanMs      uint64 // until its failure
	Name       string
	ErrorType  string
	Error      string
}

// Validate checks the names and the times.
func (m *ReportRunningRequest) Validate() error {
	for i := range m.Tries {
		x := &m.Tries[i]
		if err := CheckStepName(x.Name); err != nil {
			return err
		}
		if x.BeganAgoMs > MaxStepMs || x.RanMs > x.BeganAgoMs {
			return invalid(MaxStepMs, "step %q has begun more than 100 years ago, or ends in the future", x.Name)
		}
	}
	return nil
}

// ListRunningRequest asks for the latest report of a job's current holder.
//
//wire:layout "LIST_RUNNING request" Group:name Topic:name Queue Offset
type ListRunningRequest struct {
	Group  string
	Topic  string
	Queue  uint16
	Offset uint64
}

// Validate checks the names.
func (m *ListRunningRequest) Validate() error {
	return cmp.Or(CheckExistingName("group", m.Group), CheckExistingName("topic", m.Topic))
}

// ListRunningAnswer has no tries if the job is not leased, or if its holder has reported none.
//
//wire:layout "LIST_RUNNING answer" NowMs Tries:max=MaxStepEntries
type ListRunningAnswer struct {
	NowMs uint64 // since 1970, on the clock of StepRow.AddedMs; ReportedTry.BeganAgoMs counts from it
	Tries []ReportedTry
}
