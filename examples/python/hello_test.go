package python

import (
	"log/slog"
	"os/exec"
	"testing"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/netserver"
)

func startBroker(t *testing.T) (addr string) {
	t.Helper()
	logger := slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	engine, err := broker.Open(broker.Options{Dir: t.TempDir(), SegmentBytes: 4 << 20, Logger: logger})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { engine.Close() })
	server, err := netserver.Listen(netserver.Options{
		Listen: "127.0.0.1:0", Logger: logger,
		NewHandler: func(wake func()) netserver.Handler { return engine.NewLoop(wake) },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })
	return server.Addr().String()
}

// The program of docs/writing-a-client.md gets the message that it sent, and nothing is left to do for its group.
func TestHello(t *testing.T) {
	if err := exec.CommandContext(t.Context(), "python3", "-c", "").Run(); err != nil {
		t.Skipf("the example is not run, since python3 is missing or does not work: %v", err)
	}
	addr := startBroker(t)
	for range 2 { // the second run has a group and a topic that are there
		out, err := exec.CommandContext(t.Context(), "python3", "hello.py", addr).CombinedOutput()
		if err != nil || string(out) != "hello, world\n" {
			t.Fatalf("hello.py: %v\n%s", err, out)
		}
	}
	c, err := client.Dial(t.Context(), addr, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	backlog, err := c.Backlog(t.Context(), client.BacklogFilter{Topic: "greetings", Group: "readers"})
	if err != nil {
		t.Fatal(err)
	}
	if len(backlog) != 1 || backlog[0].Open != 0 {
		t.Errorf("what the group has still to do: %+v", backlog)
	}
}
