//go:build !windows

package locator

import (
	"errors"
	"syscall"
)

// IsConnectionRefused reports whether err means that nothing listens at the broker's address.
func IsConnectionRefused(err error) bool { return errors.Is(err, syscall.ECONNREFUSED) }
