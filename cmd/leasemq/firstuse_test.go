package main

import (
	"strings"
	"testing"
)

func TestFirstUseNamesTheMissingRight(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "orders")
		at(t, b, "", "group", "create", "mail")
		at(t, b, "s3cret", "user", "add", "ada", "--password-file", "-")
		setenv(t, userEnv, "ada")
		setenv(t, passwordEnv, "s3cret")
		at(t, b, "s3cret", "user", "add", "shop", "--password-file", "-",
			"--allow", "send *", "--allow", "consume *", "--allow", "look *")
		setenv(t, userEnv, "shop")
		lacks := func(kind, name string) string {
			return "leasemq: " + strings.ToUpper(kind) + "_NOT_FOUND: no " + kind + " " + name +
				`, and user shop lacks the right "manage ` + kind + ":" + name + `" to create it.` +
				" An administrator can grant it: leasemq user update --help\n"
		}
		for command, want := range map[string]string{
			"pop --topic orders --group billing": lacks("group", "billing"),
			"pop --topic invoices --group mail":  lacks("topic", "invoices"),
			"send --topic invoices x":            lacks("topic", "invoices"),
			"send --topic oders x":               "leasemq: topic oders did not exist; did you mean orders?\n" + lacks("topic", "oders"),
			"peek --topic invoices":              "leasemq: TOPIC_NOT_FOUND: no topic invoices\n",
		} {
			r := leasemq(t, nil, append(strings.Fields(command), "--addr", b.Addr)...)
			if r.code != exitError || r.stderr != want {
				t.Errorf("%s: %+v, want %q", command, r, want)
			}
		}
	})
}

func TestMissingNamesAreReportedWithoutTheRequest(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g")
		const topic, group = "leasemq: TOPIC_NOT_FOUND: no topic none\n", "leasemq: GROUP_NOT_FOUND: no group none\n"
		for command, want := range map[string]string{
			"group create h --topic none":  topic,
			"group update g --topic none":  topic,
			"topic show none":              topic,
			"group advise none":            group,
			"group reset none --to latest": group,
		} {
			r := leasemq(t, nil, append(strings.Fields(command), "--addr", b.Addr)...)
			if r.code != exitError || r.stderr != want {
				t.Errorf("%s: %+v, want %q", command, r, want)
			}
		}
	})
}

func TestFsyncHelpGivesTheLossUnderLoad(t *testing.T) {
	t.Parallel()
	const loss = "about the last 100 ms, or 200 ms under heavy load"
	for name, text := range map[string]string{
		"broker --help":   leasemq(t, nil, "broker", "--help").stdout,
		"docs/storage.md": read(t, "../../docs/storage.md"),
	} {
		if !strings.Contains(strings.Join(strings.Fields(text), " "), loss) {
			t.Errorf("%s does not say %q", name, loss)
		}
	}
}
