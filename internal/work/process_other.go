//go:build !linux

package work

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"
)

func childAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

func (*children) reapOrphans(context.Context) {}

func setProcessName(string) {}

func groupsWithEnv(string) []int { return nil }

func unnamedFile() (*os.File, error) {
	f, err := os.CreateTemp("", "leasemq-body")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

func groupMembers(group int) (pids []int) {
	output, _ := exec.Command("ps", "-A", "-o", "pid=", "-o", "pgid=").Output()
	for line := range strings.Lines(string(output)) {
		var pid, pgid int
		if _, err := fmt.Sscan(line, &pid, &pgid); err == nil && pgid == group {
			pids = append(pids, pid)
		}
	}
	return pids
}

// residentBytes returns the sum of the resident memory of the processes.
func residentBytes(pids []int) (total int64) {
	args := []string{"-o", "rss="}
	for _, pid := range pids {
		args = append(args, "-p", strconv.Itoa(pid))
	}
	output, _ := exec.Command("ps", args...).Output()
	for field := range strings.FieldsSeq(string(output)) {
		kib, _ := strconv.ParseInt(field, 10, 64)
		total += kib << 10
	}
	return total
}

// proportionalBytes counts a shared page once for each process, because ps does not report sharing.
func proportionalBytes(pids []int) int64 { return residentBytes(pids) }

// awaitExit need not wait, because only Linux has wills.
func awaitExit([]int, time.Duration) {}
