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

// share is a clienthook.ShareSocket. It serves one socket at a time.
func (h *willHolder) share(socket syscall.Conn, will []byte) (unshare func(), err error) {
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil, err
	}
	message := append([]byte{0}, will...) // a message without bytes cannot carry a descriptor
	closed := raw.Control(func(fd uintptr) { _, _, err = h.sender.WriteMsgUnix(message, syscall.UnixRights(int(fd)), nil) })
	if err := cmp.Or(closed, err); err != nil {
		return nil, err
	}
	return func() { h.receiver.Read(message) }, nil // a plain read closes the descriptors of a message
}

// maxWillMessageBytes bounds a message of share.
const maxWillMessageBytes = 256

// repeatWill takes the socket that waits at the descriptor receiver, if any, and closes it directly after another will.
//
// The kernel has sent the first will 200 ms after the worker's death. Behind a proxy, the broker trusts such a will
// only by its age, which any pause distorts, but it always trusts one that arrives together with the close.
func repeatWill(receiver int) {
	message, control := make([]byte, maxWillMessageBytes), make([]byte, syscall.CmsgSpace(4))
	n, controlBytes, _, _, err := syscall.Recvmsg(receiver, message, control, syscall.MSG_DONTWAIT)
	if err != nil || n == 0 {
		return
	}
	controls, _ := syscall.ParseSocketControlMessage(control[:controlBytes])
	for i := range controls {
		sockets, _ := syscall.ParseUnixRights(&controls[i])
		for _, socket := range sockets {
			syscall.Write(socket, message[1:n]) // if that fails, the first will still counts
			syscall.Close(socket)
		}
	}
}

func (h *willHolder) close() {
	h.sender.Close()
	h.receiver.Close()
	h.inherited.Close()
}
