package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
)

// The text output uses the state names, and JSON keeps the values that docs/reference/state-names.md maps to them.
func TestJobStatesHaveOneName(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		commandLine(t, b, "topic create jobs --queues 1")
		commandLine(t, b, "group create g --topic jobs --ordered --invisible 1h --session-timeout 5m")
		for _, keys := range []string{"done a", "retrying b", "leased c", "blocked c"} {
			state, orderKey, _ := strings.Cut(keys, " ")
			commandLine(t, b, fmt.Sprintf("send --topic jobs --unique-key %s --order-key %s %[1]s", state, orderKey))
		}
		commandLine(t, b, "pop --topic jobs --group g")
		s, err := dial(t, b).Register(within(t), "g", client.RegisterOptions{})
		if err != nil {
			t.Fatal(err)
		}
		batch, err := s.Pop(within(t), client.PopOptions{Topic: "jobs", Max: 10})
		if err != nil || len(batch.Deliveries) != 2 {
			t.Fatalf("pop: %+v, %v", batch, err)
		}
		if err := s.Release(within(t), batch.Deliveries[0], time.Hour); err != nil {
			t.Fatal(err)
		}
		commandLine(t, b, "send --topic jobs --unique-key ready --order-key d ready")

		page := read(t, "../../docs/reference/state-names.md")
		for state, value := range map[string]string{
			"done": "settled", "retrying": "waiting", "leased": "running", "blocked": "waiting", "ready": "waiting",
		} {
			show := "message show --topic jobs --unique-key " + state
			if text := commandLine(t, b, show).stdout; !regexp.MustCompile(`\ng +` + state + ` `).MatchString(text) {
				t.Errorf("the job is not shown as %s:\n%s", state, text)
			}
			if text := commandLine(t, b, show+" -o json").stdout; !strings.Contains(text, `"g","state":"`+value+`"`) {
				t.Errorf("the JSON state of a job that is %s is not %q: %s", state, value, text)
			}
			if !regexp.MustCompile(`\n\| ` + state + ` \|[^|]+\| ` + "`" + value + "`").MatchString(page) {
				t.Errorf("the reference does not map %s to %q", state, value)
			}
		}
		for command, want := range map[string]string{
			"group list":        "LEASED RETRYING READY OPEN DELAYED BLOCKED",
			"group keys g":      "KEY LEASED BACKLOG",
			"topic list":        "g: 1 ready, 1 leased, 1 retrying, 1 blocked",
			"top --every 100ms": "GROUP READY LEASED RETRYING BLOCKED DEAD",
			"group show g":      "LEASED REQUEUED DONE",
		} {
			if got := commandLine(t, b, command).stdout; !strings.Contains(strings.Join(strings.Fields(got), " "), want) {
				t.Errorf("%s does not print %q:\n%s", command, want, got)
			}
		}
	})
}

func TestJobIsShownAsReadyIfItsKeyHasRoom(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		commandLine(t, b, "topic create jobs --queues 1")
		commandLine(t, b, "group create g --topic jobs --max-per-key 2")
		at(t, b, numbered(5), "send", "--topic", "jobs", "--order-key", "a")
		c := dial(t, b)
		s, err := c.Register(within(t), "g", client.RegisterOptions{})
		if err != nil {
			t.Fatal(err)
		}
		if batch, err := s.Pop(within(t), client.PopOptions{Topic: "jobs", Max: 5}); err != nil || len(batch.Deliveries) != 2 {
			t.Fatalf("pop: %+v, %v", batch, err)
		}
		commandLine(t, b, "group update g --max-per-key 4")
		time.Sleep(time.Second)
		for offset, state := range []string{"leased", "leased", "ready", "ready", "blocked"} {
			text := commandLine(t, b, fmt.Sprint("message show --topic jobs --queue 0 --offset ", offset)).stdout
			if !regexp.MustCompile(`\ng +` + state + ` `).MatchString(text) {
				t.Errorf("job %d is not shown as %s:\n%s", offset, state, text)
			}
		}

		last, err := c.Peek(within(t), "jobs", 0, 4, 1)
		if err != nil {
			t.Fatal(err)
		}
		m, err := c.FindJob(within(t), client.JobRef{ID: last.Messages[0].ID})
		if err != nil {
			t.Fatal(err)
		}
		if got := summary.StateOf(within(t), c, m, &m.Groups[0], nil); got != "blocked" {
			t.Errorf("a blocked job whose content cannot be read is shown as %s", got)
		}
	})
}

func TestNoTableCountsReadyJobsAsRetryingOrBlocked(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		commandLine(t, b, "topic create jobs --queues 1")
		commandLine(t, b, "group create g --topic jobs --max-per-key 2")
		at(t, b, numbered(5), "send", "--topic", "jobs", "--order-key", "a")
		s, err := dial(t, b).Register(within(t), "g", client.RegisterOptions{})
		if err != nil {
			t.Fatal(err)
		}
		batch, err := s.Pop(within(t), client.PopOptions{Topic: "jobs", Max: 5})
		if err != nil {
			t.Fatal(err)
		}
		if err := s.Release(within(t), batch.Deliveries[0], time.Second); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second) // the job is ready again

		for _, c := range []struct{ command, want string }{
			{"group show g", "READY LEASED RETRYING OPEN DELAYED BLOCKED jobs 1 1 0 5 0 3"},
			{"group show g", "LEASED REQUEUED DONE SKIPPED DROPPED DEAD jobs 0 5 5 1 1 0"},
			{"group keys g", "KEY LEASED BACKLOG MAX LEASED MAX RATE LIMIT OF a 1 4"},
		} {
			if got := commandLine(t, b, c.command).stdout; !strings.Contains(strings.Join(strings.Fields(got), " "), c.want) {
				t.Errorf("%s does not print %q:\n%s", c.command, c.want, got)
			}
		}
	})
}

func TestHelpUsesTheStandardTerms(t *testing.T) {
	t.Parallel()
	unusual := regexp.MustCompile(`(?i)\b(settle[sd]?|parked|backing off|(given?|gives) (out|back)|figures?|anew|mend|` +
		`flat out|processor time|somebody|(goes|go) before)\b`)
	identifiers := strings.NewReplacer("sent, settled", "") // the names of counters in JSON
	var check func(c *cobra.Command)
	check = func(c *cobra.Command) {
		text := c.Short + "\n" + c.Long
		c.LocalFlags().VisitAll(func(f *pflag.Flag) { text += "\n" + f.Usage })
		if words := unusual.FindAllString(identifiers.Replace(text), -1); words != nil {
			t.Errorf("the help of '%s' says %q; docs/reference/state-names.md has the state names", c.CommandPath(), words)
		}
		for _, sub := range c.Commands() {
			check(sub)
		}
	}
	check(new(app).rootCommand())
}

func TestCommandsSayWhatIsSo(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		says := func(command, want string) {
			t.Helper()
			r := leasemq(t, strings.NewReader(""), append(strings.Fields(command), "--addr", b.Addr)...)
			if !strings.Contains(r.stdout+r.stderr, want) {
				t.Errorf("%s: %+v, want %q", command, r, want)
			}
		}
		says("session list", "no sessions")
		says("send --topic t x", "sent 1 message:")
		says("peek --topic t", "1 message in 8 queues")
		says("pop --topic t --group g --until-empty", "1 message;")
		says("group reset g --to earliest --dry-run", "1 message comes again")
		says("group reset --help", "18:00 (the last one)")
		says("broker drain", "broker drain --cancel")

		name := strings.Fields(at(t, b, "", "send", "--topic", "t", "--delay", "1h", "x").stdout)[0]
		at(t, b, "", "delay", "reschedule", "--topic", "t", "--delay", "2h", name)
		says("delay recall --topic t "+name, "A rescheduled message has a new handle")

		at(t, b, "s3cret", "user", "add", "ada", "--password-file", "-")
		setenv(t, userEnv, "ada")
		setenv(t, passwordEnv, "s3cret")
		at(t, b, "s3cret", "user", "add", "shop", "--password-file", "-", "--allow", "send *")
		says("send --topic t --user shop x", "apply only to LEASEMQ_USER, which is ada: set LEASEMQ_USER=shop")
		setenv(t, userEnv, "shop")
		says("group reset g --to earliest --dry-run", "lacks the right")
	})
}

// TestJSONDoesNotSteerTerminals: control characters are escaped, also those that JSON lets stand, and no text changes.
func TestJSONDoesNotSteerTerminals(t *testing.T) {
	t.Parallel()
	const text = "a\x1b[2J \u009b2J \u0080\u009f é\u00a0<b> 世"
	var out bytes.Buffer
	if err := jsonTo(&out, []string{text}); err != nil {
		t.Fatal(err)
	}
	if want := `["a\u001b[2J \u009b2J \u0080\u009f é` + "\u00a0" + `<b> 世"]` + "\n"; out.String() != want {
		t.Errorf("%q, not %q", out.String(), want)
	}
	var got []string
	if err := json.Unmarshal(out.Bytes(), &got); err != nil || got[0] != text {
		t.Errorf("it is read as %q, %v", got, err)
	}
}
