package main

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// A group whose messages all have one key works, one message at a time, and group show says why it is slow.
func TestOneKeyForAll(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g", "--ordered")
		at(t, b, strings.Repeat("x\n", 150), "send", "--topic", "jobs", "--order-key", "all")
		at(t, b, "", "group", "key", "g", "all", "--pause")
		at(t, b, "", "pop", "--topic", "jobs", "--group", "g")
		if r := at(t, b, "", "group", "show", "g"); !strings.Contains(r.stdout, "All 150 blocked messages of jobs have one order key") {
			t.Errorf("%s", r.stdout)
		}
		if keys := at(t, b, "", "group", "keys", "g").stdout; !strings.Contains(keys, "paused") || !strings.Contains(keys, "150") {
			t.Errorf("%s", keys)
		}
		at(t, b, "", "group", "key", "g", "all", "--clear")
		if r := leasemq(t, nil, "group", "key", "g", strings.Repeat("x", 256), "--pause", "--addr", b.Addr); r.code != exitUsage || !strings.Contains(r.stderr, "limit 255") {
			t.Errorf("a key of 256 bytes: exit code %d, %s", r.code, r.stderr)
		}
		if r := at(t, b, "", "pop", "--topic", "jobs", "--group", "g", "--max", "150"); r.stdout != strings.Repeat("x\n", 150) {
			t.Errorf("%d lines: %s", strings.Count(r.stdout, "\n"), r.stderr)
		}
	})
}

func TestKeysTellOfDeadLettersThatHoldThem(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "billing", "--ordered", "--on-dead", "hold", "--max-failures", "1")
		at(t, b, numbers(3), "send", "--topic", "orders", "--order-key", "ada")
		failAll(t, b, "orders", func(string) string { return "no address" })
		_, command, ok := strings.Cut(at(t, b, "", "group", "keys", "billing").stderr, "dropped: leasemq ")
		if !ok {
			t.Fatal("nothing says why the key waits")
		}
		if list := at(t, b, "", strings.Fields(command)...).stdout; !strings.Contains(list, "no address") {
			t.Errorf("%s: %s", command, list)
		}
		at(t, b, "", "group", "update", "billing", "--on-dead", "free")
		if r := at(t, b, "", "group", "keys", "billing"); strings.Contains(r.stderr, "dead letters") {
			t.Errorf("they hold nothing: %s", r.stderr)
		}
	})
}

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

func TestGroupKeyKeepsTheLimitThatItDoesNotName(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g", "--max-per-key", "1", "--max-key-rate", "50")
		for _, step := range []struct{ flags, limits, note string }{
			{"--rate 1000", "1 1000", ""},
			{"--running 20", "20 1000", ""},
			{"--rate 5", "20 5", ""},
			{"--pause", "0 5", ""},
			{"--resume", "20 5", ""},
			{"--running 0", "0 5", ""},
			{"--rate 6 --pause", "0 6", ""},
			{"--rate 7", "20 7", "ended the pause"},
			{"--pause", "0 7", ""},
			{"--running -1", "-1 7", "ended the pause"},
			{"--pause", "0 7", ""},
			{"--clear", "", ""},
			{"--pause", "0 50", ""},
			{"--resume", "", ""},
			{"--resume", "", ""},
			{"--running 3", "3 50", ""},
		} {
			r := at(t, b, "", append([]string{"group", "key", "g", "a"}, strings.Fields(step.flags)...)...)
			limits := ""
			for _, k := range list(t, at(t, b, "", "group", "keys", "g", "-o", "json").stdout) {
				limits = fmt.Sprint(k["max_running"], " ", k["max_rate"])
			}
			if limits != step.limits || !strings.Contains(r.stderr, step.note) || step.note == "" && r.stderr != "" {
				t.Errorf("%s: limits %q, want %q; note %q, want %q", step.flags, limits, step.limits, r.stderr, step.note)
			}
		}
	})
}

func TestAKeyFollowsTheGroupsLimitThatItDoesNotName(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g", "--max-per-key", "1")
		at(t, b, "", "group", "key", "g", "a", "--rate", "600/m", "--pause")
		at(t, b, "", "group", "update", "g", "--max-per-key", "4")
		table := strings.Join(strings.Fields(at(t, b, "", "group", "keys", "g").stdout), " ")
		wantAll(t, table, "LIMIT OF STATE a 0 0 4 600/m the key (rate) paused")
		wantAll(t, at(t, b, "", "group", "keys", "g", "-o", "json").stdout,
			`"max_running":0`, `"max_running_unpaused":4`, `"own_max_running":false`, `"own_max_rate":true`, `"pause_ms":-1`)
		fails(t, exitUsage, "--running 0 pauses", "group", "key", "g", "a", "--running", "0", "--resume", "--addr", b.Addr)
	})
}

func TestATimedPauseFromTheCommandLine(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g")
		at(t, b, "x", "send", "--topic", "jobs", "--order-key", "a")
		began := time.Now()
		at(t, b, "", "group", "key", "g", "a", "--pause", "--for", "20s")
		wantAll(t, at(t, b, "", "group", "key", "g", "a", "--pause", "--for", "1s").stderr, "keeps its longer pause")
		wantAll(t, at(t, b, "", "group", "keys", "g").stdout, "paused until 2")
		r := at(t, b, "", "pop", "--topic", "jobs", "--group", "g", "--max", "1", "--await", "1m")
		if waited := time.Since(began); r.stdout != "x\n" || waited < 20*time.Second || waited > 21*time.Second {
			t.Errorf("the pop got %q after %v", r.stdout, waited)
		}
		fails(t, exitUsage, "needs --pause", "group", "key", "g", "a", "--rate", "5", "--for", "1s", "--addr", b.Addr)

		at(t, b, "", "group", "pause", "g")
		wantAll(t, at(t, b, "", "group", "pause", "g", "--for", "1s").stderr, "keeps its longer pause")
	})
}

func TestAKeysRateKeepsItsPeriod(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g", "--max-key-rate", "20/m")
		wantAll(t, at(t, b, "", "group", "show", "g").stdout, "20 per 1m0s")
		for _, step := range []struct{ flags, rate, note string }{
			{"--running 3", "20/m", ""},
			{"--rate 100/15m", "100/15m", ""},
			{"--pause", "100/15m", ""},
			{"--rate 50", "50/15m", "keeps its period"},
			{"--rate 5/s", "5", ""},
			{"--rate 1/h", "1/h", ""},
			{"--rate -1", "-", ""},
		} {
			r := at(t, b, "", append([]string{"group", "key", "g", "a"}, strings.Fields(step.flags)...)...)
			_, row, _ := strings.Cut(at(t, b, "", "group", "keys", "g").stdout, "\n")
			if rate := strings.Fields(row)[4]; rate != step.rate || !strings.Contains(r.stderr, step.note) || step.note == "" && r.stderr != "" {
				t.Errorf("%s: rate %q, want %q; note %q, want %q", step.flags, rate, step.rate, r.stderr, step.note)
			}
		}
		wantAll(t, at(t, b, "", "group", "update", "g", "--max-key-rate", "30").stderr, "30 per 1m0s", "keeps its --key-rate-per")
		applied(t, b, "groups: {g: {max-key-rate: 7/h}}")
		wantAll(t, at(t, b, "", "group", "show", "g", "-o", "json").stdout, `"max_key_rate":7`, `"key_rate_per_ms":3600000`)

		for line, says := range map[string]string{
			"group create h --max-key-rate 2 --rate-per 1m":        "write the rate per key as 2/m",
			"group create h --max-key-rate 2/2h":                   "at most 1h",
			"group create h --max-key-rate 2/m --key-rate-per 10s": "name different periods",
			"group key g a --rate 2/2h":                            "from 1s to 1h",
			"group key g a --rate 0/m":                             "1 to 100000",
			"group key g a --rate many":                            "such as 20/m",
		} {
			fails(t, exitUsage, says, strings.Fields(line+" --addr "+b.Addr)...)
		}
	})
}

func TestKeepPauseSetsALimitOfAPausedKey(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g")
		at(t, b, "", "group", "key", "g", "k", "--pause", "--for", "1h")
		if r := at(t, b, "", "group", "key", "g", "k", "--running", "3", "--keep-pause"); r.stderr != "" {
			t.Errorf("unexpected note: %s", r.stderr)
		}
		keys := at(t, b, "", "group", "keys", "g", "-o", "json").stdout
		if !strings.Contains(keys, `"max_running":0`) || !strings.Contains(keys, `"max_running_unpaused":3`) {
			t.Errorf("the key is not paused with a limit of 3: %s", keys)
		}
	})
}
