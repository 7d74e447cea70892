//go:build !linux

package work

import (
	"os"
	"syscall"
)

func childAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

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
