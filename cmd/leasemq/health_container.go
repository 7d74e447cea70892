package main

import (
	"net"
	"os"
	"path"
	"slices"
	"strings"
)

// The image has one health check, but runs several programs.

// containerCommand returns the command line of the container's first process, or nil.
func containerCommand() []string {
	text, _ := os.ReadFile("/proc/1/cmdline")
	return strings.FieldsFunc(string(text), func(r rune) bool { return r == 0 })
}

// healthAddrOf returns the address at which a command line serves /healthz, or "" if it does not. isOther is false
// unless the command is a program of leasemq that ignores the broker's settings. An init process may precede the
// program.
func healthAddrOf(command []string) (addr string, isOther bool) {
	start := slices.IndexFunc(command, func(arg string) bool {
		return path.Base(arg) == "leasemq" || path.Base(arg) == "leasemq-gateway"
	})
	if start < 0 {
		return "", false
	}
	args, flag := command[start+1:], "--http"
	if end := slices.Index(args, "--"); end >= 0 {
		args = args[:end]
	}
	if path.Base(command[start]) == "leasemq" {
		verb := slices.IndexFunc(args, func(arg string) bool {
			return slices.Contains([]string{"broker", "standby", "work", "outbox"}, arg)
		})
		if verb < 0 || args[verb] == "broker" || args[verb] == "standby" {
			return "", false
		}
		flag = "--health"
	}
	for i, arg := range args {
		if value, ok := strings.CutPrefix(arg, flag+"="); ok {
			addr = value
		} else if arg == flag && i+1 < len(args) {
			addr = args[i+1]
		}
	}
	if host, port, err := net.SplitHostPort(addr); err == nil && host == "" {
		addr = net.JoinHostPort(defaultHost, port)
	}
	return addr, true
}
