package main

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/config/settings"
	"github.com/leasemq/leasemq/internal/server"
	"github.com/leasemq/leasemq/protocol"
)

var update = flag.Bool("update", false, "write the generated parts of docs/reference and deploy/leasemq.yaml")

const regenerate = "go test ./cmd/leasemq ./internal/web/httpserver -run TestReference -update"

// parallelUnlessUpdating keeps tests that write the same page from running at the same time.
func parallelUnlessUpdating(t *testing.T) {
	if !*update {
		t.Parallel()
	}
}

// upToDate fails the test if the file differs from want. With -update it writes the file instead.
func upToDate(t *testing.T, path, want string) {
	t.Helper()
	switch {
	case read(t, path) == want:
	case !*update:
		t.Errorf("%s is out of date; run: %s", path, regenerate)
	default:
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// partUpToDate is upToDate for the text between two markers in a page of docs/reference.
func partUpToDate(t *testing.T, page, part, want string) {
	t.Helper()
	path := "../../docs/reference/" + page
	begin, end := "<!-- begin generated "+part+" -->\n", "<!-- end generated "+part+" -->\n"
	before, rest, _ := strings.Cut(read(t, path), begin)
	_, after, found := strings.Cut(rest, end)
	if !found {
		t.Fatalf("%s lacks the markers %q and %q", path, begin, end)
	}
	upToDate(t, path, before+begin+"\n"+want+"\n"+end+after)
}

func markdownRow(cells ...string) string {
	escaped := make([]string, len(cells))
	for i, cell := range cells {
		escaped[i] = strings.ReplaceAll(cell, "|", `\|`)
	}
	return "| " + strings.Join(escaped, " | ") + " |\n"
}

func markdownHeader(titles ...string) string {
	return markdownRow(titles...) + strings.Repeat("|---", len(titles)) + "|\n"
}

func TestReferenceCommands(t *testing.T) {
	parallelUnlessUpdating(t)
	index, sections := markdownHeader("Command", "Purpose"), ""
	var visit func(c *cobra.Command)
	visit = func(c *cobra.Command) {
		path := c.CommandPath()
		r := leasemq(t, nil, append(strings.Fields(path)[1:], "--help")...)
		if r.code != exitOK {
			t.Fatalf("%s --help: %s", path, r.stderr)
		}
		help, _, _ := strings.Cut(r.stdout, "\nGlobal Flags:")
		index += markdownRow(fmt.Sprintf("[`%s`](#%s)", path, strings.ReplaceAll(path, " ", "-")), c.Short)
		sections += fmt.Sprintf("\n## %s\n\n```text\n%s\n```\n", path, strings.TrimSpace(help))
		for _, sub := range c.Commands() {
			if sub.IsAvailableCommand() || sub.IsAdditionalHelpTopicCommand() {
				visit(sub)
			}
		}
	}
	visit(new(app).rootCommand())
	partUpToDate(t, "commands.md", "commands", index+sections)
}

func TestReferenceSettings(t *testing.T) {
	parallelUnlessUpdating(t)
	table := markdownHeader("Setting", "Default", "Values", "Reload", "Description")
	eachSetting(func(f *pflag.Flag) {
		live, values := "", allowedValuesOf(f)
		if server.IsLive(f.Name) {
			live = "yes"
		}
		if f.Name == "limit" {
			values = "see [Limits](limits.md#broker-limits)"
		}
		table += markdownRow("`"+f.Name+"`", settings.DefaultOf(f), values, live, settings.PurposeOf(f))
	})
	partUpToDate(t, "settings.md", "settings", table)
	upToDate(t, "../../deploy/leasemq.yaml", exampleConfig())
}

// limitTexts has, for each name of --limit, what the limit counts and what happens when it is reached.
var limitTexts = map[string][2]string{
	"topics": {"Topics (`topics`).", "New topics are refused."},
	"groups": {"Groups (`groups`).", "New groups are refused."},
	"queues": {"Queues in all topics.", "New topics and queues are refused."},
	"cursors": {"Pairs of a queue and a group that reads it.",
		"A group's first pop from a topic is refused."},
	"sessions":       {"Consumer sessions (`sessions`).", "New consumers are refused."},
	"schedules":      {"Schedules.", "New schedules are refused."},
	"session-leases": {"Leases of one session.", "The session's pops are refused."},
	"unsettled": {"Messages that were delivered and are not finished (`messages_unsettled`). " +
		"Each takes 93 bytes of memory.",
		"Pops return only redeliveries."},
	"steps": {"Steps, children and signals of unfinished jobs (`steps`). A step takes about 75 bytes of memory, and a child twice that.",
		"Above half of it, jobs with steps are postponed before they start, and signals for them are refused. " +
			"At the limit, new children and signals are refused, except for one tree of jobs at a time, up to twice the limit."},
	"parked": {"Blocked messages that were never delivered (`messages_for_keys`). " +
		"Each takes 9 bytes of memory if they are adjacent.",
		"Later messages also wait, until some blocked messages are delivered."},
	"delayed": {"Delayed messages (`delay_pending`).", "Delayed sends to the topic are refused."},
	"dead-letters": {"Dead letters (`dead_letters`). Each takes about 130 bytes of memory.",
		"Jobs that would become dead letters keep retrying."},
	"unique-keys": {"Remembered unique keys (`unique_keys`). Each takes 80 bytes of memory, and more while it outlasts its time.",
		"Sends with a unique key are refused until a key of the topic expires, or a job that has outlasted its key's time finishes. " +
			"Copies to `%DLQ%GROUP` also wait, because each uses a key for one hour."},
	"producers": {"Producers that have sent in the last 15 minutes (`producers_busy`). " +
		"Each run of `leasemq send` is one. A producer with one message takes 61 bytes of memory.",
		"New producers are refused until the oldest has been idle for 15 minutes."},
	"sequences": {"Sent messages whose duplicates can be detected (`producer_sequences`), counted in blocks of 16. " +
		"Each takes 25 bytes of memory until it expires, or until its producer " +
		"[has seen the answer](protocol-messaging.md#send).",
		"The oldest are forgotten (`producer_sequences_forgotten`). " +
			"A producer that repeats one of them is told that the outcome is unknown."},
	"output": {"Bytes of memory for the [live output](../results.md) of all jobs (`output_bytes`).",
		"The output of ended attempts is freed first. Then new output is refused (`output_refused`), and its jobs go on."},
	"unread": {"Bytes of memory for unread or unfinished responses and partly received requests (`unread_bytes`).",
		"The connections that hold much and have been idle longest are closed with `SLOW_CONSUMER` " +
			"(`connections_cut_unread`). Their clients reconnect and repeat the requests, so nothing is lost."},
}

func TestReferenceBrokerLimits(t *testing.T) {
	parallelUnlessUpdating(t)
	table := markdownHeader("Limit", "Default", "Range", "What it counts", "When it is reached")
	for _, name := range broker.LimitNames() {
		texts, ok := limitTexts[name]
		if !ok {
			t.Errorf("describe the limit %s in limitTexts", name)
		}
		least, usual, most := broker.LimitBounds(name)
		defaultText := countText(usual)
		if name == "unread" {
			defaultText = "1/32 of the memory of the container or machine, from 64M to 1024M"
		}
		table += markdownRow("`"+name+"`", defaultText, countText(least)+" to "+countText(most), texts[0], texts[1])
	}
	partUpToDate(t, "limits.md", "broker limits", table)
}

func TestReferenceUserLimits(t *testing.T) {
	parallelUnlessUpdating(t)
	table := markdownHeader("Limit", "Unit", "What it counts", "Range")
	for _, x := range protocol.UserLimitTypes {
		text := func(n uint64) string { return protocol.UserLimit{Number: x.Number, Value: n}.ValueText() }
		table += markdownRow("`"+x.Name+"`", x.Unit, x.Meaning, text(x.Least)+" to "+text(x.Most))
	}
	partUpToDate(t, "limits.md", "user limits", table)
}

func TestReferenceFixedLimits(t *testing.T) {
	parallelUnlessUpdating(t)
	size := func(bytes int) string {
		switch {
		case bytes%(1<<20) == 0:
			return fmt.Sprintf("%d MiB", bytes>>20)
		case bytes%(1<<10) == 0:
			return fmt.Sprintf("%d KiB", bytes>>10)
		}
		return fmt.Sprintf("%d bytes", bytes)
	}
	span := func(ms int64) string {
		switch d := time.Duration(ms) * time.Millisecond; {
		case d%(24*time.Hour) == 0 && d > 24*time.Hour:
			return fmt.Sprintf("%d days", d/(24*time.Hour))
		case d%time.Hour == 0:
			return fmt.Sprintf("%d h", d/time.Hour)
		case d%time.Minute == 0:
			return fmt.Sprintf("%d min", d/time.Minute)
		case d%time.Second == 0:
			return fmt.Sprintf("%d s", d/time.Second)
		}
		return fmt.Sprintf("%d ms", ms)
	}
	table := markdownHeader("What", "Limit")
	for _, row := range [][2]any{
		{"Body of a message, as stored", size(protocol.MaxBodyBytes)},
		{"Body of a message, before compression", size(codec.MaxDecompressed)},
		{"Properties of a message",
			fmt.Sprintf("%d, with %s in total", codec.MaxProperties, size(codec.MaxPropertyBytes))},
		{"Key, order key, unique key, tag or consumer ID", size(protocol.MaxFieldBytes)},
		{"Checkpoint", size(protocol.MaxCheckpointBytes)},
		{"Result", size(protocol.MaxResultBytes)},
		{"Output of one attempt", size(protocol.MaxOutputBytes)},
		{"Attempts kept in the history of a message", protocol.MaxAttempts},
		{"Name of a topic or group", size(protocol.MaxNameBytes)},
		{"Queues per topic", protocol.MaxQueuesPerTopic},
		{"Tags in a filter", protocol.MaxFilterTags},
		{"Rights per user", protocol.MaxRights},
		{"One request", size(protocol.MaxFrameBytes)},
		{"Messages per send request", protocol.MaxSendEntries},
		{"Messages per ack request", protocol.MaxAckEntries},
		{"Messages per pop", fmt.Sprintf("%d, or %s (but always at least one message)",
			protocol.MaxPopMessages, size(protocol.MaxPopBytes))},
		{"Waiting pops per session", protocol.MaxSessionWaitingPops},
		{"Waiting pops per connection", protocol.MaxWaitingPops},
		{"Waits for jobs per connection", protocol.MaxWaits},
		{"Unanswered lookups, such as peeks, per connection", protocol.MaxLookups},
		{"Unanswered requests that find, cancel or signal one job, per connection", protocol.MaxJobLookups},
		{"Leases per queue and group", protocol.MaxInFlightPerQueue},
		{"Length of a lease", span(protocol.MinInvisibleMs) + " to " + span(protocol.MaxInvisibleMs)},
		{"Session timeout", span(protocol.MinSessionTimeoutMs) + " to " + span(protocol.MaxSessionTimeoutMs)},
		{"Time that a pop can wait", span(protocol.MaxAwaitMs)},
		{"Delay of a message", span(protocol.MaxDelayMs)},
		{"Stated time for which a unique key is remembered", span(protocol.MaxUniqueForMs)},
		{"[Unique rules of tags](delivery.md#declared-rules) of one topic", protocol.MaxTopicUniqueRules},
		{"Unique rules of all topics", protocol.MaxUniqueRules},
	} {
		table += markdownRow(fmt.Sprint(row[0]), fmt.Sprint(row[1]))
	}
	partUpToDate(t, "limits.md", "fixed limits", table)
}

// notOfTheBroker are the directories whose code does not write to the broker's log.
var notOfTheBroker = []string{
	"bench", "client", "cmd/leasemq-gateway", "deploy", "examples", "internal/gateway", "internal/testing/journaltest",
	"internal/outboxrelay", "internal/testing/testdb", "internal/work", "python", "top", "vendor",
}

// inspectBrokerSource calls visit with every syntax node of the broker's source code, without tests.
func inspectBrokerSource(t *testing.T, visit func(ast.Node)) {
	t.Helper()
	err := filepath.WalkDir("../..", func(path string, entry fs.DirEntry, err error) error {
		name := strings.TrimPrefix(filepath.ToSlash(path), "../../")
		switch {
		case err != nil:
			return err
		case entry.IsDir() && path != "../.." && (name[0] == '.' || slices.Contains(notOfTheBroker, name)):
			return filepath.SkipDir
		case !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for node := range ast.Preorder(file) {
			visit(node)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

const ellipsis = "…"

// literalText returns the text of a string expression, with ellipsis for each part that is not a literal.
func literalText(node ast.Node) string {
	switch x := node.(type) {
	case *ast.BasicLit:
		if text, err := strconv.Unquote(x.Value); err == nil {
			return text
		}
	case *ast.BinaryExpr:
		return literalText(x.X) + literalText(x.Y)
	}
	return ellipsis
}

// attributeKeys returns the keys in the arguments of a slog call, which are key-value pairs or calls like slog.Int.
func attributeKeys(args []ast.Expr) (keys []string) {
	for i := 0; i < len(args); i++ {
		if key := literalText(args[i]); key != ellipsis {
			keys = append(keys, key)
			i++
		} else if call, ok := args[i].(*ast.CallExpr); ok && strings.HasPrefix(types.ExprString(call.Fun), "slog.") {
			keys = append(keys, literalText(call.Args[0]))
		}
	}
	return keys
}

func TestReferenceLogMessages(t *testing.T) {
	parallelUnlessUpdating(t)
	logCall := regexp.MustCompile(`(?:^|\.)[lL]og(?:ger)?(?:\(\))?\.(Error|Warn|Info)$`)
	rows := map[string]map[string]bool{"Error": {}, "Warn": {}, "Info": {}}
	inspectBrokerSource(t, func(node ast.Node) {
		call, ok := node.(*ast.CallExpr)
		if !ok || len(call.Args) == 0 {
			return
		}
		level, message := logCall.FindStringSubmatch(types.ExprString(call.Fun)), literalText(call.Args[0])
		if level != nil && message != ellipsis {
			rows[level[1]][markdownRow("`"+message+"`", strings.Join(attributeKeys(call.Args[1:]), ", "))] = true
		}
	})
	var tables []string
	for _, level := range []string{"Error", "Warn", "Info"} {
		if len(rows[level]) < 10 {
			t.Errorf("found only %d messages of the level %s", len(rows[level]), level)
		}
		tables = append(tables, "### "+strings.ToUpper(level)+"\n\n"+markdownHeader("Message", "Attributes")+
			strings.Join(slices.Sorted(maps.Keys(rows[level])), ""))
	}
	partUpToDate(t, "log-messages.md", "log messages", strings.Join(tables, "\n"))
}

// An operator searches the page for the text in the log, so each explained message must occur in the source code.
func TestReferenceExplainsRealLogMessages(t *testing.T) {
	parallelUnlessUpdating(t)
	var texts strings.Builder
	inspectBrokerSource(t, func(node ast.Node) {
		if text := literalText(node); text != ellipsis {
			texts.WriteString(text + "\n")
		}
	})
	explained, _, _ := strings.Cut(read(t, "../../docs/reference/log-messages.md"), "<!-- begin generated")
	rows := regexp.MustCompile("(?m)^\\| `([^`]+)` \\|").FindAllStringSubmatch(explained, -1)
	if len(rows) < 30 {
		t.Errorf("found only %d explained messages", len(rows))
	}
	for _, row := range rows {
		if !strings.Contains(texts.String(), row[1]) {
			t.Errorf("docs/reference/log-messages.md explains %q, which the broker does not log; edit that row", row[1])
		}
	}
}
