package python

import (
	"log/slog"
	"os/exec"
	"testing"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/embedded"
	"github.com/leasemq/leasemq/client"
)

func startBroker(t *testing.T) (addr string) {
	t.Helper()
	logger := slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	b, err := embedded.Start(t.Context(), embedded.Options{
		Broker: broker.Options{Dir: t.TempDir(), SegmentBytes: 4 << 20, Logger: logger},
		Listen: "127.0.0.1:0",
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return b.Addr()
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
