//go:build !windows

package client

import (
	"errors"
	"syscall"
)

// connectionRefused reports whether err means that nothing listens at the broker's address.
func connectionRefused(err error) bool { return errors.Is(err, syscall.ECONNREFUSED) }
