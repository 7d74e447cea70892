package cork

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testwait"
)

var will, revocation = []byte("W"), []byte("R")

func connect(t *testing.T) (c *Conn, peer net.Conn) {
	if !Supported() {
		t.Skip("the kernel is too old")
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	own, err := net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr))
	if err == nil {
		peer, err = l.Accept()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { own.Close(); peer.Close() })
	return &Conn{TCPConn: own}, peer
}

func TestWhatThePeerReceives(t *testing.T) {
	for name, c := range map[string]struct {
		pauses, replaces, dies bool
		want                   string
		wantEscaped            bool
	}{
		"a discarded deposit":     {want: ""},
		"a replaced deposit":      {replaces: true, want: "WR"},
		"a death":                 {replaces: true, dies: true, want: "WRW"},
		"a pause":                 {pauses: true, want: "W", wantEscaped: true},
		"a pause that is revoked": {pauses: true, replaces: true, want: "WR"},
	} {
		t.Run(name, func(t *testing.T) {
			// The kernel's timer cannot be injected, so a try in which this process was paused is repeated.
			testwait.NoError(t, func() error {
				own, peer := connect(t)
				awaitAcks := func(allBut int) {
					testwait.Until(t, "the peer's acknowledgement", func() bool {
						n, _ := own.unacknowledgedBytes()
						return n <= allBut
					})
				}
				if err := own.Deposit(own, will); err != nil {
					return err
				}
				if c.pauses {
					awaitAcks(0)
				}
				if c.replaces {
					if err := own.Replace(own, revocation, will); err != nil {
						return err
					}
					awaitAcks(len(will))
				}
				if c.dies {
					own.Close()
				}
				escaped := own.Discard()
				if got, _ := io.ReadAll(peer); string(got) != c.want || escaped != c.wantEscaped {
					return fmt.Errorf("received %q, escaped %v", got, escaped)
				}
				return nil
			})
		})
	}
}

// killedAfterWrite is a stream whose process dies as soon as a write has returned.
type killedAfterWrite struct {
	*Conn
	writesLeft int
}

func (k *killedAfterWrite) Write(b []byte) (int, error) {
	n, err := k.Conn.Write(b)
	if k.writesLeft--; k.writesLeft == 0 {
		k.Close()
	}
	return n, err
}

func TestAKillDuringReplaceLeavesAWill(t *testing.T) {
	for writes, want := range map[int]string{1: "W", 2: "WRW"} {
		own, peer := connect(t)
		if err := own.Deposit(own, will); err != nil && err != ErrNotHeld { // a pause of this process does no harm here
			t.Fatal(err)
		}
		own.Replace(&killedAfterWrite{own, writes}, revocation, will)
		if got, _ := io.ReadAll(peer); string(got) != want {
			t.Errorf("after %d writes, the peer has received %q, want %q", writes, got, want)
		}
	}
}

func TestAKillWithAFullSocketLeavesAWill(t *testing.T) {
	own, peer := connect(t)
	const frameBytes = 64
	revocation, will := bytes.Repeat(revocation, frameBytes), bytes.Repeat(will, frameBytes)
	if err := own.Deposit(own, will); err != nil && err != ErrNotHeld {
		t.Fatal(err)
	}
	// The peer does not read, so a call blocks in the end. A pause of this process also exceeds the deadline, so only
	// the kernel can tell that the socket is full.
	testwait.Until(t, "a call that blocks on a full socket", func() (isBlocked bool) {
		var err error
		for err == nil {
			own.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
			err = own.Replace(own, revocation, will)
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatal(err)
		}
		own.control(func(fd int) error {
			isBlocked = isFull(fd)
			return nil
		})
		return isBlocked
	})
	own.Close()
	if got, err := io.ReadAll(peer); !bytes.HasSuffix(got, will) {
		t.Errorf("the last of %d frames is not a will; %v", len(got)/frameBytes, err)
	}
}

func TestReplaceWaitsForRoomInTheSocket(t *testing.T) {
	own, peer := connect(t)
	const size = 8 << 20 // more than the buffers of a connection hold
	first, second := bytes.Repeat(revocation, size), bytes.Repeat(will, size)
	go func() {
		own.Replace(own, first, second)
		own.Close()
	}()
	if got, err := io.ReadAll(peer); !bytes.Equal(got, append(first, second...)) {
		t.Errorf("received %d bytes, want %d in their order; %v", len(got), 2*size, err)
	}
}
