//go:build !linux

package mmaplog

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// This file has substitutes for the system calls of sys_linux.go. They give the same guarantees but are slower, and are
// meant for development on other systems.

func allocate(f *os.File, off, n int64) error { return allocateByWriting(f, off, n) }

func zeroRange(f *os.File, off, n int64) error { return writeZeroes(f, off, n) }

func traitsOf(string) Traits { return Traits{} }

// datasync does a full sync. os.File.Sync also flushes the drive's cache where the system has a call for that.
func datasync(f *os.File) error { return f.Sync() }

func readNoWait(*os.File, []byte, int64) (int, error) { return 0, ErrWouldBlock }

func evict(*os.File, int64, int64) {}

func isUnshared(*os.File) bool { return false }

func syncFileSystem(*os.File) error { return unix.ENOTSUP }

func fragmentBytes(s *unix.Statfs_t) int64 { return int64(s.Bsize) }

func sleepBriefly(d time.Duration) { time.Sleep(d) }
