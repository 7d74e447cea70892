package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// ownClientWork returns the workloads that use the peers' official clients.
func ownClientWork() (all []workload) {
	for _, w := range workloads() {
		if w.callers > 0 {
			all = append(all, w)
		}
	}
	return all
}

// Every message that is sent singly reaches a handler exactly once, and the server counts all as acked.
func TestOwnClient(t *testing.T) {
	me := ours{program: t.TempDir() + "/leasemq"}
	if err := build("../..", me.program); err != nil {
		t.Fatal(err)
	}
	for _, p := range append([]peer{me}, everyPeer()...) {
		if len(p.ways(ownClientWork()[0])) == 0 {
			continue
		}
		t.Run(p.name(), func(t *testing.T) {
			if why := p.missing(); why != "" {
				t.Skip(why)
			}
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			running, err := p.start(ctx, t.TempDir(), false)
			if err != nil {
				t.Fatal(err)
			}
			defer running.stop()
			if err := running.prepare(ctx, queueName); err != nil {
				t.Fatal(err)
			}
			b := &run{broker: running}
			client, done, err := b.withOwnClient(ctx)
			if err != nil {
				t.Fatal(err)
			}
			defer done()
			const senders, each = 8, 100
			sent := make(map[string]bool)
			for i := range senders * each {
				sent[fmt.Sprint(i)] = true
			}
			err = together(make([]struct{}, senders), func(sender int, _ struct{}) error {
				for i := range each {
					if err := client.send(ctx, fmt.Append(nil, sender*each+i)); err != nil {
						return err
					}
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
			takesEachOnce(t, func(ctx context.Context, take func([]byte)) error { return client.work(ctx, 8, take) }, "", sent)
			if err := b.settled(ctx); err != nil { // nothing is left
				t.Error(err)
			}
		})
	}
}

// A run reports a rate, and the CPU time of both the client and the server.
func TestOwnClientFigures(t *testing.T) {
	dir := t.TempDir()
	me := ours{program: dir + "/leasemq"}
	if err := build("../..", me.program); err != nil {
		t.Fatal(err)
	}
	for _, w := range ownClientWork() {
		o := &options{seconds: 50 * time.Millisecond, flushed: 50 * time.Millisecond}
		f, err := runOne(t.Context(), o, w, me, "", dir)
		if err != nil {
			t.Errorf("%s: %v", w.id, err)
		}
		for _, c := range columns(w) {
			if c.metric(&f) <= 0 {
				t.Errorf("%s: %s is %v", w.id, c.title, c.metric(&f))
			}
		}
	}
}

// The CPU time of a busy process matches the kernel's count, and that of a sleeping process is almost zero.
func TestProcessorTime(t *testing.T) {
	idle := exec.Command("sleep", "3600")
	if err := idle.Start(); err != nil {
		t.Fatal(err)
	}
	defer idle.Wait()
	defer idle.Process.Kill()
	before, err := cpuTimeOf(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	const busy = 50 * time.Millisecond
	for now := before; now < before+busy; {
		if now, err = cpuTimeOf(os.Getpid()); err != nil {
			t.Fatal(err)
		}
	}
	var u unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &u); err != nil {
		t.Fatal(err)
	}
	if all := time.Duration(u.Utime.Nano() + u.Stime.Nano()); all < before+busy || all > before+2*time.Second {
		t.Errorf("%v at first, %v more since, but the kernel says %v", before, busy, all)
	}
	if slept, err := cpuTimeOf(idle.Process.Pid); err != nil || slept >= busy {
		t.Errorf("a process that sleeps has used %v, %v", slept, err)
	}
}

// A peer without a measured client gets a row that says so.
func TestWorkDoesNotApply(t *testing.T) {
	for _, w := range ownClientWork() {
		if w.alone {
			continue
		}
		r := new(report)
		compare(t.Context(), new(options), r, w, ours{}, []peer{rocketMQ{}, redisPeer{}}, "")
		skipped := map[string]string{}
		for _, result := range r.Results {
			skipped[result.Peer] = result.Skipped
		}
		if len(skipped) != 3 || skipped["RocketMQ 5"] == "" || skipped["Redis Streams"] != "" || skipped["leasemq"] != "" {
			t.Errorf("%s: skipped are %q", w.id, skipped)
		}
	}
}
