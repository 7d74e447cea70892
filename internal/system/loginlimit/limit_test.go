package loginlimit

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestHostsAndTheirSlots(t *testing.T) {
	for c, want := range map[Caller]string{
		{Addr: "[::ffff:192.0.2.7]:1"}: "192.0.2.7/32 2 10", {Addr: "[2001:db8::1:2:3:4]:1"}: "2001:db8::/64 2 10",
		{Addr: "[fe80::1%eth0]:1"}: "fe80::/64 2 10", {Addr: ""}: "invalid Prefix 2 10",
		{Addr: "127.0.0.1:1"}: "127.0.0.0/8 16 24", {Addr: "127.0.0.1:0", Proxied: true}: "127.0.0.0/8 2 10",
		{Addr: "127.8.9.10:1"}: "127.0.0.0/8 16 24", {Addr: "[::1]:1"}: "127.0.0.0/8 16 24",
		{Addr: "0.0.0.0:0"}: "0.0.0.0/32 16 24", {Addr: "0.0.0.0:0", Proxied: true}: "0.0.0.0/32 2 10",
	} {
		ps := c.pools()
		if got := fmt.Sprint(ps[0].host, ps[0].slots, ps[1].slots); got != want {
			t.Errorf("%v: got %s, want %s", c, got, want)
		}
	}
}

func TestUsersHaveTheirOwnSlotsUnderTheLimitOfTheAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(slog.New(slog.DiscardHandler))
		admitted := func(user string, right bool) (n int) {
			for port := range 100 {
				if l.Try(Caller{Addr: fmt.Sprint("192.0.2.7:", port), User: user}, right) {
					n++
				}
			}
			return n
		}
		for i := range slotsOfHost / slotsOfUser {
			user := fmt.Sprint("user", i)
			if got := [...]int{admitted(user, true), admitted(user, false), admitted(user, true)}; got != [...]int{100, slotsOfUser, 0} {
				t.Errorf("%s: of 100 right, wrong and right passwords, %v are admitted", user, got)
			}
		}
		if n := admitted("another", true); n != 0 {
			t.Errorf("%d passwords are admitted beyond the limit of the address", n)
		}
		time.Sleep(Penalty + time.Millisecond)
		synctest.Wait()
		if len(l.used) != 0 {
			t.Errorf("after the penalty, the limit still holds %v", l.used)
		}
	})
}

func TestCanonicalName(t *testing.T) {
	for name, want := range map[string]string{
		"ada": "ada", "a\u00adda": "ada", "\uff41da": "ada", "ada" + strings.Repeat("\u00ad", 300): "",
		strings.Repeat("a", 127): strings.Repeat("a", 127), strings.Repeat(",", 500): "", strings.Repeat("\ufdfa", 50): "",
	} {
		if got := CanonicalName(name); got != want {
			t.Errorf("%+q: got %+q, want %+q", name, got, want)
		}
	}
}

func TestLimitDoesNotConvertNames(t *testing.T) {
	c := Caller{Addr: "192.0.2.7:1", User: strings.Repeat("\ufdfa", 1000)}
	if n := testing.AllocsPerRun(1, func() { c.pools() }); n != 0 {
		t.Errorf("%v allocations for a name, although event loops call the limit", n)
	}
}

func TestManyGuessersNeitherLockOutOthersNorGuessFaster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, c := New(slog.New(slog.DiscardHandler)), Caller{Addr: "198.51.100.1:1"}
		for i := range maxChecks {
			l.Begin(Caller{Addr: fmt.Sprintf("192.0.2.%d:1", i)})
		}
		for range slotsOfUser {
			if !l.Try(c, true) {
				t.Error("a remembered password is refused")
			}
			if _, ok := l.Begin(c); ok {
				t.Error("a check begins beyond the limit")
			}
		}
		if l.Try(c, true) {
			t.Error("the refused checks were free guesses")
		}
		time.Sleep(Penalty + time.Millisecond)
		if !l.Try(c, true) {
			t.Error("the penalty does not end")
		}
	})
}
