package standby

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/protocol"
)

func (s *site) dialRaw(ctx context.Context, addr string) (net.Conn, error) {
	if server := s.server.Load(); server != nil {
		return server.Dial(ctx, addr)
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
}

// tellFor runs the Retirer of a site for five seconds, with dial in place of the network, and returns its log.
func (s *site) tellFor(dial Dialer) string {
	var log logtest.Buffer
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Second)
	defer cancel()
	s.retirer(slog.New(slog.NewTextHandler(&log, nil)), dial).Run(ctx)
	return log.String()
}

func (s *site) retirer(logger *slog.Logger, dial Dialer) Retirer {
	return Retirer{
		Dir: s.options.Dir, Logger: logger, Dial: dial,
		DialOwn: func(ctx context.Context) (net.Conn, error) { return s.dialRaw(ctx, "own") },
		Site:    func() (sites.Facts, bool) { return s.engine.Site(), true },
	}
}

var ofSource = Promotion{Source: OldSite{Addrs: []string{"source"}}}

func TestOnlyANewerSiteWithTheSameKeyStopsABroker(t *testing.T) {
	simulate(t, func(t *testing.T) {
		old, other := newSite(t), newSite(t)
		r := newStandby(old)
		r.stop()
		wantLog := func(got, want string) {
			t.Helper()
			if strings.Count(got, want) != 1 {
				t.Errorf("the log should say %q once:\n%s", want, got)
			}
		}

		drill, _ := promoteAs(t, copyTree(t, r.dir), Promotion{NewIdentity: true, Source: ofSource.Source})
		if log := drill.tellFor(old.dialRaw); log != "" {
			t.Errorf("a drill has reached for its source: %s", log)
		}
		forged := &protocol.RetireSiteRequest{Site: 1<<32 - 1, Proof: "wrong"}
		if err := roundTrip(t.Context(), old.Client, protocol.OpRetireSite, forged, nil); !errors.Is(err, client.ErrNotAllowed) {
			t.Errorf("a request with a wrong proof: %v", err)
		}
		forgedAgain := &protocol.CompareSitesRequest{Site: 1<<32 - 1, Proof: "wrong"}
		if err := roundTrip(t.Context(), old.Client, protocol.OpCompareSites, forgedAgain, nil); !errors.Is(err, client.ErrNotAllowed) {
			t.Errorf("a comparison with a wrong proof: %v", err)
		}
		old.send(1)

		promoted, _ := promoteAs(t, r.dir, ofSource)
		wantLog(promoted.tellFor(other.dialRaw), "leads to another cluster")
		other.send(1)
		wantLog(promoted.tellFor(promoted.dialRaw), "leads to this site")
		promoted.send(1)
		var servers sync.WaitGroup
		wantLog(promoted.tellFor(func(context.Context, string) (net.Conn, error) {
			near, far := net.Pipe()
			servers.Go(func() {
				defer far.Close()
				_, _ = far.Read(make([]byte, 4096))
				_, _ = far.Write([]byte("HTTP/1.1 400 Bad Request\r\n\r\n"))
			})
			return near, nil
		}), "no broker answers")
		servers.Wait()

		wantLog(promoted.tellFor(old.dialRaw), "knows that it has been replaced")
		old.crash()
		old.start()
		if err := trySend(t, old.Client, 10*time.Second); err == nil {
			t.Fatal("the old site has confirmed a send")
		}
		if err := old.cancelMove(false); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("a cancellation without force: %v", err)
		}
		startStandby(old, t.TempDir()).failsWith("a promoted standby has replaced")
		if err := plumbing.PrepareStop(t.Context(), old.Client, 0); !strings.Contains(fmt.Sprint(err), sites.ServeAgainCommand) {
			t.Errorf("the end of a drain on the replaced site: %v", err)
		}

		must(t, old.cancelMove(true))
		promoted.tellFor(old.dialRaw)
		old.send(1)
		if err := trySend(t, promoted.Client, time.Second); err == nil || !strings.Contains(err.Error(), "source stopped it") {
			t.Errorf("a send to the site that was given up: %v", err)
		}
	})
}

func TestAbandonedPromotionCannotStopTheSiteThatHasReturned(t *testing.T) {
	simulate(t, func(t *testing.T) {
		old := newSite(t)
		r := newStandby(old)
		old.crash()
		r.stop()
		s, err := OpenStopped(r.dir)
		must(t, err)
		must(t, errors.Join(s.Promote(t.Context(), time.Now(), ofSource), s.Close()))

		old.start()
		must(t, old.cancelMove(true))
		time.Sleep(time.Hour)
		abandoned := startSite(t, r.dir)
		if abandoned.tellFor(old.dialRaw); abandoned.stat("replaced") != 1 {
			t.Error("the broker of the abandoned promotion serves")
		}
		must(t, trySend(t, old.Client, 10*time.Second))
	})
}

func TestSourceConfirmsOnlyOnePromotionAsComplete(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		r := newStandby(source)
		source.move()
		r.stop()
		twin := copyTree(t, r.dir)
		confirm := func(dir string, claim bool, want error) {
			t.Helper()
			s, err := OpenStopped(dir)
			must(t, err)
			defer s.Close()
			if err := s.ConfirmMove(t.Context(), Route{Dial: source.dialRaw}, []string{"source"}, claim); err != want {
				t.Errorf("the error is %v, want %v", err, want)
			}
		}
		confirm(twin, false, nil)
		confirm(r.dir, true, nil)
		source.crash()
		confirm(r.dir, true, ErrUnconfirmed)
		source.start()
		confirm(r.dir, true, nil)
		confirm(twin, false, ErrSuperseded)
		confirm(twin, true, ErrSuperseded)
		must(t, source.cancelMove(true))
		confirm(r.dir, true, ErrResumed)
	})
}

// promotedSite returns a broker on the promoted standby of a source that has crashed.
func promotedSite(t *testing.T, p Promotion) *site {
	source := newSite(t)
	r := newStandby(source)
	source.crash()
	r.stop()
	promoted, _ := promoteAs(t, r.dir, p)
	return promoted
}

func refuseDial(context.Context, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }

// answering returns a Dialer whose connections answer their first requests with the given bodies.
func answering(servers *sync.WaitGroup, bodies ...protocol.Body) Dialer {
	return func(context.Context, string) (net.Conn, error) {
		near, far := net.Pipe()
		servers.Go(func() {
			defer far.Close()
			request := make([]byte, maxAnswerBytes)
			for _, body := range bodies {
				if _, err := io.ReadAtLeast(far, request, protocol.HeaderBytes); err != nil {
					return
				}
				h, _ := protocol.ParseHeader(request)
				frame := body.Append(protocol.BeginFrame(nil, protocol.Header{Opcode: h.Opcode, Flags: protocol.FlagAnswer}))
				protocol.EndFrame(frame, 0)
				_, _ = far.Write(frame)
			}
		})
		return near, nil
	}
}

func TestHigherNumberWithoutAProofIsOnlyLogged(t *testing.T) {
	const highest = 1<<32 - 1
	simulate(t, func(t *testing.T) {
		promoted := promotedSite(t, ofSource)
		key, err := readKey(promoted.options.Dir)
		must(t, err)
		var servers sync.WaitGroup
		defer servers.Wait()
		hello := &protocol.HelloAnswer{Version: protocol.Version, BrokerID: sites.Identity(key)}
		answer := &protocol.CompareSitesAnswer{Site: highest, Proof: "wrong"}
		if log := promoted.tellFor(answering(&servers, hello, answer)); strings.Count(log, "without a proof") != 1 {
			t.Errorf("the log says:\n%s", log)
		}
		promoted.send(1)
	})
}

func TestAddressesMoveIntoTheLogAndCertificatesStayLocal(t *testing.T) {
	simulate(t, func(t *testing.T) {
		promoted := promotedSite(t, ofSource)
		const fileOf011 = `{"addrs":["a:1","b:1"],"tls":true,"server_name":"mq","cert":"/etc/s.crt","cert_key":"/etc/s.key"}`
		path := filepath.Join(promoted.options.Dir, oldSiteFile)
		must(t, os.WriteFile(path, []byte(fileOf011), 0o600))
		promoted.tellFor(refuseDial)
		if left, _ := os.ReadFile(path); string(left) != `{"cert":"/etc/s.crt","cert_key":"/etc/s.key"}`+"\n" {
			t.Errorf("the file has %s", left)
		}
		must(t, ForgetSite(t.Context(), promoted.Client, "a:1"))
		want := []protocol.SiteAddress{{TLS: true, Addr: "b:1", ServerName: "mq"}}
		for _, stop := range []func(){promoted.crash, promoted.stop} { // from the log, and from a snapshot
			stop()
			if got := backup.ReadSite(t.Context(), promoted.options.Dir).Earlier; !reflect.DeepEqual(got, want) {
				t.Errorf("the directory has the addresses %v", got)
			}
			promoted.start()
			if got := promoted.engine.Site().Earlier; !reflect.DeepEqual(got, want) {
				t.Errorf("the broker has the addresses %v", got)
			}
		}

		r := newStandby(promoted)
		r.stop()
		drill, _ := promoteAs(t, r.dir, Promotion{NewIdentity: true})
		for _, other := range []*site{drill, promoted.backUp(backup.NewIdentity)()} {
			if got := other.engine.Site().Earlier; len(got) > 0 {
				t.Errorf("a copy with a new identity has the addresses %v", got)
			}
		}
	})
}

func TestForgottenAddressIsNoLongerCalled(t *testing.T) {
	simulate(t, func(t *testing.T) {
		promoted := promotedSite(t, ofSource)
		promoted.tellFor(refuseDial)
		calls := 0
		promoted.tellFor(func(ctx context.Context, addr string) (net.Conn, error) {
			calls++
			return nil, errors.Join(syscall.ECONNREFUSED, ForgetSite(ctx, promoted.Client, addr))
		})
		if calls != 1 {
			t.Errorf("the address was called %d times", calls)
		}
	})
}

func TestFirstStartGivesWayToTheSiteThatHasReplacedItsSource(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		first, second := newStandby(source), newStandby(source)
		source.crash()
		first.stop()
		second.stop()
		production, _ := promoteAs(t, first.dir, ofSource)
		s, err := OpenStopped(second.dir)
		must(t, err)
		must(t, errors.Join(s.Promote(t.Context(), time.Now(), ofSource), s.Close()))
		source.start()
		production.tellFor(source.dialRaw)
		if err := CheckFirstStart(t.Context(), second.dir, source.dialRaw); !errors.Is(err, ErrSiteInUse) {
			t.Errorf("the first start of the second standby: %v", err)
		}
	})
}

func TestLostSiteThatDropsPacketsDelaysAPromotionOnlyBriefly(t *testing.T) {
	simulate(t, func(t *testing.T) {
		r := newStandby(newSite(t))
		r.stop()
		dial := func(ctx context.Context, addr string) (net.Conn, error) {
			if addr == "lost" {
				<-ctx.Done()
			}
			return refuseDial(ctx, addr)
		}
		began, f := time.Now(), sites.Facts{Earlier: []protocol.SiteAddress{{Addr: "lost"}}}
		must(t, caller{r.dir, dial, ofSource.Source}.checkSitesUnused(t.Context(), f))
		if took := time.Since(began); took != earlierDialWait {
			t.Errorf("the check took %v of simulated time, want %v", took, earlierDialWait)
		}
	})
}

// Two brokers that start in the same second have the same epoch.
func TestReturnGivesWayToANewerSiteWithTheSameEpoch(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := promotedSite(t, ofSource)
		own := s.engine.Site()
		must(t, CheckReturn(t.Context(), s.options.Dir, s.dialRaw, own, s.engine.Epoch()))
		older := sites.Facts{Number: own.Number - 1}
		if CheckReturn(t.Context(), s.options.Dir, s.dialRaw, older, s.engine.Epoch()) == nil {
			t.Error("an older site has taken the newer one for itself")
		}
	})
}
