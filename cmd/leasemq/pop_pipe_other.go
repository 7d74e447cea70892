//go:build !linux

package main

import (
	"os"
	"time"
)

// hasUnread is false because other systems do not tell a writer how much of a pipe is unread. Everything written counts
// as read. The first batches are small, so a reader that stops early loses only a few messages.

const hasUnread = false

func unread(int) (int, error) { return 0, nil }

func closedWithin(int, time.Duration) bool { return false }

func yield() {}

func pipeOf(w any) (fd int, ok bool) {
	file, isFile := w.(*os.File)
	if !isFile {
		return 0, false
	}
	info, err := file.Stat()
	return 0, err == nil && info.Mode()&os.ModeNamedPipe != 0
}
