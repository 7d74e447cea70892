package protocol

// KeyUse says whether a group has ordering or limits by order key.
type KeyUse uint8

const (
	KeysNotTold KeyUse = 0 // the answer omits the field, because the connection lacks FeatureByKey
	KeysUnused  KeyUse = 1
	KeysUsed    KeyUse = 2 // the client must not prefetch
	KeysUnrated KeyUse = 3 // there is no rate and no fairness, so the client may prefetch briefly; only with FeatureUnratedKeys
)

// SetKeyLimitRequest replaces both limits and the pause of one order key in a group. The answer has no body.
//
//wire:layout "SET_KEY_LIMIT request" Delete Running PerSecond Group:name Key PeriodMs:optional
type SetKeyLimitRequest struct {
	Delete    bool   // restore the group's limits; Running and PerSecond must be 0
	Running   uint32 // maximum number of leased messages, or UnlimitedPerKey; 0 pauses the key
	PerSecond uint32 // maximum number of starts per second or per PeriodMs, or UnlimitedPerKey
	Group     string
	Key       string
	PeriodMs  uint32 // the period of the rate if it is longer than a second, and otherwise 0; needs version 2
}

// MaxKeyRate is the largest value of SetKeyLimitRequest.PerSecond other than UnlimitedPerKey.
const MaxKeyRate = 100_000

// KeyRow is an order key that has its own limits or has blocked messages.
//
//wire:layout Running Waiting Own MostAtOnce PerSecond Key
type KeyRow struct {
	Running    uint32 // number of leased messages
	Waiting    uint64 // number of blocked messages
	Own        bool   // the key has a limit of its own or a pause
	MostAtOnce uint32 // maximum number of leased messages, or UnlimitedPerKey; 0 during a pause
	PerSecond  uint32 // maximum number of starts per second or per the row's period, or UnlimitedPerKey
	Key        string // empty for the messages without an order key in a fair group
}

// ListKeysAnswer lists the keys of a group that have their own limits, and up to MaxListedKeys other keys with the most
// blocked messages. Keys with more blocked messages come first, and the list is truncated to fit a frame.
//
//wire:layout "LIST_KEYS answer" Rows PeriodsMs:placeholder Overrides:optional
type ListKeysAnswer struct {
	Rows []KeyRow
	// PeriodsMs has the period of each row's rate, or is empty if all are one second. It needs version 2.
	PeriodsMs []uint32
	// Overrides has an entry for each row, or is empty if no row is Own or has a budget. It needs version 3.
	Overrides []KeyOverride
}

// KeyOverride says what sets the key of a KeyRow apart from the other keys of its group.
//
//wire:layout OwnRunning OwnRate MostAtOnce PauseMs OwnBudget Budget BudgetPeriodMs Booked
type KeyOverride struct {
	OwnRunning bool   // the limit on leased messages is the key's own
	OwnRate    bool   // the rate is the key's own
	MostAtOnce uint32 // as in the row, but not 0 during a pause
	PauseMs    uint64 // the remaining time of the key's pause, PauseForever, or 0

	OwnBudget      bool   // the budget is the key's own
	Budget         uint32 // the units per BudgetPeriodMs, whether they are the key's own or not; 0 for no budget
	BudgetPeriodMs uint32
	Booked         uint64 // the units that count against that budget now
}

// MaxListedKeys is the maximum number of keys without their own limits in a LIST_KEYS answer.
const MaxListedKeys = 100

// GroupByKey is pushed when a session pops and its group has key rules that the client may not know of. The client
// should stop prefetching, unless Unrated is set. The push needs FeatureGroupByKey.
//
//wire:layout "GROUP_BY_KEY push" Session Unrated:optional
type GroupByKey struct {
	Session uint64
	Unrated bool // as KeysUnrated; only with FeatureUnratedKeys
}

// Validate checks names and bounds.
func (m *SetKeyLimitRequest) Validate() error {
	switch {
	case m.Key == "":
		return invalid(0, "the order key is empty")
	case len(m.Key) > MaxFieldBytes:
		return invalid(MaxFieldBytes, "an order key of %d bytes, limit %d", len(m.Key), MaxFieldBytes)
	case m.Delete && (m.Running != 0 || m.PerSecond != 0 || m.PeriodMs != 0):
		return invalid(0, "a request that deletes the limits of a key cannot also set them")
	case !m.Delete && (m.PerSecond == 0 || m.PerSecond > MaxKeyRate && m.PerSecond != UnlimitedPerKey):
		return invalid(MaxKeyRate, "a rate of %d, but 1 to %d are legal", m.PerSecond, MaxKeyRate)
	case m.PeriodMs != 0 && (!IsLongPeriod(m.PeriodMs) || m.PeriodMs > MaxKeyRatePerMs):
		return invalid(MaxKeyRatePerMs, "the period of a key's rate is %s, but must be longer than 1s and at most 1h",
			TextOfMs(uint64(m.PeriodMs)))
	case m.PeriodMs != 0 && m.PerSecond == UnlimitedPerKey:
		return invalid(0, "a key without a rate cannot have a period")
	}
	return CheckExistingName("group", m.Group)
}
