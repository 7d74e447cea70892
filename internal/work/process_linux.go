package work

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// childAttributes has the kernel kill the child with its parent. That covers the moment before the guard knows the
// child, and a kill that hits the guard too.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

func unnamedFile() (*os.File, error) {
	fd, err := unix.MemfdCreate("leasemq-body", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	return os.NewFile(uintptr(fd), "body"), nil
}
