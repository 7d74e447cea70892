package locator

import (
	"errors"
	"syscall"
)

// wsaeConnRefused is WSAECONNREFUSED, which package syscall does not name.
const wsaeConnRefused = syscall.Errno(10061)

// IsConnectionRefused reports whether err means that nothing listens at the broker's address.
func IsConnectionRefused(err error) bool { return errors.Is(err, wsaeConnRefused) }
