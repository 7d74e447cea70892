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
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/protocol"
)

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

// A command that starts while the broker stops waits for the next one, as it does when nobody listens.
func TestACommandMeetsABrokerThatStops(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		goodbye := protocol.BeginFrame(nil, protocol.Header{Opcode: protocol.OpGoodbye, Flags: protocol.FlagPush, Status: protocol.Draining})
		goodbye = (&protocol.ErrorBody{Message: "the broker is stopping"}).Append(goodbye)
		protocol.EndFrame(goodbye, 0)
		for name, says := range map[string][]byte{"it says so": goodbye, "it closes, as the TLS port does": nil} {
			stopping := fakeServer(t, func(c net.Conn) {
				c.Read(make([]byte, 4096)) // HELLO
				c.Write(says)
			})
			n := networks.get(t)
			addr := n.newAddr()
			n.listen(addr, func(ctx context.Context, _ string) (net.Conn, error) {
				n.listen(addr, b.server.Dial)
				return n.dial(ctx, stopping)
			})
			if r := leasemq(t, nil, "send", "--topic", "jobs", "--addr", addr, "x"); r.code != exitOK {
				t.Errorf("%s: exit code %d, %s", name, r.code, r.stderr)
			}
		}
	})
}

func TestNoBroker(t *testing.T) {
	t.Parallel()
	addr := reservedAddr(t)
	r := withoutWaiting(t, "topic", "list", "--addr", addr, "--timeout", "4050ms") // ends between two dials
	if r.code != exitError || !strings.Contains(r.stderr, "refused") || !strings.Contains(r.stderr, "leasemq broker --listen "+addr+"\n") {
		t.Errorf("exit code %d, %s", r.code, r.stderr)
	}
}

func TestUsageErrorsHideThePasswordOfAnAddress(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, command := range []string{"", "stats ", "stats -a", "top ", "broker --listen ", "stats --addr "} {
			for _, addr := range []string{"ada:secret@localhost", "leasemq://ada:secret@localhost:1"} {
				r := leasemq(t, nil, strings.Fields(command+addr)...)
				if r.code != exitUsage || strings.Contains(r.stderr, "secret") || !strings.Contains(r.stderr, "@localhost") {
					t.Errorf("%s: exit code %d, %s", command+addr, r.code, r.stderr)
				}
			}
		}
	})
}

// Another server at the address is named as the cause.
func TestNoBrokerButAnother(t *testing.T) {
	simulate(t, func(t *testing.T) {
		addr := fakeServer(t, func(c net.Conn) {
			go io.WriteString(c, "HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")
			io.Copy(io.Discard, c) // until the client has seen it
		})
		r := leasemq(t, nil, "topic", "list", "--addr", addr)
		if r.code != exitError || !strings.Contains(r.stderr, "does not answer as a leasemq broker") {
			t.Errorf("exit code %d, %s", r.code, r.stderr)
		}
	})
}

// Whoever does not answer may be a broker that hangs.
func TestBrokerThatDoesNotAnswer(t *testing.T) {
	simulate(t, func(t *testing.T) {

		addr := fakeServer(t, func(c net.Conn) { io.Copy(io.Discard, c) })
		r := leasemq(t, nil, "topic", "list", "--timeout", "3s", "--addr", addr)
		if r.code != exitError || !strings.Contains(r.stderr, "has not answered within 3s") || !strings.Contains(r.stderr, "a broker that hangs") {
			t.Errorf("exit code %d, %s", r.code, r.stderr)
		}
	})
}

func TestAddrTakesAList(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	list := reservedAddr(t) + "," + b.Addr
	if r := leasemq(t, nil, "cluster", "list", "--addr", list, "-o", "json"); r.code != 0 || r.stdout != "[]\n" {
		t.Errorf("exit code %d, %s%s", r.code, r.stdout, r.stderr)
	}
	setenv(t, addrEnv, list)
	if r := leasemq(t, nil, "cluster", "list"); r.code != 0 || !strings.Contains(r.stderr, "is a single broker") {
		t.Errorf("exit code %d, %s%s", r.code, r.stdout, r.stderr)
	}
	fails(t, exitError, "no node at", "stats", "--addr", reservedAddr(t)+","+reservedAddr(t), "--timeout", "300ms")
	fails(t, exitUsage, "an address like", "stats", "--addr", b.Addr+",")
	fails(t, exitUsage, "an address like", "broker", "--addr", list, "--data", t.TempDir())
}

func TestACommandSkipsAForeignBrokerButNotARestoredOne(t *testing.T) {
	t.Parallel()
	own, foreign := startBroker(t, testdir.New(t), ""), startBroker(t, testdir.New(t), "")
	backup, dir := t.TempDir(), testdir.New(t)
	for _, args := range [][]string{
		{"send", "--topic", "t", "precious", "--addr", own.Addr},
		{"backup", backup, "--addr", own.Addr},
		{"restore", backup, "--data", dir},
	} {
		if r := leasemq(t, nil, args...); r.code != exitOK {
			t.Fatalf("%v: %+v", args, r)
		}
	}
	restored := startBroker(t, dir, "")
	eventually(t, "an answer from all three brokers in time", func() error {
		r := leasemq(t, nil, "peek", "--topic", "t", "--addr", foreign.Addr+","+own.Addr+","+restored.Addr)
		if !strings.Contains(r.stdout, "precious") || strings.Count(r.stderr, "another cluster") != 1 ||
			!strings.Contains(r.stderr, foreign.Addr) {
			return fmt.Errorf("got %+v", r)
		}
		return nil
	})
}
