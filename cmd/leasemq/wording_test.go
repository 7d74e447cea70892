package main

import (
	"strings"
	"testing"
)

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
