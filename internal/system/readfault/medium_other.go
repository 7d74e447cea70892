//go:build !linux

package readfault

import "syscall"

var mediumErrors = []syscall.Errno{syscall.EIO, syscall.ENODATA, syscall.EBADMSG}
