package readfault

import "syscall"

// mediumErrors come from the device, or from the file system's own checks (EBADMSG and EUCLEAN on XFS, ext4 and f2fs).
var mediumErrors = []syscall.Errno{syscall.EIO, syscall.ENODATA, syscall.EILSEQ, syscall.EBADMSG, syscall.EUCLEAN}
