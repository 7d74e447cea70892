package protocol

import (
	"math"
	"strconv"
	"strings"
	"time"
)

// GroupRules holds the settings of a group. A zero field selects the default in CREATE_GROUP, and keeps the current
// value in UPDATE_GROUP. Each field has a row in Rules with its default and its range.
type GroupRules struct {
	InvisibleMs      uint32 // default lease length
	MaxInvisibleMs   uint32 // maximum length of a lease or of one renewal
	MaxRenewals      uint16 // or UnlimitedRenewals
	MaxTotalMs       uint64 // limit on a lease with all its renewals; 0 is no limit; UnlimitedTotal removes it
	HeartbeatMs      uint32
	SessionTimeoutMs uint32
	BackOff          BackOff
	BackOffMinMs     uint32
	BackOffMaxMs     uint32
	MaxFailures      uint8
	MaxExpiries      uint8
	MaxSessionLosses uint8
	MaxInFlight      uint32 // maximum number of leases per queue
	HoldMs           uint64 // how long retention spares the group after its last session ends, or HoldForever
	Ordered          bool   // messages of one order key run one at a time, in order
	Assigned         bool   // each queue belongs to one session, which commits offsets
	PauseMs          uint64 // remaining time without deliveries, or PauseForever; EndPause ends a pause
	DeadForMs        uint64 // how long dead letters are kept, or HoldForever
	From             uint64 // start in a new topic: ms since 1970, FromLatest or FromEarliest; 0 is the earliest
	Unordered        bool   // clears Ordered in UPDATE_GROUP; never stored
	OnDead           OnDead // whether a dead letter of an ordered group blocks its key
	MaxPerKey        uint32 // leased messages per order key; 0 is no limit; UnlimitedPerKey removes it
	MaxKeyRate       uint32 // starts per order key and KeyRatePerMs; 0 is no limit; UnlimitedPerKey removes it
	Unassigned       bool   // clears Assigned in UPDATE_GROUP; never stored
	MoveMs           uint32 // how long a session has to hand over a reassigned queue
	StalledMs        uint64 // time without progress after which a lease holder is stalled, or NeverStalled
	OnStalled        OnStalled
	MaxRate          uint32 // starts of the whole group per RatePerMs; 0 is no limit; UnlimitedRate removes it
	RatePerMs        uint32 // the period of MaxRate
	Fair             bool   // a pop gets the next message of the order key with the fewest leased messages
	Unfair           bool   // clears Fair in UPDATE_GROUP; never stored
	KeyRatePerMs     uint32 // the period of MaxKeyRate; needs version 2 of the protocol
	KeepResultsMs    uint64 // how long results are kept, or HoldForever; needs version 3 of the protocol
	MaxRunning       uint32 // leased messages of the whole group; 0 is no limit; needs version 3 of the protocol
	Burst            uint32 // starts that MaxRate allows at once after an idle time; needs version 3 of the protocol
	KeyBurst         uint32 // the same for the rate of each key
	Budget           uint32 // units that the group's jobs may book per BudgetPerMs; 0 is no limit; needs version 3
	BudgetPerMs      uint32
	KeyBudget        uint32 // the same for the jobs of each order key, per KeyBudgetPerMs
	KeyBudgetPerMs   uint32
}

// UnlimitedRunning in MaxRunning removes the limit in UPDATE_GROUP, where 0 keeps the current value. It is never stored.
const UnlimitedRunning uint32 = 1<<32 - 1

// UnlimitedRate in MaxRate removes the limit in UPDATE_GROUP, where 0 keeps the current value. It is never stored.
const UnlimitedRate uint32 = 1<<32 - 1

// NeverStalled in StalledMs means that no session of the group ever counts as stalled.
const NeverStalled uint64 = 1<<64 - 1

// OnStalled says what happens to the leases of a stalled session.
type OnStalled uint8

const (
	OnStalledMark    OnStalled = 0 // the session keeps its leases
	OnStalledRelease OnStalled = 1 // the leases are released to other consumers
	// OnStalledMarkAgain selects OnStalledMark in UPDATE_GROUP, where 0 keeps the current value.
	OnStalledMarkAgain OnStalled = 2
)

// Special values of GroupRules.From, which are never stored. FromLatest stands for the time at which the broker
// executes the request. FromEarliest selects the oldest message, even in an update.
const (
	FromLatest   uint64 = 1<<64 - 1
	FromEarliest uint64 = 1<<64 - 2
)

// OnDead says how a dead letter of an ordered group affects the later messages of its key.
type OnDead uint8

const (
	OnDeadFree OnDead = 0 // later messages are delivered
	OnDeadHold OnDead = 1 // later messages are blocked until the dead letter is retried or dropped
	// OnDeadFreeAgain selects OnDeadFree in UPDATE_GROUP, where 0 keeps the current value.
	OnDeadFreeAgain OnDead = 2
)

// UnlimitedPerKey in MaxPerKey or MaxKeyRate removes the limit in UPDATE_GROUP, where 0 keeps the current value. It is
// never stored in the rules of a group.
const UnlimitedPerKey uint32 = 1<<32 - 1

// Special values of GroupRules.PauseMs. PauseForever pauses a group indefinitely. EndPause ends a pause, and is never
// stored.
const (
	PauseForever uint64 = 1<<64 - 1
	EndPause     uint64 = 1<<64 - 2
)

// HoldForever in HoldMs keeps a group's unfinished messages however long it has no session. In DeadForMs, it keeps dead
// letters until they are retried or dropped, and in KeepResultsMs, it keeps results without a time limit.
const HoldForever uint64 = 1<<64 - 1

// UnlimitedTotal in MaxTotalMs removes the limit in UPDATE_GROUP, where 0 keeps the current value. It is never stored.
const UnlimitedTotal uint64 = 1<<64 - 1

// Unit is the kind of value that a rule has.
type Unit uint8

const (
	Milliseconds Unit = iota
	Count
	Word   // an index into Rule.Words
	Switch // 0 or 1
	Bytes
	Moment // ms since 1970
)

// Rule describes one field of GroupRules. All generic handling of rules is driven by the table Rules: defaults, updates
// and validation (rules.go), log records and snapshot rows, the list of rules in requests, the command line, and the
// table in docs/reference/protocol-admin.md. The code that enforces a rule reads the field directly.
type Rule struct {
	Number  uint8  // identifies the rule in records and requests; never reused
	Name    string // name in errors and output
	Flag    string // flag of "leasemq group create", without the leading dashes
	Unit    Unit
	Words   []string // with the unit Word: the name of each value
	Default uint64   // 0 means no limit
	// Least and Most bound the valid values other than 0. GroupRules.Validate also checks rules against each other.
	Least, Most uint64
	// Unlimited is the value that means no limit, if that value is not 0.
	Unlimited uint64
	// Zero is the value with which an update sets the rule to 0, if that is allowed. It is never stored.
	Zero uint64
	// None is the text for the value 0. If it is empty, the text is "no limit".
	None string
	// Named means that the limit is enforced only in groups for which a request has set it.
	Named bool
	// Refused means that the rule is reserved, and that a request which sets it gets UNSUPPORTED.
	Refused bool
	Meaning string
	ruleField
}

// Rules lists all group rules, sorted by number, without gaps.
var Rules = []Rule{
	{
		Number: 1, Name: "invisible time", Flag: "invisible", Default: DefaultInvisibleMs, Least: MinInvisibleMs, Most: MaxInvisibleMs,
		Meaning:   "length of a lease, unless the consumer or the message sets one",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.InvisibleMs }),
	},
	{
		Number: 2, Name: "max invisible time", Flag: "max-invisible", Default: MaxInvisibleMs, Least: MinInvisibleMs, Most: MaxInvisibleMs,
		Meaning:   "maximum length of a lease or of one renewal",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.MaxInvisibleMs }),
	},
	{
		Number: 3, Name: "max renewals", Flag: "max-renewals", Unit: Count, Default: 3, Least: 1, Most: uint64(UnlimitedRenewals), Unlimited: uint64(UnlimitedRenewals),
		Meaning:   "maximum number of renewals per attempt",
		ruleField: numberField(func(r *GroupRules) *uint16 { return &r.MaxRenewals }),
	},
	{
		Number: 4, Name: "max total", Flag: "max-total", Least: MinInvisibleMs, Most: UnlimitedTotal, Zero: UnlimitedTotal,
		Meaning:   "maximum duration of an attempt, including renewals; a change applies only to new leases",
		ruleField: numberField(func(r *GroupRules) *uint64 { return &r.MaxTotalMs }),
	},
	{
		Number: 5, Name: "heartbeat interval", Flag: "heartbeat", Default: defaultHeartbeatMs, Least: MinHeartbeatMs, Most: MaxSessionTimeoutMs,
		Meaning:   "time between a consumer's heartbeats",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.HeartbeatMs }),
	},
	{
		Number: 6, Name: "session timeout", Flag: "session-timeout", Default: defaultSessionTimeoutMs, Least: MinSessionTimeoutMs, Most: MaxSessionTimeoutMs,
		Meaning:   "time without a heartbeat after which a session ends and its leases are released",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.SessionTimeoutMs }),
	},
	{
		Number: 7, Name: "back-off", Flag: "back-off", Unit: Word, Words: []string{"exponential", "none", "fixed", "levels"},
		Most: uint64(BackOffExponentialAgain), Zero: uint64(BackOffExponentialAgain),
		Meaning:   "how the wait before a retry grows",
		ruleField: numberField(func(r *GroupRules) *BackOff { return &r.BackOff }),
	},
	{
		Number: 8, Name: "back-off min", Flag: "back-off-min", Default: defaultBackOffMinMs, Least: 1, Most: MaxInvisibleMs,
		Meaning:   "first wait of the exponential back-off, or every wait of the fixed one",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.BackOffMinMs }),
	},
	{
		Number: 9, Name: "back-off max", Flag: "back-off-max", Default: defaultBackOffMaxMs, Least: 1, Most: MaxInvisibleMs,
		Meaning:   "longest wait of the exponential back-off",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.BackOffMaxMs }),
	},
	{
		Number: 10, Name: "max failures", Flag: "max-failures", Unit: Count, Default: 16, Least: 1, Most: math.MaxUint8, Unlimited: math.MaxUint8, Named: true,
		Meaning:   "number of failed attempts that makes a job dead",
		ruleField: numberField(func(r *GroupRules) *uint8 { return &r.MaxFailures }),
	},
	{
		Number: 11, Name: "max expiries", Flag: "max-expiries", Unit: Count, Default: 5, Least: 1, Most: math.MaxUint8, Unlimited: math.MaxUint8, Named: true,
		Meaning:   "number of expired leases that makes a job dead",
		ruleField: numberField(func(r *GroupRules) *uint8 { return &r.MaxExpiries }),
	},
	{
		Number: 12, Name: "max session losses", Flag: "max-session-losses", Unit: Count, Default: 3, Least: 1, Most: math.MaxUint8, Unlimited: math.MaxUint8, Named: true,
		Meaning:   "number of lost sessions that makes a job dead (above 2, only those in which it ran alone)",
		ruleField: numberField(func(r *GroupRules) *uint8 { return &r.MaxSessionLosses }),
	},
	{
		Number: 13, Name: "max in flight", Flag: "max-in-flight", Unit: Count, Default: MaxInFlightPerQueue, Least: 1, Most: MaxInFlightPerQueue,
		Meaning:   "maximum number of leased jobs per queue",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.MaxInFlight }),
	},
	{
		Number: 14, Name: "hold", Flag: "hold", Default: HoldForever, Least: MinHoldMs, Most: HoldForever, Unlimited: HoldForever,
		Meaning:   "time without a session after which retention may delete the group's unfinished jobs",
		ruleField: numberField(func(r *GroupRules) *uint64 { return &r.HoldMs }),
	},
	{
		Number: 15, Name: "ordered", Flag: "ordered", Unit: Switch, Most: 1,
		Meaning:   "run jobs with the same order key one at a time, in order",
		ruleField: boolField(func(r *GroupRules) *bool { return &r.Ordered }),
	},
	{
		Number: 16, Name: "assigned", Flag: "assigned", Unit: Switch, Most: 1,
		Meaning:   "assign each queue to one consumer, which reads it in order and commits offsets",
		ruleField: boolField(func(r *GroupRules) *bool { return &r.Assigned }),
	},
	{
		Number: 17, Name: "pause", Flag: "pause", Most: PauseForever, Unlimited: PauseForever, Zero: EndPause, None: "none",
		Meaning:   "deliver no jobs for this long, while leased jobs finish; 0 ends the pause",
		ruleField: numberField(func(r *GroupRules) *uint64 { return &r.PauseMs }),
	},
	{
		Number: 18, Name: "dead for", Flag: "dead-for", Default: defaultDeadForMs, Least: MinHoldMs, Most: HoldForever, Unlimited: HoldForever,
		Meaning:   "how long a dead job is kept, counted while the broker runs",
		ruleField: numberField(func(r *GroupRules) *uint64 { return &r.DeadForMs }),
	},
	{
		Number: 19, Name: "start", Flag: "from", Unit: Moment, Least: 1, Most: FromLatest, Unlimited: FromLatest, Zero: FromEarliest, None: "earliest",
		Meaning:   "where the group starts in a topic that it has not read; latest is the time of the command",
		ruleField: numberField(func(r *GroupRules) *uint64 { return &r.From }),
	},
	{
		Number: 20, Name: "unordered", Unit: Switch, Most: 1,
		Meaning:   "turns off the rule ordered",
		ruleField: boolField(func(r *GroupRules) *bool { return &r.Unordered }),
	},
	{
		Number: 21, Name: "on dead", Flag: "on-dead", Unit: Word, Words: []string{"free", "hold"}, Most: uint64(OnDeadFreeAgain), Zero: uint64(OnDeadFreeAgain),
		Meaning:   "in an ordered group, whether a dead job blocks its key until it is retried or dropped",
		ruleField: numberField(func(r *GroupRules) *OnDead { return &r.OnDead }),
	},
	{
		Number: 22, Name: "max per key", Flag: "max-per-key", Unit: Count, Least: 1, Most: uint64(UnlimitedPerKey), Zero: uint64(UnlimitedPerKey),
		Meaning:   "maximum number of leased jobs per order key, across all topics of the group",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.MaxPerKey }),
	},
	{
		Number: 23, Name: "max key rate", Flag: "max-key-rate", Unit: Count, Least: 1, Most: uint64(UnlimitedPerKey), Zero: uint64(UnlimitedPerKey),
		Meaning:   "maximum number of jobs per order key that start per --key-rate-per",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.MaxKeyRate }),
	},
	{
		Number: 24, Name: "unassigned", Unit: Switch, Most: 1,
		Meaning:   "turns off the rule assigned",
		ruleField: boolField(func(r *GroupRules) *bool { return &r.Unassigned }),
	},
	{
		Number: 25, Name: "move within", Flag: "move-within", Default: defaultMoveMs, Least: 100, Most: MaxInvisibleMs,
		Meaning:   "in an assigned group, how long a consumer has to give up a queue that is reassigned",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.MoveMs }),
	},
	{
		Number: 26, Name: "stalled after", Flag: "stalled-after", Default: defaultStalledMs, Least: 1000, Most: NeverStalled, Unlimited: NeverStalled,
		Meaning:   "time without a finished job or progress after which a handler and its consumer are stalled",
		ruleField: numberField(func(r *GroupRules) *uint64 { return &r.StalledMs }),
	},
	{
		Number: 27, Name: "on stalled", Flag: "on-stalled", Unit: Word, Words: []string{"mark", "release"}, Most: uint64(OnStalledMarkAgain), Zero: uint64(OnStalledMarkAgain),
		Meaning:   "whether a stalled consumer is only marked, or the jobs of its stalled handlers are also released",
		ruleField: numberField(func(r *GroupRules) *OnStalled { return &r.OnStalled }),
	},
	{
		Number: 28, Name: "max rate", Flag: "max-rate", Unit: Count, Least: 1, Most: uint64(UnlimitedRate),
		Unlimited: uint64(UnlimitedRate), Zero: uint64(UnlimitedRate),
		Meaning:   "maximum number of jobs that the whole group starts per --rate-per",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.MaxRate }),
	},
	{
		Number: 29, Name: "rate per", Flag: "rate-per", Default: DefaultRatePerMs, Least: 1000, Most: 30 * 24 * 60 * 60 * 1000,
		Meaning:   "period of --max-rate, over which the starts are evenly spaced",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.RatePerMs }),
	},
	{
		Number: 30, Name: "fair", Flag: "fair", Unit: Switch, Most: 1,
		Meaning:   "start the next job of the order key that has the fewest leased jobs",
		ruleField: boolField(func(r *GroupRules) *bool { return &r.Fair }),
	},
	{
		Number: 31, Name: "unfair", Unit: Switch, Most: 1,
		Meaning:   "turns off the rule fair",
		ruleField: boolField(func(r *GroupRules) *bool { return &r.Unfair }),
	},
	{
		Number: 32, Name: "key rate per", Flag: "key-rate-per", Default: DefaultRatePerMs, Least: 1000, Most: MaxKeyRatePerMs,
		Meaning:   "period of --max-key-rate, over which the starts of a key are evenly spaced",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.KeyRatePerMs }),
	},
	{
		Number: 33, Name: "keep results", Flag: "keep-results", Default: DefaultKeepResultsMs, Least: 1000, Most: HoldForever, Unlimited: HoldForever,
		Meaning:   "how long the result of a job is kept, counted while the broker runs; a shorter time also applies to stored results",
		ruleField: numberField(func(r *GroupRules) *uint64 { return &r.KeepResultsMs }),
	},
	{
		Number: 34, Name: "max running", Flag: "max-running", Unit: Count, Least: 1, Most: uint64(UnlimitedRunning),
		Unlimited: uint64(UnlimitedRunning), Zero: uint64(UnlimitedRunning),
		Meaning:   "maximum number of leased jobs of the whole group, across all its topics and consumers",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.MaxRunning }),
	},
	{
		Number: 35, Name: "burst", Flag: "burst", Unit: Count, Default: 1, Least: 1, Most: maxBurst,
		Meaning:   "number of jobs that --max-rate lets start at once after an idle time; 1 spaces all starts evenly",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.Burst }),
	},
	{
		Number: 36, Name: "key burst", Flag: "key-burst", Unit: Count, Default: 1, Least: 1, Most: maxBurst,
		Meaning:   "number of jobs that the rate of an order key lets start at once after an idle time; 1 spaces all starts evenly",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.KeyBurst }),
	},
	{
		Number: 37, Name: "budget", Flag: "budget", Unit: Count, Least: 1, Most: uint64(UnlimitedUnits),
		Unlimited: uint64(UnlimitedUnits), Zero: uint64(UnlimitedUnits),
		Meaning:   "maximum number of units, such as tokens, that the group's jobs book per --budget-per",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.Budget }),
	},
	{
		Number: 38, Name: "budget per", Flag: "budget-per", Default: DefaultRatePerMs, Least: 1000,
		Most: 30 * 24 * 60 * 60 * 1000, Meaning: "period of --budget",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.BudgetPerMs }),
	},
	{
		Number: 39, Name: "key budget", Flag: "key-budget", Unit: Count, Least: 1, Most: uint64(UnlimitedUnits),
		Unlimited: uint64(UnlimitedUnits), Zero: uint64(UnlimitedUnits),
		Meaning:   "maximum number of units that the jobs of each order key book per --key-budget-per",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.KeyBudget }),
	},
	{
		Number: 40, Name: "key budget per", Flag: "key-budget-per", Default: DefaultRatePerMs, Least: 1000,
		Most: MaxKeyRatePerMs, Meaning: "period of --key-budget",
		ruleField: numberField(func(r *GroupRules) *uint32 { return &r.KeyBudgetPerMs }),
	},
}

// ruleField reads and writes a field of GroupRules as a number.
type ruleField struct {
	get func(*GroupRules) uint64
	set func(*GroupRules, uint64)
	max uint64 // the largest value that the field can hold
}

func numberField[T ~uint8 | ~uint16 | ~uint32 | ~uint64](of func(*GroupRules) *T) ruleField {
	return ruleField{
		get: func(r *GroupRules) uint64 { return uint64(*of(r)) },
		set: func(r *GroupRules, v uint64) { *of(r) = T(v) },
		max: uint64(^T(0)),
	}
}

func boolField(of func(*GroupRules) *bool) ruleField {
	return ruleField{
		get: func(r *GroupRules) uint64 {
			if *of(r) {
				return 1
			}
			return 0
		},
		set: func(r *GroupRules, v uint64) { *of(r) = v != 0 },
		max: 1,
	}
}

// Get returns the rule's value in r.
func (x *Rule) Get(r *GroupRules) uint64 { return x.get(r) }

// Set sets the rule in r. It returns false and changes nothing if the field cannot hold the value.
func (x *Rule) Set(r *GroupRules, value uint64) bool {
	if value > x.max {
		return false
	}
	x.set(r, value)
	return true
}

// RuleNumbered returns the rule with the given number, or nil if this version does not know it.
func RuleNumbered(number uint8) *Rule {
	if number == 0 || int(number) > len(Rules) {
		return nil
	}
	return &Rules[number-1]
}

// RuleSet is a set of rules, by number.
type RuleSet uint64

// Has reports whether the set contains the rule with the given number.
func (s RuleSet) Has(number uint8) bool { return s>>number&1 != 0 }

// Names returns the set of the rules that are not zero in r.
func (r GroupRules) Names() (s RuleSet) {
	for i := range Rules {
		if x := &Rules[i]; x.get(&r) != 0 {
			s |= 1 << x.Number
		}
	}
	return s
}

// Text formats a value of the rule for people to read, for example "30s" or "no limit".
func (x *Rule) Text(value uint64) string {
	switch {
	case x.Unit == Moment:
		return x.textOfMoment(value)
	case x.Unit == Word && value < uint64(len(x.Words)):
		return x.Words[value]
	case x.Unit == Word:
		return "unknown"
	case value == 0 && x.None != "":
		return x.None
	case x.Unit == Switch && value != 0:
		return "yes"
	case x.Unit == Switch:
		return "no"
	case value != 0 && (value == x.Unlimited || value == x.Zero), value == 0 && x.Default == 0:
		return "no limit"
	case x.Unit == Milliseconds:
		return TextOfMs(value)
	}
	return strconv.FormatUint(value, 10)
}

// Shown is Text for a table of a group's rules. No flag accepts what it adds.
func (x *Rule) Shown(value uint64, source Source) string {
	if x == HoldRule && IsProvisional(value, source) {
		return x.Text(ProvisionalHoldMs) + ", until a worker joins"
	}
	return x.Text(value)
}

func (x *Rule) textOfMoment(ms uint64) string {
	switch ms {
	case 0, x.Zero:
		return x.None
	case x.Unlimited:
		return "latest"
	}
	return TextOfMoment(ms)
}

// TextOfMoment formats a time in ms since 1970 as RFC 3339 in UTC, for example 2026-12-24T18:00:00Z.
func TextOfMoment(ms uint64) string {
	return time.UnixMilli(int64(min(ms, MaxMomentMs))).UTC().Format(time.RFC3339Nano)
}

// TextOfMs formats a duration without trailing zero units, for example 2h instead of 2h0m0s.
func TextOfMs(ms uint64) string {
	text := (time.Duration(min(ms, math.MaxInt64/uint64(time.Millisecond))) * time.Millisecond).String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}
