package rig

import (
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"
)

// EndWithParent makes the kernel kill c's process when this process ends, for any reason.
func EndWithParent(c *exec.Cmd) { c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }

// evictFromCache asks the kernel to drop a file from the page cache.
func evictFromCache(f *os.File) error { return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) }

// SyncData flushes a file's data, and only the metadata that is needed to read it.
func SyncData(f *os.File) error { return unix.Fdatasync(int(f.Fd())) }
