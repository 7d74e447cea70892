package top

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	tea "charm.land/bubbletea/v2"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

var update = flag.Bool("update", false, "write the screens in testdata anew")

func TestMain(m *testing.M) {
	time.Local = time.UTC // the screens show times
	os.Exit(m.Run())
}

func TestScreens(t *testing.T) {
	watch(t, Options{}, shop, func(v *viewer) {
		v.shows("first")
		v.pass(2500 * time.Millisecond)
		v.shows("groups")
		v.give(tea.WindowSizeMsg{Width: 160, Height: 12})
		v.shows("groups-wide")
		v.give(tea.WindowSizeMsg{Width: 50, Height: 14})
		v.shows("groups-narrow")
		v.give(tea.WindowSizeMsg{Width: 80, Height: 24})
		v.press("down", "enter")
		v.pass(2 * time.Second)
		v.shows("leases")
		v.give(tea.WindowSizeMsg{Width: 160, Height: 24})
		v.shows("leases-wide")
		v.give(tea.WindowSizeMsg{Width: 80, Height: 24})
		v.press("enter")
		v.shows("lease")
		v.press("esc", "tab")
		v.shows("consumers")
		v.press("enter")
		v.shows("consumer")
		v.press("esc", "3")
		v.shows("failures")
		v.press("enter")
		v.shows("failure")
		v.press("esc", "?")
		v.shows("keys")
	})
}

// The screen in the reference matches the real one.
func TestDocumentedScreen(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/admin-tools.md")
	screen, err2 := os.ReadFile("testdata/groups.txt")
	if err != nil || err2 != nil {
		t.Fatal(err, err2)
	}
	if lines := regexp.MustCompile("\n+").ReplaceAllString(string(screen), "\n"); !strings.Contains(string(page), "\n```\n"+lines+"```\n") {
		t.Errorf("docs/reference/admin-tools.md does not have this screen:\n%s", lines)
	}
}

func TestNothingThereYet(t *testing.T) {
	nothing := func(_ context.Context, q Question) (*Look, error) {
		return &Look{Question: q, At: time.Now(), Stats: map[string]uint64{}}, nil
	}
	watch(t, Options{}, nothing, func(v *viewer) {
		v.press("enter", "s", "down", "end", "tab")
		v.shows("nothing")
	})
	watch(t, Options{Group: "new"}, nothing, func(v *viewer) {
		v.press("enter", "s", "down", "end")
		v.shows("nothing-of-group")
	})
}

func TestDrainIsSeen(t *testing.T) {
	for _, left := range []uint64{0, 1} {
		var look *Look
		watch(t, Options{}, func(ctx context.Context, q Question) (*Look, error) {
			l, err := shop(ctx, q)
			l.Stats["drain_left_ms"] = left
			look = l
			return l, err
		}, func(v *viewer) {
			if seen := strings.Contains(v.text(), "DRAINING"); seen != (left > 0) {
				t.Errorf("%d ms are left:\n%s", left, v.text())
			}
		})
		var printed strings.Builder
		if err := Print(&printed, &Work{Look: look}); err != nil || strings.Contains(printed.String(), "DRAINING: no messages") != (left > 0) {
			t.Errorf("%d ms are left: %v\n%s", left, err, &printed)
		}
	}
}

func TestKeys(t *testing.T) {
	watch(t, Options{}, shop, func(v *viewer) {
		at := func(want string) {
			t.Helper()
			if g, _ := v.s.groups.at(); g == nil || g.Group != want {
				t.Errorf("the cursor is at %+v, not at %s", g, want)
			}
		}
		at("archive") // the oldest message
		v.press("down")
		at("billing")
		v.press("S") // by what failed
		v.says("by DEAD")
		at("billing")
		v.press("S", "S", "S")
		v.says("by READY")
		v.press("S")
		v.says("by GROUP")
		at("archive")
		v.press("end")
		at("mail")
		v.press("k", "up")
		at("billing")
		v.press("g")
		at("archive")

		v.press("/", "i", "l")
		v.says("filter: il")
		at("billing")
		v.press("l", "backspace", "q") // which is a letter here
		v.says("filter: ilq")
		v.press("backspace", "enter")
		v.says(`4 groups, 2 with "il"`)
		v.press("down")
		at("mail")
		v.press("esc")
		v.says("4 groups, by GROUP")
		at("mail")
		v.give(tea.PasteMsg{Content: "x"}) // ignored, because no filter is being typed
		v.says("4 groups, by GROUP")
		v.press("/")
		v.give(tea.PasteMsg{Content: "ord"}) // a topic
		v.press("enter")
		v.says(`2 with "ord"`)

		v.press("home", "enter")
		v.says("[1 leases 3]")
		if q := v.questions[len(v.questions)-1]; q != (Question{Group: "billing", Order: admin.LeasesByHeld}) {
			t.Errorf("%+v", q)
		}
		v.press("s")
		if q := v.questions[len(v.questions)-1]; q.Order != admin.LeasesByRemaining {
			t.Errorf("%+v", q)
		}
		v.press("2")
		v.says("[2 consumers 3]")
		v.press("tab")
		v.says("[3 dead letters 17]")
		v.press("l")
		v.says("[1 leases 3]")
		v.press("h", "h")
		v.says("[2 consumers 3]")
		v.press("esc")
		v.says("4 groups")
		if v.quit {
			t.Error("it has quit")
		}
		v.press("ctrl+c")
		if !v.quit {
			t.Error("it has not quit")
		}
	})
}

// A screen of 80 columns shows which consumer is stuck, on what and for how long, even with long IDs and an earlier
// failed attempt.
func TestWhoIsStuckIn80Cells(t *testing.T) {
	const id = "ZBTPFMCQZ7Q56CSIVRJKBKSNQK" // as the client makes them
	x := &admin.Lease{
		Topic: "orders", ConsumerID: id, Held: 41 * time.Minute, Left: 78 * time.Minute, Attempt: 2,
		Progress: "asking the bank for the balance", ProgressAge: 190 * time.Second, LastEnd: client.AttemptFailed, LastError: "no route to host",
	}
	leases := leaseTable("billing", func(...string) string { return "" })
	leases.set([]lease{x})
	for _, part := range []string{id, "41m00s", "3m10s ago: asking"} {
		if text := strings.Join(leases.lines(80, 5), "\n"); !strings.Contains(text, part) {
			t.Errorf("%q is missing:\n%s", part, text)
		}
	}
}

// The cursor follows its group when the order changes. If the user has not moved it, it stays on the first row.
func TestCursorFollowsItsRow(t *testing.T) {
	worse := false
	ask := func(ctx context.Context, q Question) (*Look, error) {
		l, err := shop(ctx, q)
		if worse && err == nil {
			l.Backlog[2].Oldest = 1000 * time.Hour
		}
		return l, err
	}
	watch(t, Options{}, ask, func(v *viewer) {
		worse = true
		v.pass(3 * time.Second)
		if g, _ := v.s.groups.at(); g.Group != "mail" {
			t.Errorf("%s is at the head", g.Group)
		}
		v.press("down")
		worse = false
		v.pass(3 * time.Second)
		if g, _ := v.s.groups.at(); g.Group != "archive" || v.s.groups.cursor != 0 {
			t.Errorf("the cursor is at %s, row %d", g.Group, v.s.groups.cursor)
		}
	})
}

// The detail view keeps showing its lease after the lease has ended and others have taken its row.
func TestDetailsOfWhatIsOver(t *testing.T) {
	over := false
	ask := func(ctx context.Context, q Question) (*Look, error) {
		l, err := shop(ctx, q)
		if over {
			l.Leases = l.Leases[1:]
		}
		return l, err
	}
	watch(t, Options{Group: "billing"}, ask, func(v *viewer) {
		v.press("enter")
		over = true
		v.pass(3 * time.Second)
		if text := v.text(); !strings.Contains(text, "no longer in the list") || !strings.Contains(text, "order-4711") {
			t.Error(text)
		}
	})
}

func TestOutage(t *testing.T) {
	var away atomic.Bool
	var epoch atomic.Uint64
	epoch.Store(7)
	ask := func(ctx context.Context, q Question) (*Look, error) {
		if away.Load() {
			<-ctx.Done() // as the client does: it waits for the broker
			return nil, ctx.Err()
		}
		l, err := shop(ctx, q)
		if l.Stats["epoch"] = epoch.Load(); epoch.Load() != 7 {
			l.Stats["messages_sent"] += 1_000_000 // a restarted broker's counter may have any value
			l.Backlog[1].Settled += 1_000_000
		}
		return l, err
	}
	watch(t, Options{}, ask, func(v *viewer) {
		v.pass(4500 * time.Millisecond)
		v.says("4 groups")
		away.Store(true)
		v.pass(4 * time.Second) // includes one second until the next poll
		v.says("4 groups")
		v.pass(2 * time.Second)
		v.shows("outage")
		v.pass(time.Minute)
		v.says("NO ANSWER for 1m06s, showing data from 00:00:04. connection refused")
		v.press("down", "enter")
		v.says("NO ANSWER")
		v.press("esc")

		epoch.Store(8)
		away.Store(false)
		v.pass(11 * time.Second)
		v.says("4 groups")
		for range 100 { // the first poll after a restart has no rates, and later ones count only new messages
			if sent, done := v.s.work.Sent, v.s.work.Of("billing").Done; sent > 100 || done > 80 {
				t.Fatalf("%v sent and %v done a second", sent, done)
			}
			v.pass(100 * time.Millisecond)
		}
		if v.s.work.Sent != 100 {
			t.Errorf("%v sent a second", v.s.work.Sent)
		}
	})
}

func TestReasons(t *testing.T) {
	for want, err := range map[string]error{
		"connection refused": fmt.Errorf("dial tcp: %w", os.NewSyscallError("connect", syscall.ECONNREFUSED)),
		"the broker is slow": nil, "the broker does not respond": fmt.Errorf("hello: %w", context.DeadlineExceeded), `what\x1b[2J`: errors.New("leasemq: what\x1b[2J"),
	} {
		if got := reason(err); got != want {
			t.Errorf("%v is told as %q", err, got)
		}
	}
}

func TestStopAndGoOn(t *testing.T) {
	watch(t, Options{}, shop, func(v *viewer) {
		v.press(" ")
		v.pass(time.Minute)
		if len(v.questions) != 0 {
			t.Errorf("%d questions", len(v.questions))
		}
		v.says("STOPPED at 00:00:00")
		v.press(" ")
		v.says("4 groups")
		v.pass(2 * time.Second)
		if len(v.questions) != 2 {
			t.Errorf("%d questions", len(v.questions))
		}
	})
}

func TestGroupThatIsDeleted(t *testing.T) {
	gone := false
	ask := func(ctx context.Context, q Question) (*Look, error) {
		if gone && q.Group != "" {
			q.Group = "nobody"
		}
		return shop(ctx, q)
	}
	watch(t, Options{Group: "billing"}, ask, func(v *viewer) {
		gone = true
		v.pass(20 * time.Second)
		v.says("there is no group billing any more")
		v.press("esc")
		v.says("4 groups")
	})
}

// A broker whose polls are slow is polled less often.
func TestSlowLooksAreRare(t *testing.T) {
	ask := func(ctx context.Context, q Question) (*Look, error) {
		time.Sleep(time.Second)
		return shop(ctx, q)
	}
	watch(t, Options{}, ask, func(v *viewer) {
		v.pass(time.Minute)
		if n := len(v.questions); n < 11 || n > 13 {
			t.Errorf("%d looks of a second each in a minute", n)
		}
		if !strings.Contains(v.text(), "every 5s") {
			t.Error(v.text())
		}
	})
}

// The client waits for a broker that restarts, so one poll takes as long as the outage.
func TestRestartIsNoSlowLook(t *testing.T) {
	var looks atomic.Int32
	ask := func(ctx context.Context, q Question) (*Look, error) {
		if looks.Add(1) == 2 {
			time.Sleep(3 * time.Second)
		}
		return shop(ctx, q)
	}
	watch(t, Options{}, ask, func(v *viewer) {
		v.pass(7500 * time.Millisecond)
		if looks.Load() < 3 || !strings.Contains(v.text(), "every 2s") {
			t.Errorf("after %d looks:\n%s", looks.Load(), v.text())
		}
	})
}

func TestFiguresCountWhatTheUserSees(t *testing.T) {
	ask := func(ctx context.Context, q Question) (*Look, error) {
		l, err := shop(ctx, q)
		for _, name := range []string{"leases", "dead_letters", "delay_pending", "sessions"} {
			l.Stats[name] = 4711
		}
		return l, err
	}
	watch(t, Options{}, ask, func(v *viewer) {
		if strings.Contains(v.text(), "4711") {
			t.Error(v.text())
		}
	})
}

func TestFailingGroupIsNamed(t *testing.T) {
	// billing finishes 4,800 jobs a minute, and has retrying jobs.
	for lastMinute, want := range map[uint64]bool{0: false, 120: false, 600: true} {
		watch(t, Options{}, func(ctx context.Context, q Question) (*Look, error) {
			l, err := shop(ctx, q)
			l.FailedAttempts["billing"] = client.FailedAttempts{Total: 900, LastMinute: lastMinute}
			l.FailedAttempts["mail"] = client.FailedAttempts{Total: 9000, LastMinute: 9000} // it has recovered
			return l, err
		}, func(v *viewer) {
			v.pass(5 * time.Second)
			text := v.text()
			if strings.Contains(text, "FAILING") != want ||
				want && !strings.Contains(text, " FAILING: billing (4 retrying)  see: leasemq retry list\n") {
				t.Errorf("%d failed attempts in the last minute:\n%s", lastMinute, text)
			}
		})
	}
}
