package codec

import (
	"fmt"
	"os"
	"reflect"
	"strings"
	"testing"
	"unicode"
)

const formatDocument = "../docs/reference/file-formats.md"

// documented lists the payloads and rows whose layouts are in the reference, in the same order. lines gives the layout
// if it differs from the fields of the struct.
var documented = []struct {
	name  string
	value any
	lines []string
}{
	{name: "TOPIC, type 32", value: Topic{}},
	{name: "GROUP, type 33", value: Group{}},
	{name: "SUBSCRIBE, type 34", value: Subscribe{}},
	{name: "RETAIN, type 35", value: Retain{}},
	{name: "WALL_CLOCK, type 36; row 14, WALL_CLOCK", value: WallClock{}},
	{name: "GROUP_RULES, type 37", value: GroupRules{}},
	{name: "KEEP, type 38", value: Keep{}},
	{name: "USER, type 39; row 19, USER", value: User{}},
	{name: "TOPIC_RULES, type 40", value: TopicRules{}},
	{name: "RESET, type 41", lines: []string{
		"u32 sub", "u8 flags: 1 drop dead, 2 keep cancelled, 4 keep suspended", "list queues: u16 queue, u64 next",
	}},
	{name: "FILTER, type 42", value: Filter{}},
	{name: "KEY_LIMIT, type 43; row 26, KEY_LIMIT", value: KeyLimit{}},
	{name: "KEY_RATE, type 140; row 140, KEY_RATE", value: KeyRate{}},
	{name: "KEY_OVERRIDE, type 22; row 157, KEY_OVERRIDE", value: KeyOverride{}},
	{name: "GRANT, type 48", value: Grant{}},
	{name: "SETTLE, type 49", value: Settle{}},
	{name: "CHANGE, type 50", value: Change{}},
	{name: "EXPIRE, type 51", value: Expire{}},
	{name: "ABANDON, type 84", value: Abandon{}},
	{name: "UNREADABLE, type 52", value: Unreadable{}},
	{name: "ATTEMPTS, type 53", value: Attempts{}},
	{name: "HISTORY, type 54", value: History{}},
	{name: "TRACED_ATTEMPTS, type 62", value: TracedAttempts{}},
	{name: "TRACED_HISTORY, type 63", value: TracedHistory{}},
	{name: "CHECKPOINT, type 55", value: Checkpoint{}},
	{name: "RETRY, type 56", value: Retry{}},
	{name: "RETRY_NOW, type 89", value: RetryNow{}},
	{name: "TOO_LATE, type 90", value: TooLate{}},
	{name: "DISCARD, type 57", value: Discard{}},
	{name: "PUBLISHED, type 58", value: Published{}},
	{name: "GRANT_BY_KEY, type 60", value: GrantByKey{}},
	{name: "COMMIT, type 61", value: Commit{}},
	{name: "SESSION_START, type 64", value: SessionStart{}},
	{name: "SESSION_END, type 65", value: SessionEnd{}},
	{name: "SESSION_OWNER, type 66; row 20, SESSION_OWNER", value: SessionOwner{}},
	{name: "SOURCES, type 135; row 135, SOURCES", value: Sources{}},
	{name: "WORKER, type 154; row 154, WORKER", value: Worker{}},
	{name: "STATED_RULES, type 130; row 130, STATED_RULES", value: StatedRules{}},
	{name: "SHARDS, type 122; row 122, SHARDS", value: Shards{}},
	{name: "JOIN, type 67", value: Join{}},
	{name: "ASSIGN, type 68; row 27, SHARE", value: Assign{}},
	{name: "FIRE, type 80", value: Fire{}},
	{name: "RECALL, type 81", value: Recall{}},
	{name: "SCHEDULE, type 82", value: Schedule{}},
	{name: "TICK, type 83", value: Tick{}},
	{name: "SCHEDULE_CONTROL, type 85; row 68, SCHEDULE_CONTROL", value: ScheduleControl{}},
	{name: "FORMAT, type 7; row 66, FORMAT", value: Format{}},
	{name: "BACKUP, type 44; row 44, BACKUP", value: Backup{}},
	{name: "KEY_HOLDS, type 86; row 86, KEY_HOLDS", value: KeyHolds{}},
	{name: "KEY_START, type 87; row 25, KEY_START", value: KeyStartRow{}},
	{name: "BOOKING, type 23", value: Booking{}},
	{name: "row 160, ACCOUNT", value: AccountRow{}},
	{name: "row 159, KEY_WINDOW", value: KeyWindowRow{}},
	{name: "LEASE_KEYS, type 88", value: LeaseKeys{}},
	{name: "FORGET, type 96", value: Forget{}},
	{name: "ANSWERED, type 97", value: Answered{}},
	{name: "SITE, type 120; row 120, SITE", value: Site{}},
	{name: "OTHER_SITES, type 121; row 121, OTHER_SITES", value: OtherSites{}},
	{name: "UNIQUE_RULE, type 125; row 125, UNIQUE_RULE", value: UniqueRule{}},
	{name: "TASK_GROUPS, type 151; row 151, TASK_GROUPS", value: TaskGroups{}},
	{name: "RESULT, type 110", value: Result{}},
	{name: "TIMED_RESULT, type 111", value: TimedResult{}},
	{name: "RESULT_COPY, type 112", value: ResultCopy{}},
	{name: "STEP, type 113", value: Step{}},
	{name: "STEPS_END, type 114", value: StepsEnd{}},
	{name: "STEPS_EXPIRE, type 115", value: StepsExpire{}},
	{name: "row 1, STATE", value: StateRow{}},
	{name: "row 2, EPOCH", value: EpochRow{}},
	{name: "row 3, TOPIC", value: TopicRow{}},
	{name: "row 4, COPY", value: CopyRow{}},
	{name: "row 152, MEMBER_COPY", lines: append([]string{"u32 flags"}, layoutLines(reflect.TypeFor[CopyRow]())...)},
	{name: "row 5, GROUP", value: GroupRow{}},
	{name: "row 6, SESSION", value: SessionRow{}},
	{name: "row 7, SUBSCRIPTION", value: SubscriptionRow{}},
	{name: "row 8, CURSOR", value: CursorRow{}},
	{name: "row 9, MESSAGE", value: MessageRow{}},
	{name: "row 10, MEMORY; row 12, READY; row 22, SHORTENED", value: MemoryRow{}},
	{name: "row 11, POP_MARK", value: PopMarkRow{}},
	{name: "row 13, UNSEEN", value: UnseenRow{}},
	{name: "row 15, GROUP_RULES", value: GroupRulesRow{}},
	{name: "row 16, SETTLED", value: SettledRow{}},
	{name: "row 17, NOTES", value: NotesRow{}},
	{name: "row 74, PAST_ATTEMPTS", value: PastAttemptsRow{}},
	{name: "row 75, RETRIED", value: RetriedRow{}},
	{name: "row 77, CHECKPOINT_SUMS", value: CheckpointSumsRow{}},
	{name: "row 18, USERS", value: UsersRow{}},
	{name: "row 21, TOPIC_RULES", value: TopicRulesRow{}},
	{name: "row 24, RESET", value: ResetRow{}},
	{name: "row 23, KEYS", value: KeysRow{}},
	{name: "row 28, MEMBER", value: MemberRow{}},
	{name: "row 32, PRODUCER", value: ProducerRow{}},
	{name: "row 33, SEQUENCES", lines: []string{
		"u64 producer", "u64 first", "i64 newest ms", "i64 queued ms", "u16 known", "place for each bit of known: u16 queue, u32 epoch, u64 offset, u64 position",
	}},
	{name: "row 34, UNIQUE_KEY", value: UniqueKeyRow{}},
	{name: "row 35, SINGLE_SEND", value: SingleSendRow{}},
	{name: "row 65, UNIQUE_JOB", value: UniqueJobRow{}},
	{name: "row 67, JOB_DEADLINE", value: JobDeadlineRow{}},
	{name: "row 69, KEY_HOLDER", value: KeyHolderRow{}},
	{name: "row 70, KEY_RECORD", value: KeyRecordRow{}},
	{name: "row 126, KEY_CLASS", value: KeyClassRow{}},
	{name: "row 127, TAKEN_KEY", value: TakenKeyRow{}},
	{name: "row 150, KEY_TAG", value: KeyTagRow{}},
	{name: "row 63, SCHEDULE", value: ScheduleRow{}},
	{name: "row 48, DELAY", value: DelayRow{}},
	{name: "row 49, PENDING", value: PendingRow{}},
	{name: "row 50, DELAYED_SEGMENT", value: DelayedSegmentRow{}},
	{name: "row 51, LATE", value: LateRow{}},
	{name: "row 52, FIRE_MARK", value: FireMarkRow{}},
	{name: "row 53, DELAYED_TOPIC", value: DelayedTopicRow{}},
	{name: "row 60, ENDINGS", value: EndingsRow{}},
	{name: "row 110, RESULTS", value: ResultsRow{}},
	{name: "row 113, STEP_JOB", value: StepJobRow{}},
	{name: "row 114, STEP", value: StepRow{}},
	{name: "row 115, STEP_CHILD", value: StepChildRow{}},
	{name: "row 116, FLAGGED_STEP", value: FlaggedStepRow{}},
	{name: "row 153, JOB_TRIES", value: JobTriesRow{}},
	{name: "row 156, STEP_TRIES", value: StepTriesRow{}},
	{name: "row 155, STEP_OUTPUT", value: StepOutputRow{}},
	{name: "row 117, FINISHED_JOB", value: FinishedJobRow{}},
	{name: "row 118, FINISHED_STEP", value: FinishedStepRow{}},
	{name: "row 29, FORMER_TOPIC", value: FormerTopicRow{}},
}

// words is a field's name as the document has it.
func words(name string) string {
	var b strings.Builder
	for i, r := range name {
		if unicode.IsUpper(r) && i > 0 && (!unicode.IsUpper(rune(name[i-1])) || i+1 < len(name) && unicode.IsLower(rune(name[i+1]))) {
			b.WriteByte(' ')
		}
		b.WriteRune(unicode.ToLower(r))
	}
	return b.String()
}

// layoutLines are the fields of a struct as they follow each other on the disk.
func layoutLines(t reflect.Type) (lines []string) {
	for i := range t.NumField() {
		f := t.Field(i)
		name := words(f.Name)
		switch f.Type.Kind() {
		case reflect.Struct:
			lines = append(lines, layoutLines(f.Type)...)
		case reflect.Slice:
			switch f.Type.Elem().Kind() {
			case reflect.Uint8:
				kind := "short "
				if f.Type == reflect.TypeFor[Long]() {
					kind = "long "
				}
				if f.Type == reflect.TypeFor[Blob]() {
					kind, name = "list ", name+": u8"
				}
				if f.Name == "Origin" { // it is absent if it is empty
					kind = "short? "
				}
				if f.Name == "Output" {
					lines[len(lines)-1], kind = "u8? output state", "list? "
				}
				lines = append(lines, kind+name)
			case reflect.Struct:
				lines = append(lines, fmt.Sprintf("list %s: %s", name, strings.Join(layoutLines(f.Type.Elem()), ", ")))
			default:
				lines = append(lines, fmt.Sprintf("list %s: %s", name, scalar(f.Type.Elem())))
			}
		case reflect.Array:
			if f.Type.Elem().Kind() == reflect.Uint8 {
				lines = append(lines, fmt.Sprintf("%d bytes %s", f.Type.Len(), name))
			} else {
				lines = append(lines, fmt.Sprintf("%d %s %s", f.Type.Len(), scalar(f.Type.Elem()), name))
			}
		default:
			lines = append(lines, scalar(f.Type)+" "+name)
		}
	}
	return lines
}

func scalar(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Uint8:
		return "u8"
	case reflect.Uint16:
		return "u16"
	case reflect.Uint32:
		return "u32"
	case reflect.Uint64:
		return "u64"
	case reflect.Int64:
		return "i64"
	case reflect.Bool:
		return "bool"
	}
	panic("codec: no word for " + t.String())
}

const (
	layoutsBegin = "<!-- layouts: written by go test ./codec -update -->\n"
	layoutsEnd   = "<!-- end of layouts -->\n"
)

// TestDocumentHasEveryLayout: the reference lists the fields of every record of state and of every row, as they are.
func TestDocumentHasEveryLayout(t *testing.T) {
	var want strings.Builder
	for _, d := range documented {
		lines := d.lines
		if d.value != nil {
			lines = layoutLines(reflect.TypeOf(d.value))
		}
		fmt.Fprintf(&want, "\n### %s\n\n```\n%s\n```\n", d.name, strings.Join(lines, "\n"))
	}
	want.WriteString("\n")
	text, err := os.ReadFile(formatDocument)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, ok := strings.Cut(string(text), layoutsBegin)
	have, after, ended := strings.Cut(rest, layoutsEnd)
	if !ok || !ended {
		t.Fatalf("%s has no place for the layouts", formatDocument)
	}
	if *update {
		have = want.String()
		if err := os.WriteFile(formatDocument, []byte(before+layoutsBegin+have+layoutsEnd+after), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if have != want.String() {
		t.Errorf("the layouts in %s are not those of the code; -update writes them:\n%s", formatDocument, want.String())
	}
}

// TestLayoutsAreTheFieldsInTheirOrder: what the document says of a layout is how long its encoding is.
func TestLayoutsAreTheFieldsInTheirOrder(t *testing.T) {
	size := map[string]int{"u8": 1, "u16": 2, "u32": 4, "u64": 8, "i64": 8, "bool": 1, "short": 1, "long": 2, "list": 4}
	for _, d := range documented {
		if d.value == nil {
			continue
		}
		n := 0
		for _, line := range layoutLines(reflect.TypeOf(d.value)) {
			word, rest, _ := strings.Cut(line, " ")
			count := 0
			if _, err := fmt.Sscan(word, &count); err == nil { // an array
				unit, _, _ := strings.Cut(rest, " ")
				n += count * max(size[unit], 1)
				continue
			}
			n += size[word]
		}
		empty := reflect.New(reflect.TypeOf(d.value)).Interface().(stateRecord).Append(nil)
		if len(empty) != n {
			t.Errorf("%s: %d bytes when empty, by its layout %d", d.name, len(empty), n)
		}
	}
}
