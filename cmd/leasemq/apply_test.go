package main

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

func applied(t *testing.T, b *simulatedBroker, file string, flags ...string) result {
	t.Helper()
	return at(t, b, file, append([]string{"apply", "-"}, flags...)...)
}

func exported(t *testing.T, b *simulatedBroker) string {
	t.Helper()
	return at(t, b, "", "export").stdout
}

// addUsers creates users with the password "secret", and logs in as the first one.
func addUsers(t *testing.T, b *simulatedBroker, names ...string) {
	t.Helper()
	setenv(t, userEnv, "")
	for _, name := range names {
		at(t, b, "secret\n", "user", "add", name, "--password-file", "-")
		setenv(t, userEnv, names[0])
		setenv(t, passwordEnv, "secret")
	}
}

// A file that version 0.9 has exported may name the group in which a broker keeps the state of its standbys.
func TestApplySkipsTheGroupOfTheBroker(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		r := applied(t, b, "groups:\n  leasemq.internal.sites:\n    invisible: 30s\n  mail:\n")
		if r.stdout != "created group mail\n" || !strings.Contains(r.stderr, "leasemq.internal.sites belongs to the broker") {
			t.Errorf("apply printed %q and %q", r.stdout, r.stderr)
		}
	})
}

func TestApplyTheDocumentedExample(t *testing.T) {
	simulate(t, func(t *testing.T) {
		if !strings.Contains(read(t, "../../docs/reference/admin-tools.md"), manifestExample) {
			t.Error("docs/reference/admin-tools.md has another example than the help")
		}
		b := newBroker(t)
		addUsers(t, b, "ada", "shop")
		before := exported(t, b)
		dry := applied(t, b, manifestExample, "--dry-run").stdout
		if after := exported(t, b); after != before {
			t.Errorf("--dry-run has changed the broker:\n%s", after)
		}
		done := applied(t, b, manifestExample).stdout
		wouldBe := strings.NewReplacer("would create", "created", "would update", "updated", "nothing was changed: --dry-run\n", "")
		if wouldBe.Replace(dry) != done {
			t.Errorf("--dry-run printed\n%s\nand the run\n%s", dry, done)
		}
		for _, want := range []string{
			"created topic orders\n  queues: 16\n  max-age: 720h\n", "created binding of group billing to topic orders\n  tags: [paid]\n",
			"  max-expiries: 5\n", "updated user shop\n  requests: none -> 1000\n",
		} {
			if !strings.Contains(done, want) {
				t.Errorf("the output lacks %q:\n%s", want, done)
			}
		}
		if again := applied(t, b, manifestExample).stdout; again != "nothing to change\n" {
			t.Errorf("a second run printed\n%s", again)
		}
		setenv(t, userEnv, "shop")
		at(t, b, "new\n", "send", "--topic", "orders", "--tag", "new")
		at(t, b, "paid\n", "send", "--topic", "orders", "--tag", "paid")
		setenv(t, userEnv, "ada")
		if got := at(t, b, "", "pop", "--topic", "orders", "--group", "billing", "--until-empty").stdout; got != "paid\n" {
			t.Errorf("group billing got %q", got)
		}
	})
}

// groupRuleSamples returns legal values of a rule as flags take them, including its special ones.
func groupRuleSamples(x *protocol.Rule) []string {
	if x.IsBudget() {
		return []string{"7/m", "1/s", "-1"}
	}
	var samples []string
	switch x.Unit {
	case protocol.Word:
		return x.Words
	case protocol.Switch:
		return []string{"true", "false"}
	case protocol.Moment:
		return []string{"2020-01-02T03:04:05.678Z", earliest, latest}
	case protocol.Milliseconds:
		if samples = []string{fmt.Sprintf("%dms", max(x.Default-1, x.Least+1)%x.Most)}; x.Default == 0 || x.Default == x.Unlimited {
			samples = []string{"2h"}
		}
		if x.Unlimited != 0 {
			samples = append(samples, forever)
		}
	default:
		if samples = []string{"7", fmt.Sprint(max(x.Default, 1))}; x.Unlimited != 0 {
			samples = append(samples, "-1")
		}
	}
	if x.Zero != 0 && x.Zero != x.Unlimited {
		samples = append(samples, "0")
	}
	return samples
}

// The cases come from the tables of rules, so a new rule is covered as well.
func TestExportAndApplyCarryEveryRule(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source, target := newBroker(t), newBroker(t)
		var groups []string
		for i := range protocol.Rules {
			x := &protocol.Rules[i]
			if x.Flag == "" || x.Flag == "pause" {
				continue
			}
			for j, value := range groupRuleSamples(x) {
				groups = append(groups, fmt.Sprint(x.Flag, j))
				at(t, source, "", "group", "create", groups[len(groups)-1], "--"+x.Flag+"="+value)
			}
		}
		for _, x := range protocol.TopicRuleTable {
			value := x.Text(x.Least)
			if x.Unit == protocol.Switch {
				value = "true"
			}
			at(t, source, "", "topic", "create", x.Flag, "--"+x.Flag+"="+value, "--unique-for", "1500ms")
		}
		c := dial(t, source)
		for _, name := range []string{"null", "true", "010", "1e3", "-", "---", "a.b"} { // which YAML would misread
			if err := c.CreateTopicWith(within(t), name, client.TopicOptions{Queues: 2}); err != nil {
				t.Fatal(err)
			}
			tags := []string{name, "a: b #c", "\x1b\"\\\n\u2028é😀'"}
			if _, err := c.Subscribe(within(t), groups[0], name, client.SubscribeOptions{Tags: tags}); err != nil {
				t.Fatal(err)
			}
		}

		r := at(t, source, "", "export")
		if r.stderr != "" {
			t.Errorf("export warned: %s", r.stderr)
		}
		applied(t, target, r.stdout)
		if got := exported(t, target); got != r.stdout {
			t.Errorf("the copy differs:\n%s", applied(t, source, got, "--dry-run").stdout)
		}
		copied := dial(t, target)
		for _, name := range groups {
			want, err := clienthook.Of(c).GroupRules(within(t), name)
			if got, err2 := clienthook.Of(copied).GroupRules(within(t), name); err != nil || err2 != nil || got != want {
				t.Errorf("group %s has %+v, want %+v (%v, %v)", name, got, want, err, err2)
			}
		}
		if got := applied(t, target, at(t, source, "", "export", "-o", "json").stdout).stdout; got != "nothing to change\n" {
			t.Errorf("the JSON export differs:\n%s", got)
		}

		// Every rule can also be set back: give all groups the rules of a default one.
		at(t, source, "", "group", "create", "zz")
		defaults := ` {invisible: 30s, max-invisible: 6h, max-renewals: 3, max-total: 0, heartbeat: 3s, session-timeout: 10s,
    back-off: exponential, back-off-min: 1s, back-off-max: 5m, max-failures: -1, max-expiries: -1, max-session-losses: -1,
    max-in-flight: 10000, hold: forever, ordered: false, assigned: false, dead-for: 720h, from: earliest, on-dead: free,
    max-per-key: 0, max-key-rate: 0, key-rate-per: 1s, move-within: 30s, stalled-after: 10m, on-stalled: mark, max-rate: -1,
    rate-per: 1s, fair: false, keep-results: 24h, max-running: -1, burst: 1, key-burst: 1,
    budget: -1, budget-per: 1s, key-budget: -1, key-budget-per: 1s}
`
		file := "groups:\n"
		for _, name := range groups {
			file += "  " + name + ":" + defaults
		}
		applied(t, target, file)
		want, _ := clienthook.Of(c).GroupRules(within(t), "zz")
		for _, name := range groups {
			if got, err := clienthook.Of(copied).GroupRules(within(t), name); err != nil || got != want {
				t.Errorf("group %s was set back to %+v, want %+v (%v)", name, got, want, err)
			}
		}
	})
}

// ShowGroup reports 16 as its max-failures whether or not that limit is enforced.
func TestExportTellsAnEnforcedLimitFromItsDefault(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g")
		if text := exported(t, b); strings.Contains(text, "max-failures") {
			t.Errorf("without the limit:\n%s", text)
		}
		if got := applied(t, b, "groups: {g: {max-failures: 16}}").stdout; got != "updated group g\n  max-failures: -1 -> 16\n" {
			t.Errorf("apply printed %q", got)
		}
		if text := exported(t, b); !strings.Contains(text, "max-failures: 16\n") {
			t.Errorf("with the limit:\n%s", text)
		}
	})
}

func TestApplyLeavesWhatTheFileDoesNotMention(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		const first = `
topics: {t: {queues: 2, max-age: 1h}, u: {}}
groups:
  g: {ordered: true, from: latest, topics: {t: {tags: [a]}, u: {}}}
  h:
`
		applied(t, b, first)
		at(t, b, "x\n", "send", "--topic", "t", "--tag", "a")
		at(t, b, "", "group", "pause", "g")
		before := exported(t, b)
		for _, file := range []string{first, before, "topics: {t: }\ngroups: {g: {topics: [t]}}", "# nothing"} {
			if got := applied(t, b, file).stdout; got != "nothing to change\n" {
				t.Errorf("%s\nprinted\n%s", file, got)
			}
		}
		r := applied(t, b, "topics: {t: {max-age: 30m}}\ngroups: {g: {invisible: 1m, topics: {t: {tags: [b]}}}}")
		want := strings.NewReplacer("max-age: 1h", "max-age: 30m", "[a]", "[b]").Replace(before)
		if got := exported(t, b); got != strings.Replace(want, "  g:\n", "  g:\n    invisible: 1m\n", 1) {
			t.Errorf("before:\n%s\nafter:\n%s", before, got)
		}
		if !strings.Contains(r.stderr, "stricter max-age") || !strings.Contains(r.stderr, "gets narrower") {
			t.Errorf("the warnings are %q", r.stderr)
		}
		if rules, err := clienthook.Of(dial(t, b)).GroupRules(within(t), "g"); err != nil || rules.PauseMs != protocol.PauseForever {
			t.Errorf("the pause has ended: %+v, %v", rules, err)
		}
	})
}

func TestApplyChangesNothingIfTheFileHasAMistake(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		addUsers(t, b, "ada")
		at(t, b, "", "topic", "create", "t", "--queues", "4")
		at(t, b, "", "group", "create", "g", "--max-invisible", "1m")
		before := exported(t, b)
		many := ""
		for i := range 50 {
			many += fmt.Sprintf("key%d: 1\n", i)
		}
		for text, want := range map[string]string{
			"  t: {queues: 2}":                          ":3: topic t has 4 queues",
			"  t: {queues: 0}":                          `:3: invalid value "0" for queues`,
			"  t: {max-size: 5}":                        "the least is 64KB",
			"  t: {unique-until: done}":                 "one of window, started, ended",
			"  t: {max-age: -1h}":                       "a positive duration",
			"  t: {queus: 4}":                           "did you mean queues?",
			"  a/b:":                                    ":3: topic name",
			"  new:":                                    "is also set in line 2",
			"  t: 4":                                    "t needs indented",
			"  t: *other":                               "aliases and tags are not supported",
			"  t: " + strings.Repeat("[", 30_000):       "nested more than 10 levels",
			"#" + strings.Repeat("x", 1<<20):            "the entry that begins here is too large",
			many:                                        "and 30 more",
			"groups: {g: {invisible: 2m}}":              "longer than the max invisible time",
			"groups: {g: {invisible: 0}}":               "cannot be 0",
			"groups: {g: {invisible: }}":                "needs one value",
			"groups: {g: {pause: 1h}}":                  `unknown key "pause"`,
			"groups: {g: {from: '18:00'}}":              "a time like",
			"groups: {g: {topics: [missing]}}":          "neither in the file nor on the broker",
			"groups: {g: {topics: {t: {tags: ['*']}}}}": "exactly that tag",
			"groups: {g: {topics: {t: {tags: [a], initial-tags: [b]}}}}": "but not both",
			"groups: {g: {topics: {t: {tags: }}}}":                       "needs a list",
			"users: {bob: }":                                             "leasemq user add bob",
			"users: {ada: {rights: [fly *]}}":                            "is none of send",
			"users: {ada: {rights: []}}":                                 "no user would be left",
			"users: {ada: {limits: {bytes: 1}}}":                         "1KB to 10GB",
		} {
			r := leasemq(t, strings.NewReader("topics:\n  new:\n"+text+"\n"), "apply", "-", "--addr", b.Addr)
			if r.code != exitUsage || !strings.Contains(r.stderr, want) {
				t.Errorf("%.60q: exit code %d, %.500s; want %q", text, r.code, r.stderr, want)
			}
		}
		if after := exported(t, b); after != before {
			t.Errorf("the broker has changed:\n%s", after)
		}
	})
}

func TestApplyReportsWhatItDidBeforeARefusal(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t, "--limit", "topics=1")
		r := leasemq(t, strings.NewReader("topics: {a: , b: }\ngroups: {g: }"), "apply", "-", "--addr", b.Addr, "-o", "json")
		var out applyResult
		if err := json.Unmarshal([]byte(r.stdout), &out); err != nil {
			t.Fatal(err, r)
		}
		var done []bool
		for _, c := range out.Changes {
			done = append(done, c.Done)
		}
		if r.code != exitError || !slices.Equal(done, []bool{true, false, false}) ||
			!strings.Contains(r.stderr, "stopped after 1 of 3 changes: cannot create topic b") {
			t.Errorf("got %+v", r)
		}
	})
}

func TestApplyHandsOverTheAdministration(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		addUsers(t, b, "ada", "bob", "eve")
		applied(t, b, `users: {ada: {rights: ["look *"]}, eve: {rights: ["send topic:t"]}, bob: {rights: ["manage *"]}}`)
		if r := at(t, b, "", "export"); strings.Contains(r.stdout, "users:") || !strings.Contains(r.stderr, "has no users") {
			t.Errorf("an export without the right to list users: %+v", r)
		}
		setenv(t, userEnv, "bob")
		if text := exported(t, b); !strings.Contains(text, `rights: ["send topic:t"]`) {
			t.Errorf("got\n%s", text)
		}
	})
}

func TestExportAndApplyDoNotRepeatListsForEachBinding(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		const topics = 10
		for i := range topics { // the name of one tag is in the action log, and that of the other only in a message
			topic, tag := fmt.Sprint("t", i), fmt.Sprint("tag", i)
			at(t, b, "x\n", "send", "--topic", topic, "--tag", "sent")
			applied(t, b, fmt.Sprintf("groups: {logged: {topics: {%s: {tags: [%s]}}}}", topic, tag))
			at(t, b, "", "pop", "--topic", topic, "--group", "popped", "--tag", "sent", "--create", "--until-empty")
		}
		c := dial(t, b)
		wantRequests := func(command string, most map[string]uint64, run func()) {
			t.Helper()
			count := func() map[string]uint64 {
				stats, err := admin.Stats(within(t), c)
				noError(t, err)
				values := map[string]uint64{}
				for _, s := range stats {
					values[s.Name] = s.Value
				}
				return values
			}
			before := count()
			run()
			after := count()
			for name, want := range most {
				if got := after["requests_"+name] - before["requests_"+name]; got == 0 || got > want {
					t.Errorf("%s sent %s %d times, want 1 to %d", command, name, got, want)
				}
			}
		}
		var text string
		wantRequests("export", map[string]uint64{"list_actions": 1, "list_topics": 2, "show_sources": 2}, func() { text = exported(t, b) })
		if !strings.Contains(text, "t3: {tags: [tag3]}") || strings.Count(text, "{initial-tags: [sent]}") != topics {
			t.Errorf("export printed\n%s", text)
		}
		wantRequests("apply", map[string]uint64{"list_topics": 1, "show_sources": 2}, func() {
			if got := applied(t, b, text).stdout; got != "nothing to change\n" {
				t.Errorf("applying the export printed\n%s", got)
			}
		})
	})
}

func TestApplyReadsALargeExport(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const schedules = 300
		var file strings.Builder
		file.WriteString("topics:\n  t:\ngroups:\n  g:\n    topics: [t]\nschedules:\n")
		for i := range schedules {
			fmt.Fprintf(&file, "  s%d:\n    topic: t\n    every: 24h\n    body: '%s'\n", i, strings.Repeat("[1],", 900))
		}
		source := newBroker(t)
		applied(t, source, file.String())
		want := exported(t, source)
		for _, format := range []string{"text", "json"} {
			r := at(t, source, "", "export", "-o", format)
			if len(r.stdout) <= 1<<20 || r.stderr != "" {
				t.Errorf("the export as %s has %d bytes, and the warnings %q", format, len(r.stdout), r.stderr)
			}
			target := newBroker(t)
			applied(t, target, r.stdout)
			if exported(t, target) != want {
				t.Errorf("the export as %s gives another broker", format)
			}
		}
	})
}

func TestExportFailsOnlyIfTheTagsOfAnOperatorsFilterAreUnknown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "x\n", "send", "--topic", "t", "--tag", "seen")
		at(t, b, "", "pop", "--topic", "t", "--group", "known", "--tag", "seen", "--create", "--until-empty")
		at(t, b, "", "pop", "--topic", "t", "--group", "unknown", "--tag", "seen,unseen", "--create", "--until-empty")
		r := leasemq(t, nil, "export", "--addr", b.Addr)
		if r.code != 0 || strings.Count(r.stdout, "tags: ") != 1 || !strings.Contains(r.stdout, "t: {initial-tags: [seen]}") ||
			!strings.Contains(r.stderr, "group unknown to topic t is left out") {
			t.Errorf("with a consumer's filter, got %+v", r)
		}
		at(t, b, "", "group", "filter", "unknown", "--topic", "t", "--keep")
		r = leasemq(t, nil, "export", "--addr", b.Addr)
		if r.code != exitError || strings.Count(r.stdout, "tags: ") != 1 || !strings.Contains(r.stderr, "missing bindings is 1") {
			t.Errorf("with an operator's filter, got %+v", r)
		}
		if got := applied(t, b, r.stdout).stdout; got != "nothing to change\n" {
			t.Errorf("applying the export printed\n%s", got)
		}
	})
}

func TestApplyRemovesTheLimitsOfThePreviousFile(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const mistaken = "topics: {kept: {max-age: 1m}, dropped: {max-size: 1GB}, stated: {max-age: 1m}, by-hand: {max-age: 1m}, deleted: {max-age: 1m}}"
		b := newBroker(t)
		applied(t, b, mistaken, "--previous", t.TempDir()+"/missing")
		at(t, b, "", "topic", "update", "by-hand", "--max-age", "2h")
		at(t, b, "", "topic", "delete", "deleted", "--yes")
		got := applied(t, b, "topics: {kept: {}, stated: {max-age: 3h}, by-hand: {}}", "--previous", writeConfig(t, mistaken)).stdout
		const want = "updated topic kept\n  max-age: 1m -> 0\nupdated topic stated\n  max-age: 1m -> 3h\nupdated topic dropped\n  max-size: 1GB -> 0\n"
		if got != want {
			t.Errorf("got\n%swant\n%s", got, want)
		}
		if got := applied(t, b, "{}", "--previous", writeConfig(t, "topics: {stated: {max-age: 3h}}")).stdout; !strings.Contains(got, "3h -> 0") {
			t.Errorf("a file without definitions gives %q", got)
		}
	})
}

func TestApplyCanKeepTheQueuesThatAWorkerHasCreated(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "orders")
		r := applied(t, b, "topics: {orders: {queues: 4, max-age: 30d}}", "--keep-queues")
		if strings.Contains(r.stdout, "queues") || !strings.Contains(r.stdout, "max-age") || !strings.Contains(r.stderr, "keeps its 8 queues") {
			t.Errorf("apply printed %q and %q", r.stdout, r.stderr)
		}
		r = leasemq(t, nil, "apply", writeConfig(t, "topics: {orders: {queues: 1}}"), "--keep-queues", "--addr", b.Addr)
		if r.code != exitUsage {
			t.Errorf("one queue stands for an order, but: %+v", r)
		}
	})
}
