package consumequeue

import "golang.org/x/sys/unix"

// dontReadAhead advises the kernel not to read ahead in the file, because SEEK_DATA and SEEK_HOLE may treat cached
// pages as data. The kernel may ignore the advice.
func dontReadAhead(fd int) { _ = unix.Fadvise(fd, 0, 0, unix.FADV_RANDOM) }
