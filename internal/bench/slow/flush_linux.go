package slow

import (
	"encoding/binary"
	"fmt"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// flushFilter makes the calls that flush a file wait for the filter's listener. It allows all other calls.
var flushFilter = []unix.SockFilter{
	{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the call
	{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FSYNC, Jt: 3},
	{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FDATASYNC, Jt: 2},
	{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_MSYNC, Jt: 1},
	{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_USER_NOTIF},
}

// notification and response are seccomp_notif and seccomp_notif_resp of seccomp_unotify(2).
type (
	notification struct {
		id uint64
		_  [72]byte
	}
	response struct {
		id    uint64
		_     [12]byte
		flags uint32
	}
)

// delayFlushes makes each flush of the calling thread and its children wait before it begins. Concurrent flushes wait
// side by side, as they do for a disk on the network.
func (m *Machine) delayFlushes(delay time.Duration) error {
	count, err := m.createFlushCount()
	if err != nil {
		return err
	}
	// Without WAIT_KILLABLE_RECV, each signal of Go's scheduler would restart the wait.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	program := unix.SockFprog{Len: uint16(len(flushFilter)), Filter: &flushFilter[0]}
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags,
		uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return os.NewSyscallError("seccomp", errno)
	}
	var numFlushes uint64
	return delayLine[uint64]{
		source: os.NewFile(listener, "seccomp listener"),
		delay:  delay,
		receive: func() (uint64, bool, error) {
			var n notification
			isWaiting, err := callListener(listener, unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&n))
			return n.id, isWaiting, err
		},
		release: func(id uint64) error {
			numFlushes++
			if _, err := count.WriteAt(binary.LittleEndian.AppendUint64(nil, numFlushes), 0); err != nil {
				return err
			}
			r := response{id: id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			_, err := callListener(listener, unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&r))
			return err
		},
	}.start(m)
}

// createFlushCount creates the file of m.FlushCount in memory, because a write to the disk can stall.
func (m *Machine) createFlushCount() (*os.File, error) {
	fd, err := unix.MemfdCreate("flushes", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	m.FlushCount = fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), fd)
	count := os.NewFile(uintptr(fd), m.FlushCount)
	m.cleanups = append(m.cleanups, count.Close)
	return count, nil
}

// callListener also reports whether the flush still waits. It does not if its thread was interrupted or killed.
func callListener(listener, request uintptr, argument unsafe.Pointer) (isWaiting bool, err error) {
	for {
		switch _, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, request, uintptr(argument)); errno {
		case unix.EINTR:
		case 0, unix.ENOENT:
			return errno == 0, nil
		default:
			return false, os.NewSyscallError("ioctl of the seccomp listener", errno)
		}
	}
}
