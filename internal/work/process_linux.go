package work

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// childAttributes has the kernel kill the child with its parent. That covers the moment before the guard knows the
// child, and a kill that hits the guard too.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// setProcessName sets the name that ps shows, and that pkill and killall match.
func setProcessName(name string) { os.WriteFile("/proc/self/comm", []byte(name), 0) }

// groupsWithEnv returns the process groups of the processes in this session that were started with the environment
// entry. A daemon that has left the session is not among them.
func groupsWithEnv(entry string) (groups []int) {
	session, _ := unix.Getsid(0)
	for _, pid := range processIDs() {
		if sid, err := unix.Getsid(pid); err != nil || sid != session {
			continue
		}
		env, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/environ")
		if group, _ := unix.Getpgid(pid); group > 1 && slices.Contains(strings.Split(string(env), "\x00"), entry) {
			groups = append(groups, group)
		}
	}
	return groups
}

func unnamedFile() (*os.File, error) {
	fd, err := unix.MemfdCreate("leasemq-body", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	return os.NewFile(uintptr(fd), "body"), nil
}

// processIDs lists all processes.
func processIDs() (pids []int) {
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		if pid, err := strconv.Atoi(entry.Name()); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids
}

func groupMembers(groups ...int) []int {
	return slices.DeleteFunc(processIDs(), func(pid int) bool {
		pgid, err := unix.Getpgid(pid)
		return err != nil || !slices.Contains(groups, pgid)
	})
}

// awaitExit waits until the members of killed process groups have released their resources, for at most limit. It does
// not wait for another user's process, which has survived the kill.
func awaitExit(groups []int, limit time.Duration) {
	deadline := time.Now().Add(limit)
	for _, pid := range groupMembers(groups...) {
		for syscall.Kill(pid, 0) == nil && !hasExited(pid) && time.Now().Before(deadline) {
			time.Sleep(time.Millisecond)
		}
	}
}

// hasExited is also true of a zombie, unless some of its threads still run.
func hasExited(pid int) bool {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return true
	}
	stat, err := p.Stat()
	return err != nil || stat.State == "Z" && stat.NumThreads <= 1
}

// residentBytes returns the sum of the resident memory of the processes.
func residentBytes(pids []int) (total int64) {
	for _, pid := range pids {
		statm, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/statm")
		if fields := strings.Fields(string(statm)); len(fields) > 1 {
			pages, _ := strconv.ParseInt(fields[1], 10, 64)
			total += pages * int64(os.Getpagesize())
		}
	}
	return total
}

// proportionalBytes is like residentBytes, but divides each page among the processes that share it.
func proportionalBytes(pids []int) (total int64) {
	for _, pid := range pids {
		var sizes procfs.ProcSMapsRollup
		p, err := procfs.NewProc(pid)
		if err == nil {
			sizes, err = p.ProcSMapsRollup()
		}
		if err != nil { // a process that has changed its user hides its mappings
			total += residentBytes([]int{pid})
			continue
		}
		total += int64(sizes.Pss)
	}
	return total
}
