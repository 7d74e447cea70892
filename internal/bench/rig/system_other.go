//go:build !linux

package rig

import (
	"errors"
	"os"
	"os/exec"
)

// EndWithParent does nothing, because only Linux can end a process with its parent.
func EndWithParent(*exec.Cmd) {}

// evictFromCache is supported only on Linux.
func evictFromCache(*os.File) error { return errors.ErrUnsupported }

// SyncData flushes a file.
func SyncData(f *os.File) error { return f.Sync() }
