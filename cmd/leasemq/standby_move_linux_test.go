package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
)

func standbyConfig(t *testing.T, source string) (config, dir, web string) {
	dir, web = testdir.New(t), reservedAddr(t)
	return writeConfig(t, fmt.Sprintf("addr: %s\ndata: %s\nhttp: %s\n", source, dir, web)), dir, web
}

func TestMovesOfAClusterLoseNothingWhateverItsNodesDo(t *testing.T) {
	t.Parallel()
	certs, random := t.TempDir(), testsize.Rand(t)
	succeeds(t, "", "cert", "dev", certs)
	for range testsize.Choose(1, 1, 30) {
		t.Run("", func(t *testing.T) {
			nodes := startCluster(t, certs)
			config, dir, web := standbyConfig(t, nodes.addrs())
			stopStandby := startStandby(t, config, web)

			// Half of the senders keep the old addresses.
			newAddr := reservedAddr(t)
			var promoted atomic.Bool
			var confirmed sync.Map
			var counts [4]atomic.Int64
			var senders sync.WaitGroup
			sending, stopSending := context.WithCancel(t.Context())
			defer senders.Wait()
			defer stopSending()
			for i := range counts {
				c, err := client.Dial(within(t), nodes.addrs(), client.Options{Dialer: func(ctx context.Context, addr string) (net.Conn, error) {
					if i%2 == 0 && promoted.Load() {
						addr = newAddr
					}
					return new(net.Dialer).DialContext(ctx, "tcp", addr)
				}})
				noError(t, err)
				t.Cleanup(func() { c.Close() })
				senders.Go(func() {
					p := c.Producer(client.ProducerOptions{Create: true})
					for n := 0; sending.Err() == nil; n++ {
						body := fmt.Sprintf("%d-%d", i, n)
						if _, err := p.Send(sending, &client.Message{Topic: "orders", Body: []byte(body)}); err == nil {
							confirmed.Store(body, true)
							counts[i].Add(1)
						}
					}
				})
			}
			awaitSends := func(i int) {
				want := counts[i].Load() + 20
				eventually(t, "sends", func() error {
					if counts[i].Load() < want {
						return fmt.Errorf("sender %d is stuck", i)
					}
					return nil
				})
			}
			awaitSends(1)
			succeeds(t, "", "broker", "move", "--addr", nodes.addrs())

			// Each round ends with a leader, which the senders reach.
			disturb := func() {
				for _, i := range random.Perm(3)[:1+random.IntN(3)] {
					n := nodes[string(rune('a'+i))]
					if random.IntN(2) == 0 {
						noError(t, n.Signal(syscall.SIGTERM))
					} else {
						noError(t, n.Kill())
					}
					time.Sleep(time.Duration(random.IntN(200)) * time.Millisecond)
					defer func() {
						<-n.Done()
						n.start(t)
					}()
				}
			}
			awaitLeader := func() { saysEventually(t, exitOK, "moved", "stats", "--addr", nodes.addrs()) }
			disturb()
			says := "The copy "
			if random.IntN(2) == 0 {
				awaitLeader()
				says = "The copy is complete. "
			}
			stopStandby()
			wantAll(t, succeeds(t, "", "standby", "promote", "--config", config, "--yes").stderr, says)
			b := startBroker(t, dir, newAddr)
			promoted.Store(true)
			disturb()
			awaitLeader()
			awaitSends(0)
			awaitSends(2)
			stopSending()
			senders.Wait()

			stored := map[string]int{}
			for _, body := range strings.Fields(commandLine(t, b, "pop --topic orders --group g --until-empty").stdout) {
				stored[body]++
			}
			for body := range confirmed.Range {
				if stored[body.(string)] != 1 {
					t.Fatalf("the new site has the confirmed message %s %d times", body, stored[body.(string)])
				}
			}
			t.Logf("%d messages", len(stored))
		})
	}
}

func TestPromoteNamesWhatIsMissing(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "", "--segment-size", "64KiB")
	config, dir, web := standbyConfig(t, b.Addr)
	stop := startStandby(t, config, web)
	at(t, b, strings.Repeat(strings.Repeat("x", 200)+"\n", 1000), "send", "--topic", "orders", "--compress", "none")
	succeeds(t, "", "broker", "move", "--addr", b.Addr)
	stop()
	lost := mmaplog.SegmentPath(dir, 64<<10)
	noError(t, os.Remove(lost))
	fails(t, exitError, "Start the standby again", "standby", "promote", "--config", config, "--yes")
	noError(t, b.Kill())
	r := succeeds(t, "", "standby", "promote", "--config", config, "--yes", "-o", "json")
	if wantAll(t, r.stderr, lost+": the file is missing"); object(t, r.stdout)["complete"] != false {
		t.Error(r.stdout)
	}
}

func TestStandbyAndSourceOfTheLastReleaseWorkWithThisOne(t *testing.T) {
	t.Parallel()
	old := buildLastRelease(t)
	current, err := os.Executable()
	noError(t, err)
	for name, programs := range map[string]struct{ source, standby, mover, promoted string }{
		"old source":             {old, current, current, current},
		"old source and standby": {old, old, old, current},
		"rollback":               {old, current, old, old},
		"old command":            {current, current, old, current},
	} {
		t.Run(name, func(t *testing.T) {
			b := startProgram(t, programs.source, testdir.New(t), "")
			commandLine(t, b, "send --topic orders first")
			config, dir, web := standbyConfig(t, b.Addr)
			stop := startStandbyOf(t, programs.standby, config, web)
			commandLine(t, b, "send --topic orders second")
			wantAll(t, runRelease(t, programs.mover, b.Addr, "broker move"), "complete on 1 standby")
			stop()
			out, err := exec.Command(programs.standby, "standby", "promote", "--config", config, "--yes").CombinedOutput()
			noError(t, err)
			wantAll(t, string(out), "The copy is complete")
			promoted := startProgram(t, programs.promoted, dir, "")
			for _, command := range []string{"send --topic orders third", "group list", "export"} {
				runRelease(t, old, promoted.Addr, command)
			}
			noError(t, promoted.Kill())
			upgraded := startBroker(t, dir, "")
			commandLine(t, upgraded, "send --topic orders fourth")
			wantAll(t, commandLine(t, upgraded, "pop --topic orders --group g --until-empty").stdout, "first", "second", "third", "fourth")
		})
	}
}

func TestClusterWithANodeOfTheLastReleaseStaysMovedWhenThatNodeLeads(t *testing.T) {
	t.Parallel()
	u := startOldNodes(t, buildLastRelease(t), "")
	upgrade := func(name string) {
		u.shutDown(name)
		u.start(name, "")
		u.nodes.leader(t, 0)
	}
	awaitMoved := func() { saysEventually(t, exitOK, "handed_over", "stats", "--addr", u.nodes.addrs()) }
	upgrade("a")
	u.awaitWhole()
	u.leadWith("a")
	link := reservedAddr(t)
	cut := openLink(t, link, u.nodes["a"].plain)
	config, dir, web := standbyConfig(t, link)
	stop := startStandby(t, config, web)
	succeeds(t, "", "broker", "move", "--addr", u.nodes.addrs())
	u.leadWith("b")
	awaitMoved()
	saysEventually(t, exitOK, "accepts changes", "broker", "move", "--cancel", "--addr", u.nodes.addrs())
	succeeds(t, "", "send", "--topic", "orders", "hello", "--addr", u.nodes.addrs())

	// The cluster still writes the previous format when it learns that it was replaced.
	u.leadWith("a")
	stop()
	cut()
	succeeds(t, "", "standby", "promote", "--config", config, "--yes")
	promoted := startBroker(t, dir, "")
	openLink(t, link, u.nodes["a"].plain)
	awaitMoved()
	noError(t, promoted.Kill())
	u.leadWith("b")
	awaitMoved()
	upgrade("c")
	upgrade("b")
	awaitMoved()
}
