package codec

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"flag"
	"fmt"
	"os"
	"reflect"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "write testdata/records.txt")

const goldenFile = "testdata/records.txt"

const goldenHead = `# Golden vectors of the on-disk format: bytes that this version wrote once and every later one must read, and must
# write the same. Changing one is changing the format. After the name, lines that begin with # list the values.
`

// vector is something stored, with its bytes.
type vector struct {
	name  string
	value any
	bytes []byte
	// read checks that bytes which were stored once mean value.
	read func(t *testing.T, b []byte)
	// loose: bytes that mean the same may be written differently by another version (compression).
	loose bool
}

func goldenMessage() Message {
	return Message{
		RawBytes: 4, DeliverAt: 0x0102030405060708, Delayed: true, Calendar: true,
		ProducerID: 0x1112131415161718, Sequence: 0x2122232425262728,
		Tag: "tag", Key: "the key", OrderKey: "order-9", UniqueKey: "unique",
		Properties: []Property{{"trace", "00-ab"}, {"empty", ""}}, Body: []byte("body"),
	}
}

func recordVector(name string, h Header, assigned, payload []byte) vector {
	b := sealed(&h, assigned, payload)
	return vector{name: name, value: h, bytes: b, read: func(t *testing.T, b []byte) {
		got, gotAssigned, gotPayload, err := ReadRecord(b)
		if err != nil || got != h || !bytes.Equal(gotAssigned, assigned) || !bytes.Equal(gotPayload, payload) {
			t.Errorf("it means %+v, %x, %x, %v", got, gotAssigned, gotPayload, err)
		}
	}}
}

func messageVector(name string, m Message) vector {
	b, err := m.Append(nil)
	if err != nil {
		panic(err)
	}
	return vector{name: name, value: m, bytes: b, read: func(t *testing.T, b []byte) {
		var v View
		if err := v.Parse(b); err != nil {
			t.Fatal(err)
		}
		if got := v.Message(); !reflect.DeepEqual(got, m) {
			t.Errorf("it means %+v", got)
		}
	}}
}

func bodyVector(name string, c Compression) vector {
	body := repetitive(300)
	m := Message{Body: body}
	if err := m.Compress(c); err != nil || m.Compression != c {
		panic(name)
	}
	return vector{name: name, value: string(body), bytes: m.Body, loose: true, read: func(t *testing.T, b []byte) {
		m := Message{Compression: c, RawBytes: uint32(len(body)), Body: b}
		if got, err := m.Decompress(); err != nil || !bytes.Equal(got, body) {
			t.Errorf("it means %q, %v", got, err)
		}
	}}
}

func stateVector(name string, m stateRecord) vector {
	return vector{name: name, value: m, bytes: m.Append(nil), read: func(t *testing.T, b []byte) {
		got := like(m)
		if err := got.Decode(b); err != nil || !same(got, m) {
			t.Errorf("it means %+v, %v", got, err)
		}
	}}
}

// vectors is every layout of the format, with values that show where each field lies.
func vectors() []vector {
	m := goldenMessage()
	payload, err := m.Append(nil)
	if err != nil {
		panic(err)
	}
	place := MessagePlace{
		Topic: 0x01020304, Queue: 0x0506, Offset: 0x08090a0b0c0d0e0f, TagHash: TagHash(m.Tag),
		ID: NewMessageID(0x11121314, 0x18191a1b1c1d1e1f),
	}
	assigned := make([]byte, MessageAssignedBytes)
	place.Put(assigned)
	header := Header{
		Type: TypeMessage, Epoch: 0x21222324, Position: 0x28292a2b2c2d2e20,
		LeaseMs: 0x3132333435363738, WallMs: 0x4142434445464748, Synced: 0x5152535455565758,
	}
	moved := header
	moved.Type, moved.WallMs, moved.BornMs = TypeCopy, header.WallMs+1, header.WallMs
	epoch := header
	epoch.Type = TypeEpoch
	delayedPlace := DelayedPlace{
		Topic: 0x01020304, Queue: 0x0506, Kind: DelayCalendar, Number: 0x08090a0b0c0d0e0f, TagHash: TagHash(m.Tag),
		ID: NewMessageID(0x11121314, 0x18191a1b1c1d1e1f), DueMs: 0x6162636465666768, Replaces: 0x7172737475767778,
		From: 0x8182838485868788,
	}
	delayedAssigned := make([]byte, DelayedAssignedBytes)
	delayedPlace.Put(delayedAssigned)
	delayed := header
	delayed.Type, delayed.BornMs = TypeDelayed, header.WallMs-1
	release := []ReleaseEntry{
		{Sub: 0x01020304, Queue: 0x0506, Offset: 0x0708090a0b0c0d0e, Token: 0x1112131415161718, AtMs: 0x2122232425262728},
		{Sub: 1, Queue: 2, Offset: 3, Token: 4, AtMs: 5},
	}
	return []vector{
		recordVector("record without a payload", epoch, nil, nil),
		recordVector("record of a message", header, assigned, payload),
		recordVector("record of a message that was copied forward", moved, assigned, payload),
		{name: "assigned fields of a message", value: place, bytes: assigned, read: func(t *testing.T, b []byte) {
			if got := ParseMessagePlace(b); got != place {
				t.Errorf("it means %+v", got)
			}
		}},
		recordVector("record of a delayed message", delayed, delayedAssigned, payload),
		{name: "assigned fields of a delayed message", value: delayedPlace, bytes: delayedAssigned, read: func(t *testing.T, b []byte) {
			if got := ParseDelayedPlace(b); got != delayedPlace {
				t.Errorf("it means %+v", got)
			}
		}},
		messageVector("message with everything", m),
		messageVector("message with nothing", Message{}),
		messageVector("message of a producer", Message{ProducerID: 7, Sequence: 8, RawBytes: 1, Body: []byte("b")}),
		messageVector("message that says it is compressed", Message{Compression: Zstd, RawBytes: 0x00010203, Body: []byte{0xfe, 0xff}}),
		bodyVector("body compressed by zstd", Zstd),
		bodyVector("body compressed by s2", S2),
		stateVector("TOPIC", &Topic{Op: OpUpdate, ID: 0x01020304, Queues: 0x0506, UniqueKeyMs: 0x11121314, Name: []byte("orders")}),
		stateVector("RETAIN", &Retain{LogStart: 0x0102030405060708, Queues: []QueueBegin{
			{Topic: 0x11121314, Queue: 0x1516, Begin: 0x2122232425262728}, {Topic: 1, Queue: 2, Begin: 3},
		}}),
		stateVector("GROUP", &Group{Op: OpCreate, ID: 0x01020304, Name: []byte("billing"), Rules: Rules{
			InvisibleMs: 0x11121314, MaxInvisibleMs: 0x21222324, MaxRenewals: 0x3132, MaxTotalMs: 0x4142434445464748,
			HeartbeatMs: 0x51525354, SessionTimeoutMs: 0x61626364, BackOff: 0x71, BackOffMinMs: 0x81828384,
			BackOffMaxMs: 0x91929394, MaxFailures: 0xa1, MaxExpiries: 0xb1, MaxSessionLosses: 0xc1, MaxInFlight: 0xd1d2d3d4, HoldMs: 0xe1e2e3e4e5e6e7e8,
		}}),
		stateVector("SUBSCRIBE", &Subscribe{
			Sub: 0x01020304, Group: 0x11121314, Topic: 0x21222324,
			Filter: []uint64{0x3132333435363738}, Starts: []uint64{0x4142434445464748, 0},
		}),
		stateVector("GRANT", &Grant{
			Sub: 0x01020304, Number: 0x11121314, Session: 0x2122232425262728, DeadlineMs: 0x3132333435363738,
			PopSequence: 0x4142434445464748, PopSlot: 0x0f, Lost: true, Runs: []GrantRun{
				{Queue: 0x5152, Kind: RunNew, Count: 0x61626364, Offset: 0x7172737475767778},
				{Kind: RunAgain, Count: 1, Offset: 2},
				{Kind: RunSkipped, Count: 3, Offset: 4},
				{Kind: RunKnown, Count: 5, Offset: 6},
				{Kind: RunReclaimed, Count: 7, Offset: 8},
			},
		}),
		stateVector("SETTLE", &Settle{Sub: 0x01020304, Session: 0x1112131415161718, Runs: []SettleRun{
			{Queue: 0x2122, Lost: true, Count: 0x31323334, Offset: 0x4142434445464748, Token: 0x5152535455565758},
			{Queue: 1, Count: 2, Offset: 3, Token: 4},
		}}),
		stateVector("CHANGE", &Change{Sub: 0x01020304, Session: 0x1112131415161718, Entries: []ChangeEntry{
			{Queue: 0x2122, Kind: ChangeRenewed, Lost: true, Ordinal: 0x31323334, Offset: 0x4142434445464748, Token: 0x5152535455565758, AtMs: 0x6162636465666768},
			{Kind: ChangeShortened, Ordinal: 1}, {Kind: ChangeReleased, Ordinal: 2}, {Kind: ChangeFailed, Ordinal: 3}, {Kind: ChangePostponed, Ordinal: 4}, {Kind: ChangeTaken},
		}}),
		stateVector("EXPIRE", &Expire{Entries: release}),
		stateVector("ABANDON", &Abandon{Entries: release}),
		stateVector("UNREADABLE", &Unreadable{Sub: 0x01020304, Queue: 0x0506, Offset: 0x0708090a0b0c0d0e, Token: 0x1112131415161718}),
		stateVector("SESSION_START", &SessionStart{
			Session: 0x0102030405060708, Group: 0x11121314, Nonce: [16]byte{0xf0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 0xff},
			ConsumerID: []byte("host-3"), ClientInfo: []byte("shop/1.4"),
		}),
		stateVector("SESSION_END", &SessionEnd{Session: 0x0102030405060708, Cause: EndFenced, Releases: release}),
		stateVector("FIRE", &Fire{
			Previous: 0x0102030405060708,
			Runs: []FireRun{
				{Topic: 0x11121314, Queue: 0x2122, Kind: DelayCalendar, Dropped: true, Count: 0x31323334, Offset: 0x4142434445464748},
				{Topic: 1, Queue: 2, Count: 3, Offset: 4},
			},
			Entries: []FireEntry{
				{
					Number: 0x5152535455565758, DueMs: 0x6162636465666768, Position: 0x7172737475767778,
					TagHash: 0x8182838485868788, OrderHash: 0x9192939495969798, Size: 0xa1a2a3a4, Mark: 0xb1b2b3b4,
				},
				{Number: 1, DueMs: 2, Position: 3, TagHash: 4, OrderHash: 5, Size: 6, Mark: 7},
			},
		}),
		stateVector("RECALL", &Recall{
			Number: 0x0102030405060708, Position: 0x1112131415161718, Size: 0x21222324, Topic: 0x31323334,
			UniqueKey: [2]uint64{0x4142434445464748, 0x5152535455565758},
		}),
		stateVector("WALL_CLOCK", &WallClock{AheadMs: 0x0102030405060708, Boot: [16]byte{0xf0, 15: 0xff}, BootMs: 0x1112131415161718}),
		stateVector("FORGET", &Forget{Chunks: 0x01020304}),
		stateVector("ANSWERED", &Answered{Producer: 0x0102030405060708, Sequence: 0x1112131415161718}),
		stateVector("SITE", &Site{
			Number: 1, Successor: 2, Final: 3, Claim: 4, GraceEndMs: 5, Standbys: []SiteStandby{{6, 7, 8}}, Told: []uint64{6},
		}),
		stateVector("OTHER_SITES", &OtherSites{
			StoppedAtMs: 1, StoppedBy: []byte("10.0.0.2"), Earlier: []SiteAddress{{true, []byte("main:7651"), []byte("mq")}},
		}),
		stateVector("TASK_GROUPS", &TaskGroups{Topic: 1, TagHash: 0x0102030405060708, Groups: []uint32{2, 3}}),
		stateVector("UNIQUE_RULE", &UniqueRule{Topic: 1, Removed: true, Until: 2, ForMs: 3, Tag: []byte("mail")}),
		stateVector("ATTEMPTS", &Attempts{
			End: AttemptFailed, Print: 0x0102030405060708, Session: 0x1112131415161718, Consumer: []byte("host-3"), Error: []byte("no route"),
			Messages: []Attempted{
				{0x21222324, 0x3132, 0x4142, 0x51525354, 0x6162636465666768, 0x7172737475767778, 0x8182838485868788}, {1, 2, 3, 4, 5, 6, 7},
			},
		}),
		stateVector("HISTORY", &History{
			Sub: 0x01020304, Queue: 0x1112, Offset: 0x2122232425262728, Newest: 0x3132333435363738, CheckpointAt: 0x4142434445464748,
			Checkpoint: []byte("page 7"), Attempts: []Attempt{
				{
					End: AttemptLost, Number: 0x5152, RanMs: 0x61626364, EndedMs: 0x7172737475767778, Print: 0x8182838485868788,
					Session: 0x9192939495969798, Token: 0xa1a2a3a4a5a6a7a8, Consumer: []byte("host-3"), Error: []byte("no route"),
				},
				{End: AttemptExpired, Number: 1, RanMs: 2, EndedMs: 3, Print: 4, Session: 5, Token: 6},
			},
		}),
		stateVector("TRACED_ATTEMPTS", &TracedAttempts{Traceback: []byte("line 7"), Attempts: Attempts{
			End: AttemptFailed, Print: 1, Session: 2, Error: []byte("no route"), Messages: []Attempted{{1, 2, 3, 4, 5, 6, 7}},
		}}),
		stateVector("TRACED_HISTORY", &TracedHistory{Traceback: []byte("line 7"), History: History{
			Sub: 1, Queue: 2, Offset: 3, Newest: 4, Attempts: []Attempt{{End: AttemptFailed, Number: 1}},
		}}),
		stateVector("row PAST_ATTEMPTS", &PastAttemptsRow{Messages: []PastAttempts{
			{0x01020304, 0x1112, 0x2122232425262728, 0x3132333435363738, 0x4142, 0x51, 0x61, 0x71},
		}}),
		stateVector("row RETRIED", &RetriedRow{0x01020304, 0x1112, 0x2122232425262728}),
		stateVector("row CHECKPOINT_SUMS", &CheckpointSumsRow{0x01020304, 0x1112, 0x2122232425262728, 0x31323334, 0x41424344}),
		stateVector("CHECKPOINT", &Checkpoint{
			Sub: 0x01020304, Queue: 0x1112, Offset: 0x2122232425262728, Token: 0x3132333435363738, Data: []byte("page 7"),
		}),
		stateVector("TIMED_RESULT", &timedResult),
		stateVector("RESULT_COPY", &ResultCopy{From: 0x0a0b0c0d0e0f0102, EndedMs: 0x1a1b1c1d1e1f1112, TimedResult: timedResult}),
		stateVector("TIMED_RESULT with an origin", &TimedResult{Result: timedResult.Result, Origin: []byte("origin")}),
		stateVector("RESULT", &Result{
			Sub: 0x01020304, Session: 0x1112131415161718, Queue: 0x2122, Lost: true, Kind: ResultStored, Offset: 0x3132333435363738,
			Token: 0x4142434445464748, ID: NewMessageID(0x51525354, 0x6162636465666768), OutputBytes: 0x71727374, Data: Blob("42"),
		}),
		stateVector("TOO_LATE", &TooLate{Sub: 0x01020304, Messages: []HeldMessage{{0x1112, 2, 0x3132333435363738}}}),
		stateVector("RETRY_NOW", &RetryNow{Sub: 0x01020304, Messages: []HeldMessage{{0x1112, 2, 0x3132333435363738}}}),
		stateVector("RETRY", &Retry{Sub: 0x01020304, Messages: []HeldMessage{{0x1112, 0x2122232425262728, 0x3132333435363738}, {1, 2, 3}}}),
		stateVector("DISCARD", &Discard{Sub: 0x01020304, Cause: DiscardCancelled, Messages: []HeldMessage{{0x1112, 0x2122232425262728, 0}}}),
		stateVector("PUBLISHED", &Published{Sub: 0x01020304, Messages: []HeldMessage{{0x1112, 0x2122232425262728, 0x3132333435363738}}}),
		stateVector("row NOTES", &NotesRow{Sub: 0x01020304, Queue: 0x1112, Notes: []Note{
			{0x2122232425262728, 0x3132333435363738, 0x4142434445464748, 0x5152535455565758, 0x6162636465666768}, {1, 2, 3, 4, 5},
		}}),
		stateVector("KEEP", &Keep{Sub: 0x01020304, Runs: []GrantRun{
			{Queue: 0x1112, Kind: RunNew, Count: 0x21222324, Offset: 0x3132333435363738},
			{Queue: 0x4142, Kind: RunSkipped, Count: 0x51525354, Offset: 0x6162636465666768},
		}}),
		stateVector("GROUP_RULES", &GroupRules{Op: OpUpdate, ID: 0x01020304, Name: []byte("billing"), Rules: []Rule{
			{Number: 0x11, InForce: true, Value: 0x2122232425262728}, {Number: 0x12, Value: 1},
		}}),
		stateVector("row GROUP_RULES", &GroupRulesRow{
			ID: 0x01020304, Version: 0x1112131415161718, IdleMs: 0x2122232425262728, Name: []byte("billing"),
			Rules:  []Rule{{Number: 0x31, InForce: true, Value: 0x4142434445464748}},
			Totals: []EarlierTotal{{Token: 0x5152535455565758, MaxTotalMs: 0x6162636465666768}, {Token: 1, MaxTotalMs: 2}},
		}),
		stateVector("TOPIC_RULES", &TopicRules{
			Op: OpPurge, ID: 0x01020304, Rules: []Rule{{Number: 0x11, InForce: true, Value: 0x2122232425262728}},
			Trims: []QueueTrim{{Queue: 0x3132, From: 0x4142434445464748, Begin: 0x5152535455565758}, {Begin: 1}},
		}),
		stateVector("row TOPIC_RULES", &TopicRulesRow{
			ID: 0x01020304, Removed: 0x1112131415161718, Dropped: 0x2122232425262728, Rules: []Rule{{Number: 0x31, InForce: true, Value: 0x4142434445464748}},
		}),
		stateVector("USER", &User{
			Op: OpUpdate, ID: 0x01020304, Iterations: 0x11121314, Salt: []byte("salt"), StoredKey: []byte("stored key"), ServerKey: []byte("server key"),
			Name: []byte("shop"), Limits: []Rule{{Number: 0x21, InForce: true, Value: 0x2223242526272829}},
			Rights: []Right{{Actions: 0x31, Of: 0x32, Pattern: []byte("orders*")}, {Actions: 1, Pattern: []byte("*")}},
		}),
		stateVector("SHARDS", &Shards{SinceMs: 0x0102030405060708, Name: []byte("a"), Members: []ShardMember{{[]byte("a")}, {[]byte("bc")}}}),
		stateVector("SOURCES", &Sources{Group: 0x01020304, Topic: 5, Entries: []SourceEntry{{22, 4, 9}, {22, SourceOverriddenValue, 3}}}),
		stateVector("WORKER", &Worker{Session: 0x0102030405060708, MaxFailures: 3}),
		stateVector("STATED_RULES", &StatedRules{Group: 0x01020304, Rules: []Rule{{15, true, 1}, {28, true, 30<<32 | 60_000}}}),
		stateVector("SESSION_OWNER", &SessionOwner{Session: 0x0102030405060708, User: 0x11121314}),
		stateVector("row USERS", &UsersRow{NextUser: 0x01020304}),
		stateVector("RESET", &Reset{Sub: 0x01020304, DropDead: true, Queues: []NewStart{{0x1112, 0x2122232425262728}, {0x1113, 1}}}),
		stateVector("RESET that keeps cancellations", &Reset{Sub: 0x01020304, Queues: []NewStart{{0x1112, 1}}, KeepCancelled: true}),
		stateVector("FILTER", &Filter{Sub: 0x01020304, Filter: []uint64{0x1112131415161718, 0x2122232425262728}}),
		stateVector("JOIN", &Join{Session: 0x0102030405060708, Topic: 0x11121314}),
		stateVector("ASSIGN", &Assign{Group: 0x01020304, Topic: 0x11121314, Queues: []QueueOwner{{0x2122, 0x3132333435363738, 0x4142434445464748}, {Queue: 0x2123}}}),
		stateVector("COMMIT", &Commit{Sub: 0x01020304, Queues: []NewStart{{0x1112, 0x2122232425262728}, {0x1113, 1}}}),
		stateVector("row MEMBER", &MemberRow{Session: 0x0102030405060708}),
		stateVector("row RESET", &ResetRow{Token: 0x0102030405060708, Kept: 0x1112131415161718}),
		stateVector("KEY_LIMIT", &KeyLimit{Op: OpUpdate, Group: 0x01020304, Running: 0x11121314, PerSecond: 0x21222324, Key: []byte("customer 7")}),
		stateVector("KEY_RATE", &KeyRate{PeriodMs: 0x31323334, KeyLimit: KeyLimit{
			Op: OpUpdate, Group: 0x01020304, Running: 0x11121314, PerSecond: 0x21222324, Key: []byte("customer 7"),
		}}),
		stateVector("KEY_OVERRIDE", &KeyOverride{
			Budget: 0x61626364, BudgetPeriodMs: 0x71727374,
			Group: 0x01020304, Running: 0x11121314, Starts: 0x21222324, PeriodMs: 0x31323334,
			PauseEndMs: 0x4142434445464748, Key: []byte("customer 7"),
		}),
		stateVector("GRANT_BY_KEY", &GrantByKey{
			Grant: Grant{Sub: 0x01020304, Number: 1, Session: 2, DeadlineMs: 3, Runs: []GrantRun{{0x1112, RunParked, 2, 0x2122232425262728}}},
			AtMs:  0x3132333435363738, Keys: []uint64{0x4142434445464748, 5},
		}),
		stateVector("SCHEDULE", &Schedule{
			OpUpdate, 0x01020304, 0x1112131415161718, 0, true, []byte("nightly"), []byte("@daily"), []byte("UTC"), payload,
		}),
		stateVector("FORMAT", &Format{9}),
		stateVector("BACKUP", &Backup{0x0102030405060708}),
		stateVector("TICK", &Tick{TickState{0x0102030405060708, 2, 0x1112, 3, 4, 5, 6}, []byte("nightly")}),
		stateVector("row SCHEDULE", &ScheduleRow{
			Schedule{Op: OpUpdate, Topic: 1, SinceMs: 2, EveryMs: 0x0102030405060708, Name: []byte("poll"), Message: payload},
			TickState{3, 4, 5, 6, 7, 8, 9}, TickState{10, 11, 12, 13, 14, 15, 16},
		}),
		stateVector("SCHEDULE_CONTROL", &ScheduleControl{true, 0x0102030405060708, 2, []byte("nightly")}),
		stateVector("row JOB_DEADLINE", &JobDeadlineRow{0x01020304, [2]uint64{2, 3}, StartDeadline{4, 5, true}}),
		stateVector("row KEY_HOLDER", &KeyHolderRow{0x01020304, [2]uint64{2, 3}, 4, StoredPlace{Queue: 5, Epoch: 6, Offset: 7, Position: 8}}),
		stateVector("KEY_HOLDS", &KeyHolds{Holds: []KeyHold{{0x0102030405060708, 2, 0x1112, 3, 0x21222324, 4, 5}}}),
		stateVector("LEASE_KEYS", &LeaseKeys{Messages: []LeaseKey{{0x01020304, 0x1112, 2, 0x2122232425262728}}}),
		stateVector("row KEYS", &KeysRow{Messages: []KeyedMessage{{0x0102030405060708, 0x1112131415161718}}}),
		stateVector("STEP", &Step{
			Op: StepCopy, Kind: 6, Job: JobPlace{1, 2, 3}, ID: NewMessageID(4, 5), Token: 6, Hash: 8, AddedMs: 9, Ms: 10, DeadlineMs: 11,
			GatherHash: 12, Child: ChildPlace{13, 14, 15}, Ending: 2, ResultKind: ResultStored, From: 16, FromResult: 17,
			Name: []byte("check"), Key: []byte("a"), Value: Blob("42"),
		}),
		stateVector("STEPS_END", &StepsEnd{Jobs: []JobPlace{{1, 2, 3}}, Children: []ChildPlace{{4, 5, 6}}}),
		stateVector("row KEY_RECORD", &KeyRecordRow{Number: 1, Position: 2, Size: 3, Pinned: true}),
		stateVector("row KEY_TAG", &KeyTagRow{TagHash: 0x0102030405060708, SentMs: 9}),
		stateVector("row KEY_CLASS", &KeyClassRow{Topic: 1, Class: 2}),
		stateVector("row TAKEN_KEY", &TakenKeyRow{
			Holder: KeyHolderRow{1, [2]uint64{2, 3}, 4, StoredPlace{5, 6, 7, 8}}, TagHash: 9, Deadline: StartDeadline{FromMs: 10, WithinMs: 11, Calendar: true},
		}),
		stateVector("STEPS_EXPIRE", &StepsExpire{UntilMs: 1}),
		stateVector("RESET that keeps suspended jobs", &Reset{Sub: 1, Queues: []NewStart{{2, 3}}, KeepSuspended: true}),
		stateVector("row STEP_OUTPUT", &StepOutputRow{Bytes: 7}),
		stateVector("STEP with output", &Step{Op: StepAdd, Kind: 1, Name: []byte("n"), Value: Blob("v"), OutputState: 1, Output: Blob("out")}),
		stateVector("row FLAGGED_STEP", &FlaggedStepRow{StepRow: StepRow{Kind: 3, Hash: 2, Position: 3}, Flags: 4, SignalHash: 6}),
		stateVector("row JOB_TRIES", &JobTriesRow{Token: 7, Excused: 2}),
		stateVector("row STEP_TRIES", &StepTriesRow{Failures: 2, Awaited: true}),
		stateVector("row FINISHED_JOB", &FinishedJobRow{Job: JobPlace{1, 2, 3}, EndedMs: 4}),
		stateVector("row FINISHED_STEP", &FinishedStepRow{
			Kind: 6, State: 2, Ending: 1, Flags: 4, Bytes: 5, NameHash: 6, Position: 7, Result: 8, EndedMs: 9,
			Child: ChildPlace{10, 11, 12}, ChildID: NewMessageID(13, 14),
		}),
		stateVector("row STEP_JOB", &StepJobRow{Job: JobPlace{1, 2, 3}, ID: NewMessageID(4, 5)}),
		stateVector("row STEP", &StepRow{Kind: 3, Awaited: true, TimedOut: true, Hash: 2, Position: 3, ValueBytes: 4, Ms: 5, DeadlineMs: 6}),
		stateVector("row STEP_CHILD", &StepChildRow{
			Child: ChildPlace{1, 2, 3}, ID: NewMessageID(4, 5), GatherHash: 6, State: 4, Ending: 2, Result: 7, ResultBytes: 8, EndedMs: 9,
		}),
		stateVector("row FORMER_TOPIC", &FormerTopicRow{Group: 0x01020304, Name: []byte("orders")}),
		stateVector("row RESULTS", &ResultsRow{Results: []KeptResult{
			{NewMessageID(0x01020304, 0x1112131415161718), 0x2122, ResultLost, 0x3132333435363738, 0x4142434445464748, 0x5152535455565758},
		}}),
		stateVector("row ENDINGS", &EndingsRow{Marks: []EndingMark{{0x0102, MarkCancelled, 0x1112131415161718}}}),
		stateVector("BOOKING", &Booking{
			Op: BookingMade, Group: 0x01020304, Key: 0x1112131415161718, Units: 0x21222324, AtMs: 0x3132333435363738,
			Job: JobPlace{Sub: 0x41424344, Queue: 0x5152, Offset: 0x6162636465666768},
		}),
		stateVector("row ACCOUNT", &AccountRow{
			Group: 0x01020304, Key: 0x1112131415161718, LatestMs: 0x2122232425262728, Sizes: []uint32{0x31323334},
			Booked: []BookedUnits{{AtMs: 0x4142434445464748, Units: 0x5152535455565758}},
		}),
		stateVector("row KEY_WINDOW", &KeyWindowRow{
			Group: 0x01020304, Key: 0x1112131415161718, SinceMs: 0x2122232425262728,
			Starts: []CountedStarts{{UntilMs: 0x3132333435363738, Units: 0x4142434445464748}},
		}),
		stateVector("row KEY_START", &KeyStartRow{Group: 0x01020304, Key: 0x1112131415161718, NextUs: 0x2122232425262728}),
		stateVector("row STATE", &StateRow{
			LogStart: 0x0102030405060708, NextTopic: 0x11121314, NextGroup: 0x21222324, NextSub: 0x31323334, LastSession: 0x4142434445464748,
		}),
		stateVector("row EPOCH", &EpochRow{Epoch: 0x01020304, Number: 0x11121314, Start: 0x2122232425262728}),
		stateVector("row TOPIC", &TopicRow{
			ID: 0x01020304, UniqueKeyMs: 0x11121314, Name: []byte("orders"), Queues: []QueueRange{{0x2122232425262728, 0x3132333435363738}, {0, 1}},
		}),
		blockVector("record BLOCK", TypeBlock),
		blockVector("record BLOCK_COPY", TypeBlockCopy),
		stateVector("row MEMBER_COPY", &MemberCopyRow{Flags: 0x71727374, CopyRow: CopyRow{
			Topic: 0x01020304, Queue: 0x1112, Offset: 0x2122232425262728, Position: 0x3132333435363738, Size: 0x41424344,
		}}),
		stateVector("row COPY", &CopyRow{
			Topic: 0x01020304, Queue: 0x0506, Offset: 0x1112131415161718, Position: 0x2122232425262728, Size: 0x31323334,
			TagHash: 0x4142434445464748, OrderHash: 0x5152535455565758,
		}),
		stateVector("row GROUP", &GroupRow{
			ID: 0x01020304, Version: 0x1112131415161718, IdleMs: 0x2122232425262728, Name: []byte("billing"), Rules: Rules{
				InvisibleMs: 0x31323334, HoldMs: 0x4142434445464748,
			},
		}),
		stateVector("row SESSION", &SessionRow{
			ID: 0x0102030405060708, Group: 0x11121314, Ended: true, Cause: EndLeft, EndedMs: 0x2122232425262728,
			Nonce: [16]byte{0xf0, 15: 0xff}, HeartbeatMs: 0x31323334, TimeoutMs: 0x41424344,
			ConsumerID: []byte("host-3"), ClientInfo: []byte("shop/1.4"),
		}),
		stateVector("row SUBSCRIPTION", &SubscriptionRow{
			Sub: 0x01020304, Group: 0x11121314, Topic: 0x21222324, HorizonMs: 0x3132333435363738, Filter: []uint64{0x4142434445464748},
		}),
		stateVector("row CURSOR", &CursorRow{
			Queue: 0x0102, Start: 0x1112131415161718, Next: 0x2122232425262728, Settled: 0x3132333435363738,
			Skipped: 0x4142434445464748, Unreadable: 0x5152535455565758, Dropped: 0x6162636465666768,
		}),
		stateVector("row MESSAGE", &MessageRow{
			Offset: 0x0102030405060708, Token: 0x1112131415161718, AtMs: 0x2122232425262728, SinceMs: 0x3132333435363738,
			Session: 0x4142434445464748, Attempts: 0x5152, Ordinal: 0x6162, Renewals: 0x7172,
			Failures: 0x81, Expiries: 0x82, Losses: 0x83, State: 0x84, Ending: 0x85,
		}),
		stateVector("row MEMORY", &MemoryRow{Messages: []QueueOffset{{0x0102, 0x1112131415161718}, {1, 2}}}),
		stateVector("row UNSEEN", &UnseenRow{Messages: []UnseenGrants{{0x0102030405060708, 0x1112}, {1, 2}}}),
		stateVector("row SETTLED", &SettledRow{Messages: []SettledMessage{
			{0x0102, 0x1112131415161718, 0x2122232425262728, 0x3132333435363738, true}, {1, 2, 3, 4, false},
		}}),
		stateVector("row PRODUCER", &ProducerRow{ID: 0x0102030405060708, Floor: 0x1112131415161718, Highest: 0x2122232425262728, LastMs: 0x3132333435363738}),
		stateVector("row SEQUENCES", &SequencesRow{
			Producer: 0x0102030405060708, First: 0x1112131415161710, NewestMs: 0x2122232425262728, QueuedMs: 0x3132333435363738, Known: 0x8002,
			Places: [16]StoredPlace{
				1:  {Queue: 0x4142, Epoch: 0x51525354, Offset: 0x6162636465666768, Position: 0x7172737475767778},
				15: {Queue: 1, Epoch: 2, Offset: 3, Position: 4},
			},
		}),
		stateVector("row UNIQUE_KEY", &UniqueKeyRow{
			Topic: 0x01020304, Hash: [2]uint64{0x1112131415161718, 0x2122232425262728}, ExpiresMs: 0x3132333435363738,
			Place: StoredPlace{Queue: 0x4142, Epoch: 0x51525354, Offset: 0x6162636465666768, Position: 0x7172737475767778},
		}),
		stateVector("row POP_MARK", &PopMarkRow{
			Session: 0x0102030405060708, Slot: 0x0f, Sequence: 0x1112131415161718, Token: 0x2122232425262728, Sub: 0x31323334,
		}),
		stateVector("row DELAY", &DelayRow{Next: 0x0102030405060708, LastFire: 0x1112131415161718, DurationFrom: 0x2122232425262728, CalendarFrom: 0x3132333435363738}),
		stateVector("row PENDING", &PendingRow{First: 0x0102030405060800, At: []uint16{0, 0x0102, 0x07ff}}),
		stateVector("row DELAYED_SEGMENT", &DelayedSegmentRow{Segment: 0x0102030405060708, Messages: 0x1112131415161718, Bytes: 0x2122232425262728}),
		stateVector("row LATE", &LateRow{
			Segment: 0x0102030405060708, Topic: 0x11121314, Queue: 0x2122, End: 0x3132333435363738, FiredMs: 0x4142434445464748,
		}),
		stateVector("row FIRE_MARK", &FireMarkRow{Kind: DelayCalendar, Second: 0x0102030405060708, First: 0x1112131415161718, Last: 0x2122232425262728}),
		stateVector("row DELAYED_TOPIC", &DelayedTopicRow{Topic: 0x01020304, Pending: 0x1112131415161718, Emptied: 0x2122232425262728}),
	}
}

// text is the vector as it stands in the file.
func (v vector) text() string {
	var b strings.Builder
	fmt.Fprintf(&b, "\nname %s\n", v.name)
	describe(&b, "", reflect.ValueOf(v.value))
	for rest := v.bytes; len(rest) > 0; {
		n := min(32, len(rest))
		fmt.Fprintf(&b, "hex %x\n", rest[:n])
		rest = rest[n:]
	}
	return b.String()
}

func describe(b *strings.Builder, name string, v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		describe(b, name, v.Elem())
	case reflect.Struct:
		for i := range v.NumField() {
			describe(b, strings.TrimPrefix(name+"."+v.Type().Field(i).Name, "."), v.Field(i))
		}
	case reflect.Slice:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			fmt.Fprintf(b, "# %s = %q\n", name, v.Bytes())
			return
		}
		for i := range v.Len() {
			describe(b, fmt.Sprintf("%s[%d]", name, i), v.Index(i))
		}
	case reflect.Array:
		if v.Type().Elem().Kind() != reflect.Uint8 {
			for i := range v.Len() {
				if !v.Index(i).IsZero() {
					describe(b, fmt.Sprintf("%s[%d]", name, i), v.Index(i))
				}
			}
			return
		}
		fmt.Fprintf(b, "# %s = bytes 0x", name)
		for i := range v.Len() {
			fmt.Fprintf(b, "%02x", v.Index(i).Uint())
		}
		b.WriteByte('\n')
	case reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		fmt.Fprintf(b, "# %s = %#x\n", name, v.Uint())
	case reflect.Int64:
		fmt.Fprintf(b, "# %s = %#x\n", name, v.Int())
	case reflect.String:
		fmt.Fprintf(b, "# %s = %q\n", cmp.Or(name, "decompressed"), v.String())
	default:
		fmt.Fprintf(b, "# %s = %v\n", name, v)
	}
}

// readGolden is the file: the bytes of each name.
func readGolden(t testing.TB) map[string][]byte {
	t.Helper()
	text, err := os.ReadFile(goldenFile)
	if err != nil {
		t.Fatal(err)
	}
	golden := map[string][]byte{}
	name := ""
	for line := range strings.Lines(string(text)) {
		word, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch word {
		case "name":
			name = rest
			golden[name] = []byte{}
		case "hex":
			b, err := hex.DecodeString(rest)
			if err != nil {
				t.Fatal(err)
			}
			golden[name] = append(golden[name], b...)
		}
	}
	return golden
}

func TestGoldenVectors(t *testing.T) {
	all := vectors()
	if *update {
		text := goldenHead
		for _, v := range all {
			text += v.text()
		}
		if err := os.WriteFile(goldenFile, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	golden := readGolden(t)
	for _, v := range all {
		t.Run(v.name, func(t *testing.T) {
			stored, ok := golden[v.name]
			if !ok {
				t.Fatal("it is not in the file; -update writes it")
			}
			v.read(t, stored)
			if !v.loose && !bytes.Equal(stored, v.bytes) {
				t.Errorf("it was written\n%x, is written\n%x", stored, v.bytes)
			}
		})
	}
	if len(golden) != len(all) {
		t.Errorf("%d vectors in the file, %d here", len(golden), len(all))
	}
}

// TestEveryStateRecordHasAVector: a layout without one could change unseen.
func TestEveryStateRecordHasAVector(t *testing.T) {
	have := map[reflect.Type]bool{}
	for _, v := range vectors() {
		have[reflect.TypeOf(v.value)] = true
	}
	for _, m := range stateRecords() {
		if !have[reflect.TypeOf(m)] {
			t.Errorf("%s has none", typeName(m))
		}
	}
}

var timedResult = TimedResult{RanMs: 0x0a0b0c0d, Consumer: []byte("worker-1"), Result: Result{
	Sub: 0x01020304, Session: 0x1112131415161718, Queue: 0x2122, Lost: true, Kind: ResultStored, Offset: 0x3132333435363738,
	Token: 0x4142434445464748, ID: NewMessageID(0x51525354, 0x6162636465666768), OutputBytes: 0x71727374, Data: Blob("42"),
}}
