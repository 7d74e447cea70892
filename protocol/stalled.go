package protocol

// MaxStalledJobs is the maximum number of jobs in a REPORT_STALLED request.
const MaxStalledJobs = 1024

// ReportStalledRequest lists the jobs of a session whose handlers have made no progress for HeartbeatAnswer.StalledMs.
// It replaces the session's previous report.
//
//wire:layout "REPORT_STALLED request" Session Jobs:max=MaxStalledJobs
type ReportStalledRequest struct {
	Session uint64
	Jobs    []StalledJob
}

// StalledJob is a message whose handler makes no progress.
//
//wire:layout snake_case Token Queue Offset IdleMs
type StalledJob struct {
	Token  uint64
	Queue  uint16
	Offset uint64
	IdleMs uint32 // the time since the handler started or last made progress
}

// ReportStalledAnswer names the reported jobs whose leases the session no longer holds, in case the client has missed
// their LEASE_CHANGED. It is empty unless the group releases the leases of stalled handlers.
//
//wire:layout "REPORT_STALLED answer" Revoked:max=MaxStalledJobs,as=Job
type ReportStalledAnswer struct {
	Revoked []uint16 // indexes into ReportStalledRequest.Jobs
}

// StalledSession is a session that holds messages, but has neither finished one nor reported progress for ForMs.
//
//wire:layout Session ForMs
type StalledSession struct {
	Session uint64
	ForMs   uint64
}

// StalledGroup is a group and the number of its stalled sessions.
//
//wire:layout Sessions Name:name
type StalledGroup struct {
	Sessions uint32
	Name     string
}

// ListStalledAnswer has the groups with stalled sessions, sorted by name. The request is empty.
//
//wire:layout "LIST_STALLED answer" Groups
type ListStalledAnswer struct {
	Groups []StalledGroup
}
