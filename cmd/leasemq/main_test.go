package main

import (
	"strings"
	"testing"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/protocol"
)

func TestExitCodes(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "x\n", "send", "--topic", "there")
		for _, c := range []struct {
			args string
			code int
			says string
		}{
			{"", exitUsage, "needs a command"},
			{"topic", exitUsage, "needs a command"},
			{"nonsense", exitUsage, "unknown command"},
			{"topic nonsense", exitUsage, "unknown command"},
			{"topic create", exitUsage, "arg"},
			{"topic list --nonsense", exitUsage, "unknown flag"},
			{"topic list -o yaml", exitUsage, "one of text, json"},
			{"pop --topic there", exitUsage, `"group" not set`},
			{"pop --topic there --group g --max 0", exitUsage, "at least 1"},
			{"broker --segment-size 1X", exitUsage, "256MiB"},
			{"broker --fsync sometimes", exitUsage, "always, interval, never"},
			{"broker --limit producer=5", exitUsage, "producers, sequences"},
			{"broker --limit topics=20000", exitUsage, "from 1 to 10000"},
			{"broker --limit topics", exitUsage, "topics=1000"},
			{"group create g --max-renewals -2", exitUsage, "-1 for any number"},
			{"topic --help", exitOK, ""},
			{"topic list", exitOK, ""},
			{"topic create there", exitError, "TOPIC_EXISTS"},
			{"topic create a%b", exitUsage, "INVALID"},
			{"topic delete nowhere", exitError, "TOPIC_NOT_FOUND"},
			{"topic delete thre", exitError, "did you mean there?"},
			{"delay list --topic thre", exitError, "did you mean there?"},
			{"group show nobody", exitError, "GROUP_NOT_FOUND"},
			{"peek --topic nowhere", exitError, "TOPIC_NOT_FOUND"},
			{"send --topic t --file /nonexistent/file", exitError, "no such file"},
		} {
			args := strings.Fields(c.args)
			if c.args != "" && args[0] != "broker" {
				args = append(args, "--addr", b.Addr)
			}
			r := leasemq(t, strings.NewReader(""), args...)
			if r.code != c.code || !strings.Contains(r.stderr, c.says) {
				t.Errorf("leasemq %s: exit code %d, not %d; %q in %q", c.args, r.code, c.code, c.says, r.stderr)
			}
		}
	})
}

// A broker that dies with a SEND in its hands leaves the outcome unknown.
func TestUnknownOutcome(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		b.server.Drop(brokertest.ToClients, protocol.OpSend, -1)
		ended := make(chan result, 1)
		go func() {
			ended <- leasemq(t, strings.NewReader("x\n"), "send", "--topic", "t", "--addr", b.Addr, "--timeout", "1s", "-o", "json")
		}()
		awaitStat(t, dial(t, b), "messages_sent", 1)
		b.crash()
		r := <-ended
		if r.code != exitOutcomeUnknown || object(t, r.stdout)["unknown"] != 1.0 {
			t.Errorf("exit code %d, %s %s", r.code, r.stdout, r.stderr)
		}
	})
}

// The help text lists the exit codes. docs/reference/commands.md is generated from it.
func TestExitCodesAreDocumented(t *testing.T) {
	t.Parallel()
	for code, words := range map[string]string{
		"0": "done", "1": "an error; standard error says which", "2": "the command line is wrong",
		"3": "the store failed", "4": "outcome unknown: the connection was lost before the answer came",
	} {
		if !strings.Contains(exitHelp, "\n  "+code+"  "+words) {
			t.Errorf("the help text does not say %q of %s", words, code)
		}
	}
}
