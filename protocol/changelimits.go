package protocol

import "cmp"

// MaxConsumerPauseMs is the longest timed pause for which the right to consume suffices.
const MaxConsumerPauseMs = 24 * 3_600_000

// ChangeLimitsRequest changes the limits or the pause of one order key, and leaves the rest as it is. It can also pause
// a whole group for a time. A timed pause never shortens another pause. The answer has no body.
//
//wire:layout "CHANGE_LIMITS request" SetRunning SetRate Running Starts PeriodMs PauseMs Group:name Key WholeGroup
//wire:layout SetBudget Budget BudgetPeriodMs
type ChangeLimitsRequest struct {
	SetRunning bool   // Running applies; otherwise it must be 0
	SetRate    bool   // Starts and PeriodMs apply; otherwise they must be 0
	Running    uint32 // maximum number of leased messages, UnlimitedPerKey, or 0 for the group's limit
	Starts     uint32 // maximum number of starts per period, UnlimitedPerKey, or 0 for the group's rate
	PeriodMs   uint32 // the period of the rate if it is longer than a second, and otherwise 0
	PauseMs    uint64 // the length of a timed pause, PauseForever, EndPause, or 0 for no change
	Group      string
	Key        string
	WholeGroup bool // the request has only a timed pause, and no key

	SetBudget      bool   // Budget and BudgetPeriodMs apply; otherwise they must be 0
	Budget         uint32 // the units per period, UnlimitedUnits, or 0 for the budget that the group gives to each key
	BudgetPeriodMs uint32 // 0 unless Budget is a number of units
}

// HasTimedPause reports whether PauseMs is the length of a pause.
func (m *ChangeLimitsRequest) HasTimedPause() bool { return m.PauseMs != 0 && m.PauseMs < EndPause }

// IsOnlyTimedPause reports whether the request has a timed pause, and sets no limit.
func (m *ChangeLimitsRequest) IsOnlyTimedPause() bool {
	return m.HasTimedPause() && !m.SetRunning && !m.SetRate && !m.SetBudget
}

// Validate checks names and bounds.
func (m *ChangeLimitsRequest) Validate() error {
	hasUnits := m.Budget != 0 && m.Budget != UnlimitedUnits
	switch {
	case !m.SetRunning && !m.SetRate && !m.SetBudget && m.PauseMs == 0:
		return invalid(0, "the request changes neither a limit nor a pause")
	case !m.SetRunning && m.Running != 0, !m.SetRate && m.Starts != 0, !m.SetBudget && m.Budget != 0:
		return invalid(0, "the request has a value for a limit that it does not set")
	case hasUnits && (m.BudgetPeriodMs < 1000 || m.BudgetPeriodMs > MaxKeyRatePerMs):
		return invalid(MaxKeyRatePerMs, "the period of a key's budget is %s, but must be from 1s to 1h",
			TextOfMs(uint64(m.BudgetPeriodMs)))
	case !hasUnits && m.BudgetPeriodMs != 0:
		return invalid(0, "a key without a budget of its own cannot have a period for it")
	case m.WholeGroup && (!m.IsOnlyTimedPause() || m.PeriodMs != 0 || m.Key != ""):
		return invalid(0, "a request for a whole group can have only a timed pause")
	case m.WholeGroup:
		return CheckExistingName("group", m.Group)
	}
	same := SetKeyLimitRequest{
		PerSecond: cmp.Or(m.Starts, UnlimitedPerKey), PeriodMs: m.PeriodMs, Group: m.Group, Key: m.Key,
	}
	return same.Validate()
}
