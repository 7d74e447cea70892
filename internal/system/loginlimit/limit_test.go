package loginlimit

import (
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"
)

func TestHostsAndTheirSlots(t *testing.T) {
	for c, want := range map[Caller]string{
		{Addr: "[::ffff:192.0.2.7]:1"}: "192.0.2.7/32 2", {Addr: "[2001:db8::1:2:3:4]:1"}: "2001:db8::/64 2",
		{Addr: "[fe80::1%eth0]:1"}: "fe80::/64 2", {Addr: ""}: "invalid Prefix 2",
		{Addr: "127.0.0.1:1"}: "127.0.0.1/32 16", {Addr: "127.0.0.1:0", Proxied: true}: "127.0.0.1/32 2",
	} {
		if got := fmt.Sprint(c.host()); got != want {
			t.Errorf("%v: got %s, want %s", c, got, want)
		}
	}
}

func TestManyGuessersNeitherLockOutOthersNorGuessFaster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, c := New(slog.New(slog.DiscardHandler)), Caller{Addr: "198.51.100.1:1"}
		for i := range maxChecks {
			l.Begin(Caller{Addr: fmt.Sprintf("192.0.2.%d:1", i)})
		}
		for range slotsOfHost {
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
