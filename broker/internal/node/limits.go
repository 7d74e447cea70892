package node

import (
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/broker/internal/stats"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Limits bound what the broker holds. Package broker repeats the fields and documents them (broker/options.go).
type Limits struct {
	Topics           int
	Groups           int
	Schedules        int
	Queues           int
	Cursors          int
	Sessions         int
	LeasesPerSession int
	UnsettledQueue   int
	Unsettled        int
	Parked           int
	Delayed          int
	UniqueKeys       int
	DeadLetters      int
	Producers        int
	Sequences        int
	UnreadBytes      int
	OutputBytes      int
	MaxBodyBytes     int
	CreditBytes      int
	Steps            int
}

// limit is a limit that the operator can set by its name.
type limit struct {
	name        string
	value       func(*Limits) *int
	usual, most int
	least       int // 0 means 1
}

const (
	minUnreadBytes = 16 << 20
	maxUnreadBytes = 1<<31 - 1
)

var limitTable = []limit{
	{"topics", func(l *Limits) *int { return &l.Topics }, 10_000, 10_000, 0},
	{"groups", func(l *Limits) *int { return &l.Groups }, 10_000, 10_000, 0},
	{"schedules", func(l *Limits) *int { return &l.Schedules }, 10_000, 10_000, 0},
	{"queues", func(l *Limits) *int { return &l.Queues }, 65_536, 65_536, 0},
	{"cursors", func(l *Limits) *int { return &l.Cursors }, 1 << 20, 1 << 20, 0},
	{"sessions", func(l *Limits) *int { return &l.Sessions }, 200_000, 200_000, 0},
	{"session-leases", func(l *Limits) *int { return &l.LeasesPerSession }, 4096, 4096, 0},
	{"unsettled", func(l *Limits) *int { return &l.Unsettled }, 32 << 20, 1 << 30, 0},
	{"parked", func(l *Limits) *int { return &l.Parked }, 64 << 20, 1 << 30, 0},
	{"delayed", func(l *Limits) *int { return &l.Delayed }, 256 << 20, 1 << 30, 0},
	{"dead-letters", func(l *Limits) *int { return &l.DeadLetters }, 16 << 20, 1 << 30, 0},
	{"steps", func(l *Limits) *int { return &l.Steps }, 16 << 20, 1 << 30, 0},
	{"unique-keys", func(l *Limits) *int { return &l.UniqueKeys }, 32 << 20, 1 << 30, 0},
	{"producers", func(l *Limits) *int { return &l.Producers }, 16 << 20, 1 << 30, 0},
	{"sequences", func(l *Limits) *int { return &l.Sequences }, 64 << 20, 1 << 30, 0},
	{"unread", func(l *Limits) *int { return &l.UnreadBytes }, defaultUnreadBytes(os.DirFS("/")), maxUnreadBytes, minUnreadBytes},
	{"output", func(l *Limits) *int { return &l.OutputBytes }, 256 << 20, 1<<31 - 1, 1 << 20},
}

// defaultUnreadBytes returns the default of UnreadBytes on the machine with the file system root. It ignores
// memory.high, because a process can exceed that, and this limit closes connections.
func defaultUnreadBytes(root fs.FS) int {
	memory := stats.ReadMemory(root).MaxBytes
	if memory == 0 {
		return 512 << 20
	}
	return int(min(max(memory/32, 64<<20), 1<<30))
}

// LimitNames returns the names that Limits.Set accepts.
func LimitNames() (names []string) {
	for i := range limitTable {
		names = append(names, limitTable[i].name)
	}
	return names
}

// Set sets the named limit. It returns an error if the name is unknown or n is out of range.
func (l *Limits) Set(name string, n int) error {
	for i := range limitTable {
		if x := &limitTable[i]; x.name == name {
			if least := max(x.least, 1); n < least || n > x.most {
				return fmt.Errorf("%s is a number from %d to %d", name, least, x.most)
			}
			*x.value(l) = n
			return nil
		}
	}
	return fmt.Errorf("no limit has the name %q; there are %s", name, strings.Join(LimitNames(), ", "))
}

// Named returns the value of a limit from LimitNames. 0 stands for the default.
func (l Limits) Named(name string) int {
	for i := range limitTable {
		if limitTable[i].name == name {
			return *limitTable[i].value(&l)
		}
	}
	return 0
}

// LimitBounds returns the minimum, the default and the maximum of a limit from LimitNames.
func LimitBounds(name string) (least, usual, most int) {
	for i := range limitTable {
		if x := &limitTable[i]; x.name == name {
			return max(x.least, 1), x.usual, x.most
		}
	}
	return 0, 0, 0
}

func (l Limits) withDefaults() Limits {
	for i := range limitTable {
		setLimit(limitTable[i].value(&l), limitTable[i].usual, limitTable[i].most)
	}
	setLimit(&l.UnsettledQueue, l.Unsettled, l.Unsettled)
	setLimit(&l.MaxBodyBytes, 4<<20, 4<<20)
	setLimit(&l.CreditBytes, 4<<20, 4<<20)
	return l
}

func setLimit(v *int, usual, most int) {
	if *v <= 0 {
		*v = usual
	}
	*v = min(*v, most)
}

// fit lowers the limits that determine the size of a record, so that no record exceeds maxRecord bytes.
func (l *Limits) fit(maxRecord int) {
	const overhead = codec.HeaderBytes + codec.DelayedAssignedBytes + 64
	l.LeasesPerSession = max(1, min(l.LeasesPerSession, (maxRecord-overhead)/32))
	l.MaxBodyBytes = max(0, min(l.MaxBodyBytes, maxRecord-overhead-4*protocol.MaxFieldBytes-codec.MaxPropertyBytes))
}

// SmallRecordBytes is an upper bound for a record that holds no message and no list.
const SmallRecordBytes = 4 << 10

// SettleBytes is the most that settling one lease appends, which happens when its receipt needs its own record.
const SettleBytes = 128

// EntriesPerHold bounds the work of one step under the lock, such as deciding a batch of requests or ending sessions.
// An entry is a message, lease or waiting pop that changes. Work whose size depends on the state is added to
// Reader.EntriesHandled where it is done.
const EntriesPerHold = 1000

// LooksPerEntry is how many queues or topics can be inspected for the cost of one entry.
const LooksPerEntry = 8

// StepsAreCrowded reports whether the remaining room for steps is left to the jobs that have started, and to their children.
func (rd *Reader) StepsAreCrowded() bool { return rd.State.Steps.Len() > rd.Limits.Steps/2 }

// AtLimit returns the refusal of a request that exceeds the named limit. what describes the problem.
func AtLimit(what, name string, most int) *protocol.RequestError {
	return request.Refusal(protocol.LimitExceeded, uint64(most), fmt.Sprintf("%s (--limit %s=%d)", what, name, most))
}

// warnLimitEvery is how often the log repeats that a limit is reached.
const warnLimitEvery = time.Minute

// WarnLimit logs that a limit is reached, at most once per warnLimitEvery for each name.
func (nd *Node) WarnLimit(name string, why *protocol.RequestError, where ...any) {
	nowMs := nd.Lease.Now()
	if last, warned := nd.limitWarnedMs[name]; warned && nowMs-last < warnLimitEvery.Milliseconds() {
		return
	}
	if nd.limitWarnedMs == nil {
		nd.limitWarnedMs = map[string]int64{}
	}
	nd.limitWarnedMs[name] = nowMs
	nd.Later(func() { nd.Logger.Warn("a limit is reached: "+why.Message, where...) })
}

// limitStats adds the limits that can be set.
func (nd *Node) limitStats(add func(string, uint64)) {
	for i := range limitTable {
		add("limit_"+strings.ReplaceAll(limitTable[i].name, "-", "_"), uint64(*limitTable[i].value(&nd.Limits)))
	}
}
