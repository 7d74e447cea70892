package slowread

import "syscall"

const direct = syscall.O_DIRECT
