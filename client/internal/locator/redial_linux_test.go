package locator

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

func TestAWaitForCPUTimeDoesNotCountAsTheRoundTripOfADial(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	nc, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()

	synctest.Test(t, func(t *testing.T) {
		const cpuWait = time.Hour
		d := redialer{}
		d.roundTrip.Store(int64(cpuWait)) // so that the dial is not repeated
		_, err := d.dial(t.Context(), func(context.Context, string) (net.Conn, error) {
			time.Sleep(cpuWait)
			return nc, nil
		}, "")
		if err != nil {
			t.Fatal(err)
		}
		if interval := d.interval(0); interval >= cpuWait {
			t.Errorf("the next dial that hangs is repeated after %v", interval)
		}
	})
}
