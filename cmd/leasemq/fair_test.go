package main

import (
	"strings"
	"testing"
)

func TestFairGroupFromTheCommandLine(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		run := func(input string, args ...string) string {
			t.Helper()
			r := leasemq(t, strings.NewReader(input), append(args, "--addr", b.Addr)...)
			if r.code != exitOK {
				t.Fatalf("%v: %+v", args, r)
			}
			return strings.Join(strings.Fields(r.stdout), " ")
		}
		want := func(got, part string) {
			t.Helper()
			if !strings.Contains(got, part) {
				t.Errorf("%q does not contain %q", got, part)
			}
		}
		applied(t, b, "topics:\n  t: {queues: 1}\ngroups:\n  g: {fair: true, topics: [t]}\n")
		want(run("", "export"), "fair: true")
		run(strings.Repeat("big\n", 200), "send", "--topic", "t", "--order-key", "big")
		run("small", "send", "--topic", "t", "--order-key", "small")
		run("none\nnone", "send", "--topic", "t")
		want(run("", "pop", "--topic", "t", "--group", "g", "--max", "3"), "big small none")
		want(run("", "group", "keys", "g"), "KEY LEASED BACKLOG MAX LEASED MAX RATE LIMIT OF big 0 199 - - the group (no key) 0 1")
		want(run("", "group", "list", "-o", "json"), `"ready":200`)
		want(run("", "group", "show", "g"), "DROPPED DEAD t 0 203 203 0 0 3 0 0 0")

		for _, other := range []string{"ordered", "assigned"} {
			r := leasemq(t, nil, "group", "create", "x", "--fair", "--"+other, "--addr", b.Addr)
			want(r.stderr, "cannot be both fair and "+other)
		}
		run("", "group", "update", "g", "--fair=false")
		want(run("", "group", "show", "g", "-o", "json"), `"fair":false`)
	})
}
