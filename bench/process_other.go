//go:build !linux

package bench

import (
	"errors"
	"os/exec"
)

// endWithParent does nothing, because only Linux can end a process with its parent.
func endWithParent(*exec.Cmd) {}

// processOf is supported only on Linux.
func processOf(int) (processUse, error) { return processUse{}, errors.ErrUnsupported }

// descriptorsOf is supported only on Linux.
func descriptorsOf(int) (int, error) { return 0, errors.ErrUnsupported }
