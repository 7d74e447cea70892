package directio

import "syscall"

const direct = syscall.O_DIRECT
