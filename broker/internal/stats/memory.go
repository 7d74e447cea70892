package stats

import (
	"io/fs"
	"math"
	"os"
	"path"
	"strconv"
	"strings"
)

// Memory describes how much memory the process can have. A size is 0 if it is unknown.
type Memory struct {
	MaxBytes    uint64 // the hard limit of the container, or the memory of the machine
	UsableBytes uint64 // what the process can use of that without being slowed down
}

// ReadMemory returns the memory of this process. It reads memory.high from the file system root.
func ReadMemory(root fs.FS) Memory {
	maxBytes := maxMemoryBytes()
	return Memory{MaxBytes: maxBytes, UsableBytes: min(maxBytes, memoryHighBytes(root))}
}

// MemoryBytes returns Memory.UsableBytes, which sizes the cache and the buffers.
func MemoryBytes() uint64 { return ReadMemory(os.DirFS("/")).UsableBytes }

// memoryHighBytes returns the lowest memory.high of this process's control group and its ancestors, or math.MaxUint64.
// Above that limit of cgroup v2, the kernel does not kill a process, but slows it down until it is useless.
func memoryHighBytes(root fs.FS) uint64 {
	lowest := uint64(math.MaxUint64)
	groups, _ := fs.ReadFile(root, "proc/self/cgroup")
	for line := range strings.Lines(string(groups)) {
		group, isV2 := strings.CutPrefix(strings.TrimSpace(line), "0::/")
		if !isV2 {
			continue
		}
		for group = path.Clean("/" + group); ; group = path.Dir(group) {
			text, _ := fs.ReadFile(root, path.Join("sys/fs/cgroup", group, "memory.high"))
			if limit, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64); err == nil && limit > 0 {
				lowest = min(lowest, limit)
			}
			if group == "/" {
				break
			}
		}
	}
	return lowest
}
