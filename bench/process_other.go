//go:build !linux

package bench

import "errors"

// processOf is supported only on Linux.
func processOf(int) (processUse, error) { return processUse{}, errors.ErrUnsupported }
