package consumequeue

import "syscall"

// mediumErrors are the errors by which the kernel reports data that a disk has lost. They come from the device, or from
// the file system's own checks (EBADMSG and EUCLEAN on XFS, ext4 and f2fs).
var mediumErrors = []syscall.Errno{syscall.EIO, syscall.EREMOTEIO, syscall.ENODATA, syscall.EBADMSG, syscall.EUCLEAN}
