package work

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// childAttributes has the kernel kill the child with its parent. That covers the moment before the guard knows the
// child, and a kill that hits the guard too.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// groupsWithEnv returns the process groups of the processes in this session that were started with the environment
// entry. A daemon that has left the session is not among them.
func groupsWithEnv(entry string) (groups []int) {
	session, _ := unix.Getsid(0)
	processes, _ := os.ReadDir("/proc")
	for _, process := range processes {
		pid, err := strconv.Atoi(process.Name())
		if err != nil {
			continue
		}
		if sid, err := unix.Getsid(pid); err != nil || sid != session {
			continue
		}
		env, _ := os.ReadFile("/proc/" + process.Name() + "/environ")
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
