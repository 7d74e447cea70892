//go:build !linux

package slow

import (
	"errors"
	"os/exec"
)

// Machine exists only on Linux.
type Machine struct {
	Measured   Measured
	FlushCount string
}

var errNeedsLinux = errors.New("--flush-delay, --network-delay, --disk-rate and --isolate need Linux")

// Open returns an error.
func Open(Setting, string) (*Machine, error) { return nil, errNeedsLinux }

// Start returns an error.
func (*Machine) Start(*exec.Cmd) error { return errNeedsLinux }

// Close does nothing.
func (*Machine) Close() error { return nil }
