package broker

import (
	"fmt"
	"strings"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Limits are the counts that the engine keeps within. Zero fields take the default. They are looked at before a
// record is written and never when one is applied, so a directory opens whole whatever they were before.
type Limits struct {
	Topics           int // 10,000
	Groups           int // 10,000
	Queues           int // 65,536 in all topics
	Cursors          int // 1 M: queues times the groups that read them
	Sessions         int // 200,000
	LeasesPerSession int // 4,096, so that the record that ends a session is bounded
	UnsettledQueue   int // of a queue and group, leased or waiting: no limit but that of all
	Unsettled        int // 32 M of all queues and groups; one may have as many as are still free
	Parked           int // 64 M that wait for their keys in all groups; those behind them wait until some were given out
	Delayed          int // 256 M pending delayed messages of all topics; one may have as many as are still free
	UniqueKeys       int // 32 M of all topics; one may have as many as are still free
	DeadLetters      int // 16 M of all groups: those that fail beyond are given out for ever
	Producers        int // 16 M that have sent within 15 minutes
	Sequences        int // 64 M messages of producers that are recognised when they come again
	UnreadBytes      int // of memory for what connections do not read, or send only half: 1/32 of the memory, 64 MiB to 1 GiB
	MaxBodyBytes     int // 4 MiB: one message as stored
	CreditBytes      int // 4 MiB of unanswered request bytes a connection, and as many of requests of sessions
}

// limit is a limit that the operator can set by its name.
type limit struct {
	name        string
	value       func(*Limits) *int
	usual, most int
	least       int // 0: 1
}

const (
	leastUnread = 16 << 20
	mostUnread  = 1<<31 - 1
)

var limits = []limit{
	{"topics", func(l *Limits) *int { return &l.Topics }, 10_000, 10_000, 0},
	{"groups", func(l *Limits) *int { return &l.Groups }, 10_000, 10_000, 0},
	{"queues", func(l *Limits) *int { return &l.Queues }, 65_536, 65_536, 0},
	{"cursors", func(l *Limits) *int { return &l.Cursors }, 1 << 20, 1 << 20, 0},
	{"sessions", func(l *Limits) *int { return &l.Sessions }, 200_000, 200_000, 0},
	{"session-leases", func(l *Limits) *int { return &l.LeasesPerSession }, 4096, 4096, 0},
	{"unsettled", func(l *Limits) *int { return &l.Unsettled }, 32 << 20, 1 << 30, 0},
	{"parked", func(l *Limits) *int { return &l.Parked }, 64 << 20, 1 << 30, 0},
	{"delayed", func(l *Limits) *int { return &l.Delayed }, 256 << 20, 1 << 30, 0},
	{"dead-letters", func(l *Limits) *int { return &l.DeadLetters }, 16 << 20, 1 << 30, 0},
	{"unique-keys", func(l *Limits) *int { return &l.UniqueKeys }, 32 << 20, 1 << 30, 0},
	{"producers", func(l *Limits) *int { return &l.Producers }, 16 << 20, 1 << 30, 0},
	{"sequences", func(l *Limits) *int { return &l.Sequences }, 64 << 20, 1 << 30, 0},
	{"unread", func(l *Limits) *int { return &l.UnreadBytes }, usualUnread(memoryBytes()), mostUnread, leastUnread},
}

// usualUnread is the default of UnreadBytes where there is so much memory; 0: nobody knows.
func usualUnread(memory uint64) int {
	if memory == 0 {
		return 512 << 20
	}
	return int(min(max(memory/32, 64<<20), 1<<30))
}

// LimitNames are the names that Limits.Set takes.
func LimitNames() (names []string) {
	for i := range limits {
		names = append(names, limits[i].name)
	}
	return names
}

// Set sets the limit of a name. The error says what is wrong with the name or the number.
func (l *Limits) Set(name string, n int) error {
	for i := range limits {
		if x := &limits[i]; x.name == name {
			if least := max(x.least, 1); n < least || n > x.most {
				return fmt.Errorf("%s is a number from %d to %d", name, least, x.most)
			}
			*x.value(l) = n
			return nil
		}
	}
	return fmt.Errorf("no limit has the name %q; there are %s", name, strings.Join(LimitNames(), ", "))
}

// Named returns the limit of a name of LimitNames; 0: the default.
func (l Limits) Named(name string) int {
	for i := range limits {
		if limits[i].name == name {
			return *limits[i].value(&l)
		}
	}
	return 0
}

// LimitBounds are the least, the default and the most of the limit of a name of LimitNames.
func LimitBounds(name string) (least, usual, most int) {
	for i := range limits {
		if x := &limits[i]; x.name == name {
			return max(x.least, 1), x.usual, x.most
		}
	}
	return 0, 0, 0
}

func (l Limits) withDefaults() Limits {
	for i := range limits {
		setLimit(limits[i].value(&l), limits[i].usual, limits[i].most)
	}
	setLimit(&l.UnsettledQueue, l.Unsettled, l.Unsettled)
	setLimit(&l.MaxBodyBytes, 4<<20, 4<<20)
	setLimit(&l.CreditBytes, 4<<20, 4<<20)
	return l
}

// Limits are those in force.
func (e *Engine) Limits() Limits {
	sec := e.enter()
	defer sec.leave()
	return sec.limits
}

func setLimit(v *int, usual, most int) {
	if *v <= 0 {
		*v = usual
	}
	*v = min(*v, most)
}

// fit lowers what one record must hold to the longest record of the log.
func (l *Limits) fit(maxRecord int) {
	const overhead = codec.HeaderBytes + codec.DelayedAssignedBytes + 64
	l.LeasesPerSession = max(1, min(l.LeasesPerSession, (maxRecord-overhead)/32))
	l.MaxBodyBytes = max(0, min(l.MaxBodyBytes, maxRecord-overhead-4*protocol.MaxFieldBytes-codec.MaxPropertyBytes))
}

// Worst cases in log bytes, for the check against the ring that comes before everything else.
const (
	// defaultQueues is the number of queues of a topic made on first use.
	defaultQueues = 8

	// A pop may make a topic and a subscription of 1,024 queues, grant runs of maxGrantRuns, and give back the 256
	// leases of an answer that was lost.
	maxGrantRuns   = 512
	worstPop       = 64 << 10
	worstSmall     = 4 << 10
	worstSessionID = 160 << 10 // a SESSION_END of 4,096 leases, 30 bytes each, and a start
	perSettle      = 128       // an own record for each receipt at worst
	perChange      = 272       // with a record of its own for its checkpoint
	perReclaim     = 128       // the same

	// What one hold of the section may do is bounded, so that nobody waits long for it. A SEND, and a REGISTER with
	// receipts, are not split: they have up to 4,096 entries. A request that looks at everything has a hold to itself
	// (requestType.alone). What is done to a whole topic or group has no bound: deleting, emptying, a reset, another
	// filter. Its leases and waiting pops are handled in one hold.

	// sectionEntries is how many entries one step of a hold handles: its requests, the sessions that it ends, the
	// queues that it shares out. An entry is a message, a lease or a waiting pop that changes. Work that only the state
	// tells of is added to section.done where it is done.
	sectionEntries = 1000
	// sessionWeight is what the end of a session counts, beside its leases, waiting pops and shares.
	sessionWeight = 4
	// looksPerEntry is how many queues or topics that are only looked at count as one entry.
	looksPerEntry = 8
	// expireSlice is how many timers one hold of the section handles.
	expireSlice = 1000
	// skipSlice is how many offsets one pop may pass over by its filter in one hold.
	skipSlice = 4096
	// serveSlice is how many messages one hold of the section grants to parked pops.
	serveSlice = 4096
	// While much is unread a pop counts popWeight beside its messages, and both count congestedWeight times.
	popWeight, congestedWeight = 8, 16

	// dispatchSlice is how many runs of messages one hold makes visible.
	dispatchSlice = 16 << 10
	// roomyWaiters is how many parked pops of a connection keep the memory for the rows of their answer.
	roomyWaiters = 64

	// spanFactor: a read that spans other records is worth it up to this many times the useful bytes.
	spanFactor = 8
	maxSpan    = 2 << 20
)
