package bench

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

// ticksPerSecond is USER_HZ, the unit of CPU time in /proc on every platform that Go supports.
const ticksPerSecond = 100

// processOf reads the resource usage of a process from /proc; see proc_pid_stat(5) and proc_pid_status(5).
func processOf(pid int) (u processUse, err error) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return u, err
	}
	// The program's name, in parentheses, may contain any character, so count the fields after it.
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	if len(fields) < 13 {
		return u, errors.New("bench: /proc/PID/stat is too short")
	}
	for _, field := range fields[11:13] { // utime, stime
		ticks, err := strconv.ParseInt(string(field), 10, 64)
		if err != nil {
			return u, fmt.Errorf("bench: /proc/PID/stat: %w", err)
		}
		u.cpu += time.Duration(ticks) * (time.Second / ticksPerSecond)
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return u, err
	}
	if _, rest, ok := strings.Cut(string(status), "\nRssAnon:"); ok {
		var kb uint64
		if _, err := fmt.Sscan(rest, &kb); err != nil {
			return u, fmt.Errorf("bench: /proc/PID/status: %w", err)
		}
		u.rssAnon = kb << 10
	}
	return u, nil
}
