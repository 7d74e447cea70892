package relay

import (
	"io"
	"math/rand/v2"
	"net"
	"testing"
)

// echo sends back what it gets.
func echo(t *testing.T) net.Listener {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				io.Copy(c, c)
			}()
		}
	}()
	return listener
}

func TestRelayCarriesAndCuts(t *testing.T) {
	r, err := Open(echo(t).Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	random := rand.New(rand.NewPCG(1, 2))
	if r.Cut(random) {
		t.Fatal("there is nothing to cut")
	}
	dial := func() net.Conn {
		t.Helper()
		c, err := net.Dial("tcp", r.Addr())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		b := make([]byte, 5)
		if _, err := io.WriteString(c, "hello"); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(c, b); err != nil || string(b) != "hello" {
			t.Fatalf("%q, %v", b, err)
		}
		return c
	}
	c := dial()
	if !r.Cut(random) {
		t.Fatal("there is a connection to cut")
	}
	if _, err := c.Read(make([]byte, 1)); err == nil {
		t.Fatal("the connection lives")
	}
	c = dial()
	r.Down()
	if _, err := c.Read(make([]byte, 1)); err == nil {
		t.Fatal("the connection has survived an outage")
	}
	if c, err := net.Dial("tcp", r.Addr()); err == nil {
		defer c.Close()
		io.WriteString(c, "hello")
		if _, err := c.Read(make([]byte, 1)); err == nil {
			t.Fatal("a new connection works during an outage")
		}
	}
	r.Up()
	c = dial()
	r.Close()
	if _, err := c.Read(make([]byte, 1)); err == nil {
		t.Fatal("the connection lives")
	}
	if c, err := net.Dial("tcp", r.Addr()); err == nil {
		c.Close()
		t.Fatal("a closed relay takes connections")
	}
}
