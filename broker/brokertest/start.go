package brokertest

import (
	"io"
	"log/slog"
	"sync"
	"testing"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/mmaplog"
)

// testLogBytes is the size of a segment and of the log's buffer. It holds the largest message.
const testLogBytes = 16 << 20

// Start starts an empty broker in this process, and returns a client for it. Both log their warnings to t, and are closed
// when the test ends. The broker opens no port and does not flush its files. Inside a testing/synctest bubble, it follows
// the fake clock. Start fails the test if the broker cannot start.
func Start(t testing.TB) *client.Client {
	t.Helper()
	output := &testOutput{to: t.Output()}
	t.Cleanup(output.close)
	log := slog.New(slog.NewTextHandler(output, &slog.HandlerOptions{Level: slog.LevelWarn}))
	engine, err := broker.Open(broker.Options{
		Dir: t.TempDir(), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: testLogBytes, RingBytes: testLogBytes,
		Clock: NewClock(), Logger: log, Watermark: broker.NoWatermark,
	})
	if err != nil {
		t.Fatalf("cannot start the broker: %v", err)
	}
	server := New(engine)
	t.Cleanup(func() {
		server.Close()
		if err := engine.Close(); err != nil {
			t.Errorf("cannot close the broker: %v", err)
		}
	})
	c, err := client.Dial(t.Context(), "brokertest", client.Options{Dialer: server.Dial, Logger: log})
	if err != nil {
		t.Fatalf("cannot connect to the broker: %v", err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// testOutput drops what a worker logs after the end of its test, which would make package testing panic.
type testOutput struct {
	mu sync.Mutex
	to io.Writer
}

func (o *testOutput) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.to.Write(b)
}

func (o *testOutput) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.to = io.Discard
}
