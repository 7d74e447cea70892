package protocol

import "cmp"

// ChangeLimitsRequest changes the limits or the pause of one order key, and leaves the rest as it is. The answer has no
// body.
//
//wire:layout "CHANGE_LIMITS request" SetRunning SetRate Running Starts PeriodMs PauseMs Group:name Key
type ChangeLimitsRequest struct {
	SetRunning bool   // Running applies; otherwise it must be 0
	SetRate    bool   // Starts and PeriodMs apply; otherwise they must be 0
	Running    uint32 // maximum number of leased messages, UnlimitedPerKey, or 0 for the group's limit
	Starts     uint32 // maximum number of starts per period, UnlimitedPerKey, or 0 for the group's rate
	PeriodMs   uint32 // the period of the rate if it is longer than a second, and otherwise 0
	PauseMs    uint64 // PauseForever, EndPause, or 0 for no change
	Group      string
	Key        string
}

// Validate checks names and bounds.
func (m *ChangeLimitsRequest) Validate() error {
	switch {
	case !m.SetRunning && !m.SetRate && m.PauseMs == 0:
		return invalid(0, "the request changes neither a limit nor a pause")
	case !m.SetRunning && m.Running != 0, !m.SetRate && m.Starts != 0:
		return invalid(0, "the request has a value for a limit that it does not set")
	case m.PauseMs != 0 && m.PauseMs < EndPause:
		return invalid(0, "the pause of a key cannot have a length")
	}
	same := SetKeyLimitRequest{
		PerSecond: cmp.Or(m.Starts, UnlimitedPerKey), PeriodMs: m.PeriodMs, Group: m.Group, Key: m.Key,
	}
	return same.Validate()
}
