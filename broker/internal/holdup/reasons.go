// Package holdup decides why the jobs of a subscription do not start. It has the reasons, their texts (reasons.go), and
// the rules that lead from facts to reasons (rules.go). It reads no state and no clock: the callers gather the facts.
//
// Pops, waits, backlog reports and the demand all apply these rules, so a report names what a pop would meet. If jobs are
// ready and no reason applies, the workers are busy. Whether a particular job may start, for example by the order of its
// key, is decided in package pick.
package holdup

import (
	"iter"
	"strings"

	"github.com/leasemq/leasemq/protocol"
)

// Set is a set of reasons. Each of the constants is the set of one reason.
type Set uint32

// The reasons, the most decisive first. Their values are neither stored nor sent, so they may change.
const (
	Paused Set = 1 << iota
	NoConsumers
	Drain
	Disk
	Memory
	KeyMemory
	Unsettled
	BlockedLimit
	Rate
	Budget
	MaxRunning
	MaxInFlight
	Suspects
	SessionLeases
	KeyPaused
	KeyBudget
	Keys

	all Set = 1<<iota - 1
)

// Reason describes one reason. In its texts, protocol.GroupPlaceholder stands for the name of the group.
type Reason struct {
	Set      Set
	Cause    string // identifies it in JSON, and must never change
	Name     string // follows "held up by"
	Sentence string // follows "because"
	Remedy   string

	demand demandRule
}

// demandRule says which jobs count for the demand of a group while a reason applies to them.
type demandRule uint8

const (
	// countAll is for reasons that end soon or by more workers, and for those of rates, budgets, keys and
	// max-running, whose starts the demand counts one by one. A drain must not scale the workers to zero.
	countAll demandRule = iota
	countNone
	countRedeliveries
	countBehindCursor
	countOnePerQueue // some workers must stay, because only a success ends the reason
)

const group = protocol.GroupPlaceholder

var reasons = [...]Reason{{
	Set: Paused, Cause: "paused", Name: "a pause", demand: countNone,
	Sentence: "the group " + group + " is paused",
	Remedy:   "no job starts until the pause ends, or until leasemq group resume " + group,
}, {
	Set: NoConsumers, Cause: "no_consumers", Name: "no consumers",
	Sentence: "no worker is connected",
	Remedy:   "start the workers, or check their logs",
}, {
	Set: Drain, Cause: "drain", Name: "a drain",
	Sentence: "the broker is draining and delivers no jobs",
	Remedy:   "restart it, or run leasemq broker drain --cancel",
}, {
	Set: Disk, Cause: "disk", Name: "a full disk", demand: countOnePerQueue,
	Sentence: "the broker's disk is nearly full",
	Remedy:   "jobs start slowly while attempts keep failing, and not at all when the log has no room",
}, {
	Set: Memory, Cause: "memory", Name: "memory", demand: countRedeliveries,
	Sentence: "the group's retrying jobs fill their share of the broker's memory",
	Remedy:   "new jobs wait until some of them are done",
}, {
	Set: KeyMemory, Cause: "key_memory", Name: "the memory for keys", demand: countBehindCursor,
	Sentence: "the keys with recent starts or bookings fill the group's share of the broker's memory",
	Remedy:   "jobs with new keys wait until the periods of other keys end, or until the broker has more memory",
}, {
	Set: Unsettled, Cause: "unsettled", Name: "the limit on unsettled jobs",
	Sentence: "a queue has as many leased and retrying jobs as the broker allows",
	Remedy:   "new jobs wait until some are done, or until the broker gets a higher --limit unsettled",
}, {
	Set: BlockedLimit, Cause: "parked", Name: "the limit on blocked jobs",
	Sentence: "the broker has as many blocked jobs as it allows",
	Remedy:   "later jobs wait until some are delivered, or until the broker gets a higher --limit parked",
}, {
	Set: Rate, Cause: "rate", Name: "its rate",
	Sentence: "the group " + group + " starts jobs only as fast as --max-rate allows",
	Remedy:   "more workers do not help",
}, {
	Set: Budget, Cause: "budget", Name: "its budget",
	Sentence: "the group " + group + " starts jobs only as far as the rest of its --budget covers their bookings",
	Remedy:   "more workers do not help",
}, {
	Set: MaxRunning, Cause: "max_running", Name: "max running",
	Sentence: "the group " + group + " runs as many jobs as --max-running allows",
	Remedy:   "more workers do not help",
}, {
	Set: MaxInFlight, Cause: "max_in_flight", Name: "max in flight", demand: countNone,
	Sentence: "a queue has as many leases as --max-in-flight allows",
	Remedy:   "more workers do not help",
}, {
	Set: Suspects, Cause: "suspects", Name: "suspects",
	Sentence: "jobs that lost their worker twice must run alone in a consumer",
	Remedy:   "more consumers run more of them at once",
}, {
	Set: SessionLeases, Cause: "session_leases", Name: "the limit on a consumer's leases",
	Sentence: "every consumer has as many leases as the broker allows",
	Remedy:   "start more consumers, or give the broker a higher --limit session-leases",
}, {
	Set: KeyPaused, Cause: "key_paused", Name: "the pause of a key",
	Sentence: "the order key is paused",
	Remedy:   "see leasemq group keys " + group,
}, {
	Set: KeyBudget, Cause: "key_budget", Name: "the budget of a key",
	Sentence: "the rest of the order key's budget does not cover another job",
	Remedy:   "see leasemq group keys " + group,
}, {
	Set: Keys, Cause: "keys", Name: "key limits",
	Sentence: "jobs are blocked by the order or the limit of their keys",
	Remedy:   "see leasemq group keys " + group,
}}

// Has reports whether s has any of the reasons in other.
func (s Set) Has(other Set) bool { return s&other != 0 }

// All yields the reasons in s, the most decisive first.
func (s Set) All() iter.Seq[*Reason] {
	return func(yield func(*Reason) bool) {
		for i := 0; s != 0 && i < len(reasons); i++ {
			if s.Has(reasons[i].Set) && !yield(&reasons[i]) {
				return
			}
		}
	}
}

// First returns the most decisive reason in s, or nil if s is empty.
func (s Set) First() *Reason {
	for r := range s.All() {
		return r
	}
	return nil
}

// String returns the causes of the reasons, separated by commas.
func (s Set) String() string {
	var causes []string
	for r := range s.All() {
		causes = append(causes, r.Cause)
	}
	return strings.Join(causes, ", ")
}

// Text returns the sentence and the remedy.
func (r *Reason) Text() string { return r.Sentence + "; " + r.Remedy }
