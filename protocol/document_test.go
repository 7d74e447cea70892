package protocol

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/codec"
)

const (
	clientGuide   = "../docs/writing-a-client.md"
	overviewPage  = "../docs/reference/protocol.md"
	messagingPage = "../docs/reference/protocol-messaging.md"
	adminPage     = "../docs/reference/protocol-admin.md"
)

func readPage(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// document returns all pages of the protocol reference.
func document(t *testing.T) string {
	t.Helper()
	return readPage(t, overviewPage) + readPage(t, messagingPage) + readPage(t, adminPage)
}

// checkGenerated verifies that the text between begin and the next end in a page is want. With -update it writes it.
func checkGenerated(t *testing.T, path, begin, end, want string) {
	t.Helper()
	before, rest, _ := strings.Cut(readPage(t, path), begin)
	have, after, found := strings.Cut(rest, end)
	switch {
	case !found:
		t.Fatalf("%s does not contain %q", path, begin)
	case *update:
		if err := os.WriteFile(path, []byte(before+begin+want+end+after), 0o644); err != nil {
			t.Fatal(err)
		}
	case have != want:
		t.Errorf("%s is out of date after %q; run go test ./protocol -update", path, begin)
	}
}

// checkTable is checkGenerated for the Markdown table that has the given columns.
func checkTable(t *testing.T, path string, columns []string, rows [][]string) {
	t.Helper()
	line := func(cells []string) string {
		return strings.ReplaceAll("\n| "+strings.Join(cells, " | ")+" |", "  ", " ")
	}
	table := "\n" + strings.Repeat("|---", len(columns)) + "|"
	for _, row := range rows {
		table += line(row)
	}
	checkGenerated(t, path, line(columns), "\n\n", table)
}

// TestDocumentHasTheProgram checks that the guide shows the program that examples/python tests.
func TestDocumentHasTheProgram(t *testing.T) {
	checkGenerated(t, clientGuide, "```python\n", "```\n", readPage(t, "../examples/python/hello.py"))
}

func TestDocumentHasTheStatuses(t *testing.T) {
	var rows [][]string
	for _, s := range Statuses() {
		rows = append(rows, []string{fmt.Sprint(uint16(s)), s.String(), s.Advice()})
	}
	checkTable(t, overviewPage, []string{"Number", "Status", "Meaning and response"}, rows)
}

// TestDocumentHasEveryNumber checks the tables whose explanations are written by hand.
func TestDocumentHasEveryNumber(t *testing.T) {
	text := document(t)
	want := func(line string) {
		if !strings.Contains(text, "\n"+line) {
			t.Errorf("missing: %s", line)
		}
	}
	for _, r := range Reasons() {
		want(fmt.Sprintf("| %d | %s |", uint8(r), r))
	}
	for _, bit := range featureList() {
		want(fmt.Sprintf("| %d | %s |", bit, featureNames[bit]))
	}
	for _, c := range []Cause{CauseRenew, CauseFailed, CausePostponed, CauseUnseen, CauseReject} {
		want(fmt.Sprintf("| %d | %s |", uint8(c), c))
	}
	for _, b := range []BackOff{BackOffExponential, BackOffNone, BackOffFixed, BackOffLevels} {
		want(fmt.Sprintf("| %d | %s |", uint8(b), b))
	}
}

func TestNoFeatureBitIsAdded(t *testing.T) {
	const unusedBits = 1<<32 | 1<<63
	if got := ^(Features | FeatureRuns); got != unusedBits {
		t.Errorf("the unused feature bits are %#x, want %#x: use a new opcode or version, as CONTRIBUTING.md describes", got, uint64(unusedBits))
	}
}

func TestDocumentHasTheLimits(t *testing.T) {
	count := func(n int) string { return fmt.Sprint(n) }
	size := func(n int) string { return fmt.Sprintf("%d bytes", n) }
	span := func(least, most uint64) string { return fmt.Sprintf("%d to %d ms", least, most) }
	checkTable(t, overviewPage, []string{"Item", "Limit"}, [][]string{
		{"Frame, including its header", size(MaxFrameBytes)},
		{"Message body, after compression", size(MaxBodyBytes)},
		{"Message body, decompressed", size(codec.MaxDecompressed)},
		{"Topic or group name", size(MaxNameBytes)},
		{"Tag, key, order key, unique key, consumer id, client info, reason", size(MaxFieldBytes)},
		{"Checkpoint", size(MaxCheckpointBytes)},
		{"Traceback", size(MaxTracebackBytes)},
		{"Entries in a FAIL", count(MaxFailEntries)},
		{"Result", size(MaxResultBytes)},
		{"Output of one attempt", size(MaxOutputBytes)},
		{"Data in a FINISH or OUTPUT, unless it has only one entry", size(MaxBatchDataBytes)},
		{"Records in a POP answer, unless it has only one", size(MaxPopBytes)},
		{"Data in a READ_BACKUP answer", size(MaxBackupBytes)},
		{"Data in a FOLLOW_LOG answer", size(MaxFollowBytes)},
		{"Messages in a SEND", count(MaxSendEntries)},
		{"Messages in a POP answer", count(MaxPopMessages)},
		{"Messages in a PEEK answer", count(MaxPeekMessages)},
		{"Entries in an ACK, FINISH, OUTPUT or CHANGE_INVISIBLE", count(MaxAckEntries)},
		{"Entries in a RECALL or RESCHEDULE", count(MaxRecallEntries)},
		{"Entries in a RETRY_DEAD or DROP_DEAD", count(MaxDeadEntries)},
		{"Rows in a page of LIST_DELAYED", count(MaxListDelayed)},
		{"Rows in a page of LIST_DEAD", count(MaxListDead)},
		{"Rows in a page of LIST_LEASES", count(MaxListLeases)},
		{"Rows in a page of LIST_SESSIONS", count(MaxListSessions)},
		{"Rows in a page of LIST_ACTIONS", count(MaxListActions)},
		{"Rows in a page of LIST_SCHEDULES", count(MaxListSchedules)},
		{"Message of a schedule, encoded", size(MaxScheduleMessageBytes)},
		{"Tags in a filter", count(MaxFilterTags)},
		{"Queues in a topic", count(MaxQueuesPerTopic)},
		{"Leases of a group on one queue", count(MaxInFlightPerQueue)},
		{"Pop slots", "0 to " + count(MaxPopSlot)},
		{"Pop slots with the feature SESSION_CREDIT", "0 to " + count(MaxPopSlotWide)},
		{"Waiting pops per session", count(MaxSessionWaitingPops)},
		{"Waiting pops per connection", count(MaxWaitingPops)},
		{"Unanswered lookups per connection", count(MaxLookups)},
		{"Unanswered lookups of one job per connection, with the feature SIGNAL_VALUES", count(MaxJobLookups)},
		{"Unanswered WAITs per connection", count(MaxWaits)},
		{"Waiting time of a WAIT", span(0, MaxWaitMs)},
		{"Waiting time of a pop", span(0, MaxAwaitMs)},
		{"Invisible time", span(MinInvisibleMs, MaxInvisibleMs)},
		{"Session timeout", span(MinSessionTimeoutMs, MaxSessionTimeoutMs)},
		{"Heartbeat interval", span(MinHeartbeatMs, MaxSessionTimeoutMs)},
		{"Close grace", span(MinCloseGraceMs, MaxCloseGraceMs)},
		{"Delay", span(0, MaxDelayMs)},
		{"Lifetime of a unique key", fmt.Sprintf("at most %d ms", uint64(MaxUniqueForMs))},
		{"Hold time of a group", fmt.Sprintf("at least %d ms", MinHoldMs)},
	})
}

// compareWithDescription checks the values that the document's layout found against those that the vector
// was made of.
func compareWithDescription(t *testing.T, v vector, values map[string][]string) {
	described := map[string]bool{}
	for line := range strings.Lines(v.text()) {
		line, isField := strings.CutPrefix(strings.TrimSuffix(line, "\n"), "# ")
		name, value, ok := strings.Cut(line, " = ")
		if !ok {
			name, value, ok = strings.Cut(line, ": ")
			name += " count"
		}
		if !isField || !ok {
			continue
		}
		described[name] = true
		got := values[name]
		number, _, _ := strings.Cut(value, " ")
		if !slices.Contains(got, value) && !slices.Contains(got, number) {
			t.Errorf("%s: %s is %s, by the document %q", v.name, name, value, got)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if !described[name] && !strings.HasPrefix(name, "header ") && !strings.HasSuffix(name, " length") {
			t.Errorf("%s: the document has %s, the code does not", v.name, name)
		}
	}
}
