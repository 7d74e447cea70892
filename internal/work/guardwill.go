package work

import (
	"cmp"
	"net"
	"os"
	"syscall"

	"github.com/leasemq/leasemq/internal/system/socketpair"
)

// willHolder keeps the will of a dead worker from taking effect until the guard has killed the handlers and exited.
//
// It sends a copy of the will's socket through a socket pair, and leaves that message unread. The guard inherits the
// receiving end, so the kernel closes the copy only when both processes have ended.
type willHolder struct {
	sender, receiver *net.UnixConn
	inherited        *os.File // the guard's copy of receiver
}

func newWillHolder() (*willHolder, error) {
	sender, receiver, err := socketpair.New()
	if err != nil {
		return nil, err
	}
	h := &willHolder{sender: sender, receiver: receiver}
	if h.inherited, err = receiver.File(); err != nil {
		h.close()
		return nil, err
	}
	return h, nil
}

// share gives the guard a copy of a socket, until unshare is called. It serves one socket at a time.
func (h *willHolder) share(socket syscall.Conn) (unshare func(), err error) {
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil, err
	}
	message := make([]byte, 1)
	closed := raw.Control(func(fd uintptr) { _, _, err = h.sender.WriteMsgUnix(message, syscall.UnixRights(int(fd)), nil) })
	if err := cmp.Or(closed, err); err != nil {
		return nil, err
	}
	return func() { h.receiver.Read(message) }, nil // a plain read closes the descriptors of a message
}

func (h *willHolder) close() {
	h.sender.Close()
	h.receiver.Close()
	h.inherited.Close()
}
