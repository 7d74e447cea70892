//go:build !linux

package netserver

// unackedBytes is implemented only on Linux. Elsewhere, a client counts as reading as long as its socket accepts bytes.
func unackedBytes(int) int { return 0 }

// limitUnsent is implemented only on Linux. Elsewhere, only the kernel's own limits for a socket apply.
func limitUnsent(int, int) {}
