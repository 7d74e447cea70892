//go:build !linux

package cork

import "errors"

// Supported reports whether the kernel has what a Conn needs.
func Supported() bool { return false }

func (*Conn) cork() error                               { return errors.ErrUnsupported }
func (*Conn) unsentBytes() (int, error)                 { return 0, errors.ErrUnsupported }
func (*Conn) unacknowledgedBytes() (int, error)         { return 0, errors.ErrUnsupported }
func (*Conn) writeTwoSegments(_, _ []byte) (int, error) { return 0, errors.ErrUnsupported }
