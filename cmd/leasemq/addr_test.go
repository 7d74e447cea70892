package main

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

func TestParseAddr(t *testing.T) {
	t.Parallel()
	for typed, want := range map[string]string{
		"127.0.0.1:7650": "127.0.0.1:7650", "localhost:80": "localhost:80", "broker.example.org": "broker.example.org:7650",
		"localhost": "localhost:7650", " localhost ": "localhost:7650", "10.0.0.5": "10.0.0.5:7650", ":7651": ":7651", "7651": "127.0.0.1:7651",
		"::1": "[::1]:7650", "[::1]": "[::1]:7650", "[::1]:80": "[::1]:80", "fe80::1%eth0": "[fe80::1%eth0]:7650", "::": "[::]:7650", "127.0.0.1:0": "127.0.0.1:0",
	} {
		if got, err := parseAddr(typed); err != nil || got != want {
			t.Errorf("%q is %q, %v; want %q", typed, got, err, want)
		}
	}
	for _, typed := range []string{"", " ", "tcp://localhost:7650", "localhost/x", "a b", "localhost:99999", "localhost:", ":", "localhost:seven", "99999", "1:2:3", "[::1", "[x]:1:2", "me@there"} {
		if got, err := parseAddr(typed); err == nil {
			t.Errorf("%q is taken for %q", typed, got)
		}
	}
}

func TestAddrFromEnvironment(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "here")
		setenv(t, addrEnv, b.Addr)
		if r := leasemq(t, nil, "topic", "list"); !strings.Contains(r.stdout, "here") {
			t.Errorf("exit code %d, %s%s", r.code, r.stdout, r.stderr)
		}
		setenv(t, addrEnv, networks.get(t).newAddr())
		at(t, b, "", "topic", "list") // the flag counts more
		setenv(t, addrEnv, "a/b")
		if r := leasemq(t, nil, "topic", "list"); r.code != exitUsage || !strings.Contains(r.stderr, addrEnv+"=a/b") {
			t.Errorf("exit code %d, %s", r.code, r.stderr)
		}
	})
}

// --addr of a broker is where it listens, and a broker that cannot listen makes nothing on the disk.
func TestAddrOfBroker(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	dir := filepath.Join(t.TempDir(), "data")
	var both sync.WaitGroup // each waits for a moment whether the port becomes free
	for _, flag := range []string{"--addr", "--listen"} {
		both.Go(func() {
			r := leasemq(t, nil, "broker", flag, taken.Addr().String(), "--data", dir)
			if r.code != exitError || !strings.Contains(r.stderr, taken.Addr().String()+" is in use by another process") {
				t.Errorf("%s: exit code %d, %s", flag, r.code, r.stderr)
			}
		})
	}
	both.Wait()
	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("a broker that could not listen has made its directory (%v)", err)
	}
	// Both: what --listen says, and a word about the other.
	b := startBroker(t, dir, "", "--addr", taken.Addr().String())
	if !strings.Contains(b.LastLines(), "--addr "+taken.Addr().String()+" is not used") {
		t.Errorf("the broker says\n%s", b.LastLines())
	}
}
