package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// openLink forwards the connections at addr to target, until the link is cut.
func openLink(t *testing.T, addr, target string) (cut func()) {
	l, err := net.Listen("tcp", addr)
	noError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	forward := func(to, from net.Conn) {
		defer context.AfterFunc(ctx, func() { from.Close() })()
		_, _ = io.Copy(to, from)
		to.Close()
	}
	all.Go(func() {
		for near, err := l.Accept(); err == nil; near, err = l.Accept() {
			far, err := net.Dial("tcp", target)
			if err != nil {
				near.Close()
				continue
			}
			all.Go(func() { forward(near, far) })
			all.Go(func() { forward(far, near) })
		}
	})
	cut = func() {
		l.Close()
		cancel()
		all.Wait()
	}
	t.Cleanup(cut)
	return cut
}

// The source has TLS and users, which the promotion is not told of.
func TestOldSiteStopsWhenItBootsOrItsLinkHeals(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"boots", "heals"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			etc, oldDir, secured, link := t.TempDir(), testdir.New(t), reservedAddr(t), reservedAddr(t)
			succeeds(t, "", "cert", "dev", etc)
			settings := []string{"--tls-listen", secured, "--tls-cert", etc + "/broker.crt", "--tls-key", etc + "/broker.key"}
			old, secret := startBroker(t, oldDir, "", settings...), filepath.Join(etc, "secret")
			noError(t, os.WriteFile(secret, []byte("a long enough password\n"), 0o600))
			at(t, old, "", "user", "add", "ada", "--password-file", secret)
			actAs(t, "ada", "a long enough password")
			cut, dir, web := openLink(t, link, secured), testdir.New(t), reservedAddr(t)
			stop := startStandby(t, writeConfig(t, fmt.Sprintf("addr: %s\ndata: %s\nhttp: %s\nca: %s/ca.crt\nuser: ada\npassword-file: %s\n",
				link, dir, web, etc, secret)), web)

			var confirmed atomic.Int64
			var sending sync.WaitGroup
			ctx, stopSending := context.WithCancel(t.Context())
			defer sending.Wait()
			defer stopSending()
			p := dial(t, old).Producer(client.ProducerOptions{Create: true})
			sending.Go(func() {
				for pace := time.Tick(5 * time.Millisecond); ctx.Err() == nil; <-pace {
					if _, err := p.Send(ctx, &client.Message{Topic: "orders"}); err == nil {
						confirmed.Add(1)
					}
				}
			})
			testwait.Until(t, "sends are confirmed", func() bool { return confirmed.Load() > 10 })

			if cut(); how == "boots" {
				noError(t, old.Kill())
			}
			stop()
			succeeds(t, "", "standby", "promote", "--data", dir, "--yes")
			promoted := startBroker(t, dir, "")
			if openLink(t, link, secured); how == "boots" {
				old = startBroker(t, oldDir, old.Addr, settings...)
			}
			saysEventually(t, exitOK, "replaced", "stats", "--addr", old.Addr)
			before := confirmed.Load()
			fails(t, exitError, "Return to the old data", "broker", "move", "--cancel", "--addr", old.Addr)
			commandLine(t, promoted, "send --topic orders new")
			if late := confirmed.Load() - before; late > 1 { // one answer may have been on its way
				t.Errorf("the old site has confirmed %d further sends", late)
			}

			noError(t, promoted.Kill())
			commandLine(t, old, "broker move --cancel --force")
			testwait.Until(t, "the old site serves again", func() bool { return confirmed.Load() > before+10 })
		})
	}
}

func TestPromoteDoesNotCallACopyCompleteAfterAForcedCancellation(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	config, _, web := standbyConfig(t, b.Addr)
	stop := startStandby(t, config, web)
	commandLine(t, b, "broker move")
	stop()
	commandLine(t, b, "broker move --cancel --force")
	commandLine(t, b, "send --topic orders missing")
	// A source that is silent for standby.AnswerWait counts as lost, so with --yes a busy machine could promote the copy.
	awaitText(t, "called off by force", func() string {
		r := leasemq(t, strings.NewReader(""), "standby", "promote", "--config", config)
		if r.code != exitError {
			t.Fatalf("%+v", r)
		}
		return r.stderr
	})
	noError(t, b.Kill())
	r := succeeds(t, "", "standby", "promote", "--config", config, "--yes", "-o", "json")
	if strings.Contains(r.stderr, "is complete") || object(t, r.stdout)["complete"] != false {
		t.Errorf("%+v", r)
	}
	wantAll(t, r.stderr, "everything that the source had stored by")
}

func TestPurgeAndMoveNoticeAStandbyThatIsAbsentSinceARestart(t *testing.T) {
	t.Parallel()
	dir := testdir.New(t)
	b := startBroker(t, dir, "")
	config, _, web := standbyConfig(t, b.Addr)
	startStandby(t, config, web)()
	commandLine(t, b, "send --topic orders first")
	noError(t, b.Kill())
	b = startBroker(t, dir, b.Addr)
	t.Run("purge", func(t *testing.T) {
		wantAll(t, commandLine(t, b, "topic purge orders --yes").stderr, "a standby is absent")
	})
	config, _, web = standbyConfig(t, b.Addr)
	startStandby(t, config, web)
	awaitStat(t, dial(t, b), "standbys_current", 1)
	fails(t, exitError, "1 standby of the last hour would miss", "broker", "move", "--addr", b.Addr)
	commandLine(t, b, "send --topic orders second")
	wantAll(t, commandLine(t, b, "broker move --force").stderr, "incomplete on 1 other standby")
}
