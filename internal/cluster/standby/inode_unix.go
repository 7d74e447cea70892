//go:build unix

package standby

import (
	"os"
	"syscall"
)

// inodeOf returns a number that a copy of the file does not have, or 0 if it is unknown.
func inodeOf(path string) uint64 {
	if info, err := os.Stat(path); err == nil {
		if stat, ok := info.Sys().(*syscall.Stat_t); ok {
			return stat.Ino
		}
	}
	return 0
}
