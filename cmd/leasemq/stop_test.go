package main

import (
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// rawConn is a connection to a broker that has said HELLO.
func rawConn(t *testing.T, addr string) *net.TCPConn {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	hello := protocol.HelloRequest{MinVersion: protocol.Version, MaxVersion: protocol.Version}
	if _, err := c.Write(frameOf(protocol.OpHello, &hello)); err != nil {
		t.Fatal(err)
	}
	return c.(*net.TCPConn)
}

func frameOf(op protocol.Opcode, body protocol.Body) []byte {
	b := protocol.BeginFrame(nil, protocol.Header{Opcode: op, RequestID: 1})
	if body != nil {
		b = body.Append(b)
	}
	protocol.EndFrame(b, 0)
	return b
}

// unreadClient is a connection to b that has asked for more than the sockets hold, and reads nothing.
func unreadClient(t *testing.T, b *bench.Child) {
	t.Helper()
	p := dial(t, b).Producer(client.ProducerOptions{Create: true, Compression: client.CompressNone})
	for range 32 { // to all queues in turn
		if _, err := p.Send(within(t), &client.Message{Topic: "large", Body: make([]byte, 1<<20)}); err != nil {
			t.Fatal(err)
		}
	}
	c := rawConn(t, b.Addr)
	for queue := range uint16(8) {
		peek := protocol.PeekRequest{Topic: "large", Queue: queue, Max: 4}
		if _, err := c.Write(frameOf(protocol.OpPeek, &peek)); err != nil {
			t.Fatal(err)
		}
	}
	raw, err := c.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	if err := raw.Read(func(fd uintptr) bool { // waits until the first answer is there, and leaves it
		n, _, err := syscall.Recvfrom(int(fd), make([]byte, 64<<10), syscall.MSG_PEEK)
		return n == 64<<10 || err != nil && err != syscall.EAGAIN
	}); err != nil {
		t.Fatal(err)
	}
}

// Given clients that do all they can to keep it, when a broker gets SIGTERM, then it shuts down gracefully.
func TestStopDoesNotWaitForClients(t *testing.T) {
	t.Parallel()
	b := startBroker(t, t.TempDir(), "")
	silent, err := net.Dial("tcp", b.Addr) // says no HELLO
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	half := rawConn(t, b.Addr)
	if _, err := half.Write(frameOf(protocol.OpStats, nil)[:protocol.HeaderBytes-1]); err != nil {
		t.Fatal(err)
	}
	unreadClient(t, b)
	busy := rawConn(t, b.Addr) // asks on and on, and does not close when it is told to
	asking := make(chan struct{})
	go func() {
		defer close(asking)
		for {
			if _, err := busy.Write(frameOf(protocol.OpStats, nil)); err != nil {
				return
			}
		}
	}()
	go io.Copy(io.Discard, busy)

	began := time.Now()
	if err := b.Stop(patience); err != nil {
		t.Fatal(err)
	}
	if took := time.Since(began); took < drainTime {
		t.Errorf("it stopped after %v, but a client that does not read has %v", took, drainTime)
	}
	<-asking
	b = startBroker(t, b.Dir, b.Addr)
	if log := b.LastLines(); !strings.Contains(log, "clean_stop=true") {
		t.Errorf("that was no orderly stop:\n%s", log)
	}
}

// Given a broker that waits for a client, when it gets a second signal, then it ends at once.
func TestSecondSignalEndsTheBroker(t *testing.T) {
	t.Parallel()
	b := startBroker(t, t.TempDir(), "")
	unreadClient(t, b)
	for range 2 {
		if err := b.Signal(syscall.SIGTERM); err != nil {
			t.Fatal(err)
		}
		awaitText(t, "stopping", b.LastLines)
	}
	if code := b.ExitCode(); code != -1 {
		t.Errorf("it ended with exit code %d, and not by the signal", code)
	}
}
