package netserver

import (
	"errors"
	"os"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/protocol"
)

// pollers returns the descriptors of the process's epoll instances.
func pollers(t *testing.T) map[int]bool {
	t.Helper()
	found := make(map[int]bool)
	for fd := range 1024 {
		if is, err := os.Readlink("/proc/self/fd/" + strconv.Itoa(fd)); err == nil && is == "anon_inode:[eventpoll]" {
			found[fd] = true
		}
	}
	if len(found) == 0 {
		t.Skip("this system does not show epoll instances")
	}
	return found
}

// An event loop that fails loses its connections, and gnet reports that only to its logger.
func TestADeadEventLoopEndsTheServer(t *testing.T) {
	ofGnet(t)
	before := pollers(t)
	fx := start(t, Options{}, &fake{})
	c := fx.greeted()
	null, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	broken := 0
	for fd := range pollers(t) {
		if !before[fd] {
			broken++
			if err := unix.Dup3(int(null.Fd()), fd, unix.O_CLOEXEC); err != nil {
				t.Fatal(err)
			}
		}
	}
	if broken != 1 {
		t.Fatalf("%d event loops", broken)
	}
	c.send(request(protocol.OpAck, 2, nil)) // the loop wakes up and polls again
	<-fx.Done()
	if err := fx.Err(); !errors.Is(err, ErrEnded) || !strings.Contains(err.Error(), "event-loop") {
		t.Errorf("Err is %v", err)
	}
}
