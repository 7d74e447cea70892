package protocol

import (
	"math"
	"strconv"
	"strings"
	"time"
)

// GroupRules are the settings of a group. In CREATE_GROUP and UPDATE_GROUP a zero field means: the default, or what it
// was. Each field has a row in Rules, which has its default and its range.
type GroupRules struct {
	InvisibleMs      uint32 // default lease
	MaxInvisibleMs   uint32 // most per grant or renewal
	MaxRenewals      uint16 // UnlimitedRenewals: no limit
	MaxTotalMs       uint64 // cap on one grant with all its renewals; 0: none. UnlimitedTotal takes it away
	HeartbeatMs      uint32
	SessionTimeoutMs uint32
	BackOff          BackOff
	BackOffMinMs     uint32
	BackOffMaxMs     uint32
	MaxFailures      uint8
	MaxExpiries      uint8
	MaxSessionLosses uint8
	MaxInFlight      uint32 // leases per queue
	HoldMs           uint64 // how long the group holds data after its last session has ended. HoldForever: always
	Ordered          bool   // messages of one order key run one at a time, in order
	Assigned         bool   // each queue belongs to one session, which commits offsets
	PauseMs          uint64 // for how long from now its consumers get no message. PauseForever; EndPause: no longer
	DeadForMs        uint64 // how long its dead letters are kept. HoldForever: always
	From             uint64 // where it begins with a topic: ms since 1970; 0: with the first message. FromLatest; FromEarliest
	Unordered        bool   // asks UPDATE_GROUP to take Ordered away. The rules of a group never hold it
	OnDead           OnDead // what a dead letter of an ordered group does to its key
	MaxPerKey        uint32 // messages of one order key that run at once; 0: no limit. UnlimitedPerKey takes it away
	MaxKeyRate       uint32 // messages of one order key that start in a second; the same
	Unassigned       bool   // asks UPDATE_GROUP to take Assigned away. The rules of a group never hold it
	MoveMs           uint32 // how long a session may finish with a queue that another is to have
	StalledMs        uint64 // after how long without progress a session that holds messages is stalled. NeverStalled
	OnStalled        OnStalled
	MaxRate          uint32 // messages that the whole group starts in RatePerMs; 0: no limit. UnlimitedRate removes it
	RatePerMs        uint32 // the period of MaxRate
}

// UnlimitedRate in MaxRate asks for no limit in UPDATE_GROUP, where 0 keeps the current value. The rules of a group
// never hold it.
const UnlimitedRate uint32 = 1<<32 - 1

// NeverStalled in StalledMs: no session of the group counts as stalled.
const NeverStalled uint64 = 1<<64 - 1

// OnStalled says what becomes of the leases of a stalled session.
type OnStalled uint8

const (
	OnStalledMark    OnStalled = 0 // they stay
	OnStalledRelease OnStalled = 1 // others get the messages
	// OnStalledMarkAgain asks for OnStalledMark in UPDATE_GROUP, where 0 means: what it was.
	OnStalledMarkAgain OnStalled = 2
)

// FromLatest in From is the moment at which the request is decided; FromEarliest the first message, outright. The rules
// of a group hold neither.
const (
	FromLatest   uint64 = 1<<64 - 1
	FromEarliest uint64 = 1<<64 - 2
)

// OnDead says what a dead letter of an ordered group does to the messages of its key that come after it.
type OnDead uint8

const (
	OnDeadFree OnDead = 0 // they go on
	OnDeadHold OnDead = 1 // they wait until it is retried or dropped
	// OnDeadFreeAgain asks for OnDeadFree in UPDATE_GROUP, where 0 means: what it was.
	OnDeadFreeAgain OnDead = 2
)

// UnlimitedPerKey in MaxPerKey and MaxKeyRate asks for no limit in UPDATE_GROUP, where 0 means: what it was. The rules
// of a group never hold it.
const UnlimitedPerKey uint32 = 1<<32 - 1

// PauseForever in PauseMs is a pause that has no end; EndPause ends one. The rules of a group never hold EndPause.
const (
	PauseForever uint64 = 1<<64 - 1
	EndPause     uint64 = 1<<64 - 2
)

// HoldForever in HoldMs: what the group has not settled stays however long it has no session. In DeadForMs: dead
// letters stay until they are retried or dropped.
const HoldForever uint64 = 1<<64 - 1

// UnlimitedTotal in MaxTotalMs asks for no cap in UPDATE_GROUP, where 0 means: what it was. The rules of
// a group never hold it.
const UnlimitedTotal uint64 = 1<<64 - 1

// Unit says what the value of a rule is.
type Unit uint8

const (
	Milliseconds Unit = iota
	Count
	Word   // one of Rule.Words
	Switch // 0 or 1
	Bytes
	Moment // ms since 1970
)

// Rule describes one field of GroupRules. All that treats every rule alike goes by the table of them: defaults, updates
// and checks (rules.go), records of the log and rows of snapshots, the list of rules in requests, the command line, and
// the table in docs/reference/protocol-admin.md. What a rule does is decided by the field.
type Rule struct {
	Number  uint8  // names the rule in records and requests; never reused
	Name    string // for people
	Flag    string // of "leasemq group create", without dashes
	Unit    Unit
	Words   []string // of a Word, by value
	Default uint64   // 0: no limit
	// Least and Most are the legal values, beside 0. A rule may have a partner, too: see GroupRules.Validate.
	Least, Most uint64
	// Unlimited is the value for no limit, where that is not 0.
	Unlimited uint64
	// Zero is the value by which an update asks for 0, where that is legal. No group has it.
	Zero uint64
	// None is the text of 0, where that is no limit: "no limit" if it is empty.
	None string
	// Named: the limit is in force only in groups for which a request has named it.
	Named bool
	// Refused: no broker serves the rule yet.
	Refused bool
	Meaning string
	ruleField
}

// Rules is every rule, by number, without gaps.
var Rules = []Rule{
	{
		Number: 1, Name: "invisible time", Flag: "invisible", Default: DefaultInvisibleMs, Least: MinInvisibleMs, Most: MaxInvisibleMs,
		Meaning:   "length of a lease, unless the consumer or the message sets one",
		ruleField: at(func(r *GroupRules) *uint32 { return &r.InvisibleMs }),
	},
	{
		Number: 2, Name: "max invisible time", Flag: "max-invisible", Default: MaxInvisibleMs, Least: MinInvisibleMs, Most: MaxInvisibleMs,
		Meaning:   "maximum length of a lease or of one renewal",
		ruleField: at(func(r *GroupRules) *uint32 { return &r.MaxInvisibleMs }),
	},
	{
		Number: 3, Name: "max renewals", Flag: "max-renewals", Unit: Count, Default: 3, Least: 1, Most: uint64(UnlimitedRenewals), Unlimited: uint64(UnlimitedRenewals),
		Meaning:   "maximum number of renewals per attempt",
		ruleField: at(func(r *GroupRules) *uint16 { return &r.MaxRenewals }),
	},
	{
		Number: 4, Name: "max total", Flag: "max-total", Least: MinInvisibleMs, Most: UnlimitedTotal, Zero: UnlimitedTotal,
		Meaning:   "maximum duration of an attempt, including renewals; a change applies only to new leases",
		ruleField: at(func(r *GroupRules) *uint64 { return &r.MaxTotalMs }),
	},
	{
		Number: 5, Name: "heartbeat interval", Flag: "heartbeat", Default: defaultHeartbeatMs, Least: MinHeartbeatMs, Most: MaxSessionTimeoutMs,
		Meaning:   "time between a consumer's heartbeats",
		ruleField: at(func(r *GroupRules) *uint32 { return &r.HeartbeatMs }),
	},
	{
		Number: 6, Name: "session timeout", Flag: "session-timeout", Default: defaultSessionTimeoutMs, Least: MinSessionTimeoutMs, Most: MaxSessionTimeoutMs,
		Meaning:   "time without a heartbeat after which a session ends and its leases are released",
		ruleField: at(func(r *GroupRules) *uint32 { return &r.SessionTimeoutMs }),
	},
	{
		Number: 7, Name: "back-off", Flag: "back-off", Unit: Word, Words: []string{"exponential", "none", "fixed", "levels"},
		Most: uint64(BackOffExponentialAgain), Zero: uint64(BackOffExponentialAgain),
		Meaning:   "how the wait before a retry grows",
		ruleField: at(func(r *GroupRules) *BackOff { return &r.BackOff }),
	},
	{
		Number: 8, Name: "back-off min", Flag: "back-off-min", Default: defaultBackOffMinMs, Least: 1, Most: MaxInvisibleMs,
		Meaning:   "first wait of the exponential back-off, or every wait of the fixed one",
		ruleField: at(func(r *GroupRules) *uint32 { return &r.BackOffMinMs }),
	},
	{
		Number: 9, Name: "back-off max", Flag: "back-off-max", Default: defaultBackOffMaxMs, Least: 1, Most: MaxInvisibleMs,
		Meaning:   "longest wait of the exponential back-off",
		ruleField: at(func(r *GroupRules) *uint32 { return &r.BackOffMaxMs }),
	},
	{
		Number: 10, Name: "max failures", Flag: "max-failures", Unit: Count, Default: 16, Least: 1, Most: math.MaxUint8, Unlimited: math.MaxUint8, Named: true,
		Meaning:   "number of failed attempts that makes a job dead",
		ruleField: at(func(r *GroupRules) *uint8 { return &r.MaxFailures }),
	},
	{
		Number: 11, Name: "max expiries", Flag: "max-expiries", Unit: Count, Default: 5, Least: 1, Most: math.MaxUint8, Unlimited: math.MaxUint8, Named: true,
		Meaning:   "number of expired leases that makes a job dead",
		ruleField: at(func(r *GroupRules) *uint8 { return &r.MaxExpiries }),
	},
	{
		Number: 12, Name: "max session losses", Flag: "max-session-losses", Unit: Count, Default: 3, Least: 1, Most: math.MaxUint8, Unlimited: math.MaxUint8, Named: true,
		Meaning:   "number of lost sessions that makes a job dead",
		ruleField: at(func(r *GroupRules) *uint8 { return &r.MaxSessionLosses }),
	},
	{
		Number: 13, Name: "max in flight", Flag: "max-in-flight", Unit: Count, Default: MaxInFlightPerQueue, Least: 1, Most: MaxInFlightPerQueue,
		Meaning:   "maximum number of leased jobs per queue",
		ruleField: at(func(r *GroupRules) *uint32 { return &r.MaxInFlight }),
	},
	{
		Number: 14, Name: "hold", Flag: "hold", Default: defaultHoldMs, Least: MinHoldMs, Most: HoldForever, Unlimited: HoldForever,
		Meaning:   "how long unfinished jobs are protected from retention after the last session has ended",
		ruleField: at(func(r *GroupRules) *uint64 { return &r.HoldMs }),
	},
	{
		Number: 15, Name: "ordered", Flag: "ordered", Unit: Switch, Most: 1,
		Meaning:   "run jobs with the same order key one at a time, in order",
		ruleField: isSet(func(r *GroupRules) *bool { return &r.Ordered }),
	},
	{
		Number: 16, Name: "assigned", Flag: "assigned", Unit: Switch, Most: 1,
		Meaning:   "assign each queue to one consumer, which reads it in order and commits offsets",
		ruleField: isSet(func(r *GroupRules) *bool { return &r.Assigned }),
	},
	{
		Number: 17, Name: "pause", Flag: "pause", Most: PauseForever, Unlimited: PauseForever, Zero: EndPause, None: "none",
		Meaning:   "deliver no jobs for this long, while leased jobs finish; 0 ends the pause",
		ruleField: at(func(r *GroupRules) *uint64 { return &r.PauseMs }),
	},
	{
		Number: 18, Name: "dead for", Flag: "dead-for", Default: defaultDeadForMs, Least: MinHoldMs, Most: HoldForever, Unlimited: HoldForever,
		Meaning:   "how long a dead job is kept, counted while the broker runs",
		ruleField: at(func(r *GroupRules) *uint64 { return &r.DeadForMs }),
	},
	{
		Number: 19, Name: "start", Flag: "from", Unit: Moment, Least: 1, Most: FromLatest, Unlimited: FromLatest, Zero: FromEarliest, None: "earliest",
		Meaning:   "where the group starts in a topic that it has not read; latest is the time of the command",
		ruleField: at(func(r *GroupRules) *uint64 { return &r.From }),
	},
	{
		Number: 20, Name: "unordered", Unit: Switch, Most: 1,
		Meaning:   "turns off the rule ordered",
		ruleField: isSet(func(r *GroupRules) *bool { return &r.Unordered }),
	},
	{
		Number: 21, Name: "on dead", Flag: "on-dead", Unit: Word, Words: []string{"free", "hold"}, Most: uint64(OnDeadFreeAgain), Zero: uint64(OnDeadFreeAgain),
		Meaning:   "in an ordered group, whether a dead job blocks its key until it is retried or dropped",
		ruleField: at(func(r *GroupRules) *OnDead { return &r.OnDead }),
	},
	{
		Number: 22, Name: "max per key", Flag: "max-per-key", Unit: Count, Least: 1, Most: uint64(UnlimitedPerKey), Zero: uint64(UnlimitedPerKey),
		Meaning:   "maximum number of leased jobs per order key, across all topics of the group",
		ruleField: at(func(r *GroupRules) *uint32 { return &r.MaxPerKey }),
	},
	{
		Number: 23, Name: "max key rate", Flag: "max-key-rate", Unit: Count, Least: 1, Most: uint64(UnlimitedPerKey), Zero: uint64(UnlimitedPerKey),
		Meaning:   "maximum number of jobs per order key that start in one second",
		ruleField: at(func(r *GroupRules) *uint32 { return &r.MaxKeyRate }),
	},
	{
		Number: 24, Name: "unassigned", Unit: Switch, Most: 1,
		Meaning:   "turns off the rule assigned",
		ruleField: isSet(func(r *GroupRules) *bool { return &r.Unassigned }),
	},
	{
		Number: 25, Name: "move within", Flag: "move-within", Default: defaultMoveMs, Least: 100, Most: MaxInvisibleMs,
		Meaning:   "in an assigned group, how long a consumer has to hand over a queue",
		ruleField: at(func(r *GroupRules) *uint32 { return &r.MoveMs }),
	},
	{
		Number: 26, Name: "stalled after", Flag: "stalled-after", Default: defaultStalledMs, Least: 1000, Most: NeverStalled, Unlimited: NeverStalled,
		Meaning:   "time without a finished job or progress after which a consumer with leased jobs is stalled",
		ruleField: at(func(r *GroupRules) *uint64 { return &r.StalledMs }),
	},
	{
		Number: 27, Name: "on stalled", Flag: "on-stalled", Unit: Word, Words: []string{"mark", "release"}, Most: uint64(OnStalledMarkAgain), Zero: uint64(OnStalledMarkAgain),
		Meaning:   "whether a stalled consumer is only marked, or its leases are also released",
		ruleField: at(func(r *GroupRules) *OnStalled { return &r.OnStalled }),
	},
	{
		Number: 28, Name: "max rate", Flag: "max-rate", Unit: Count, Least: 1, Most: uint64(UnlimitedRate),
		Unlimited: uint64(UnlimitedRate), Zero: uint64(UnlimitedRate),
		Meaning:   "maximum number of jobs that the whole group starts per --rate-per",
		ruleField: at(func(r *GroupRules) *uint32 { return &r.MaxRate }),
	},
	{
		Number: 29, Name: "rate per", Flag: "rate-per", Default: 1000, Least: 1000, Most: 30 * 24 * 60 * 60 * 1000,
		Meaning:   "period of --max-rate, over which the starts are evenly spaced",
		ruleField: at(func(r *GroupRules) *uint32 { return &r.RatePerMs }),
	},
}

// ruleField reads and writes a field of GroupRules as a number.
type ruleField struct {
	get func(*GroupRules) uint64
	set func(*GroupRules, uint64)
	max uint64 // that the field can hold
}

func at[T ~uint8 | ~uint16 | ~uint32 | ~uint64](of func(*GroupRules) *T) ruleField {
	return ruleField{
		get: func(r *GroupRules) uint64 { return uint64(*of(r)) },
		set: func(r *GroupRules, v uint64) { *of(r) = T(v) },
		max: uint64(^T(0)),
	}
}

func isSet(of func(*GroupRules) *bool) ruleField {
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

// Get is the rule's value in r.
func (x *Rule) Get(r *GroupRules) uint64 { return x.get(r) }

// Set sets the rule in r. It is false when the field can't hold the value.
func (x *Rule) Set(r *GroupRules, value uint64) bool {
	if value > x.max {
		return false
	}
	x.set(r, value)
	return true
}

// RuleNumbered finds a rule by its number; nil: this version does not know it.
func RuleNumbered(number uint8) *Rule {
	if number == 0 || int(number) > len(Rules) {
		return nil
	}
	return &Rules[number-1]
}

// RuleSet is a set of rules, by number.
type RuleSet uint64

// Has tells whether the rule of that number is in the set.
func (s RuleSet) Has(number uint8) bool { return s>>number&1 != 0 }

// Names is the set of the rules that r names: those that are not zero.
func (r GroupRules) Names() (s RuleSet) {
	for i := range Rules {
		if x := &Rules[i]; x.get(&r) != 0 {
			s |= 1 << x.Number
		}
	}
	return s
}

// Text is a value of the rule as people read it, a time as "30s".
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

func (x *Rule) textOfMoment(ms uint64) string {
	switch ms {
	case 0, x.Zero:
		return x.None
	case x.Unlimited:
		return "latest"
	}
	return TextOfMoment(ms)
}

// TextOfMoment is a time, in ms since 1970, as 2026-12-24T18:00:00Z.
func TextOfMoment(ms uint64) string {
	return time.UnixMilli(int64(min(ms, MaxMomentMs))).UTC().Format(time.RFC3339Nano)
}

// TextOfMs is a length of time as people write it: 2h, not 2h0m0s.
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
