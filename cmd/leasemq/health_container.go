package main

import (
	"net"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/internal/server"
)

// The image has one health check, but runs several programs.

// containerCommand returns the command line of the container's first process.
func containerCommand() []string {
	text, _ := os.ReadFile("/proc/1/cmdline")
	return strings.Split(strings.TrimSuffix(string(text), "\x00"), "\x00")
}

// healthPortOf returns the address at which a command line serves /healthz, or "" if it does not. isKnown is false
// unless the command is a server or a worker of leasemq. An init process may precede the program.
func (a *app) healthPortOf(command []string) (addr string, isTLS, isKnown bool) {
	start := slices.IndexFunc(command, func(arg string) bool {
		return path.Base(arg) == "leasemq" || path.Base(arg) == "leasemq-gateway"
	})
	if start < 0 {
		return "", false, false
	}
	args, program := command[start+1:], path.Base(command[start])
	if verb := slices.IndexFunc(args, func(arg string) bool {
		return slices.Contains([]string{"broker", "standby", "work", "outbox"}, arg)
	}); program == "leasemq" && verb >= 0 {
		program = args[verb]
	}
	flags := pflag.NewFlagSet(program, pflag.ContinueOnError)
	flags.ParseErrorsAllowlist.UnknownFlags = true
	flags.Usage = func() {}
	// Errors are ignored, because a program with a mistake in its flags or settings does not run.
	switch program {
	case "broker":
		defineBrokerFlags(flags, new(server.Config))
		configFlag(flags)
		_ = flags.Parse(args)
		s := a.gatherSettings(flags, a.configFile(flags))
		addr, isTLS = s.HTTP, s.HTTPTLS
	case "standby":
		new(standbyFlags).define(flags)
		standbyConfigFlag(flags)
		_ = flags.Parse(args)
		f, err := a.readStandbySettings(flags)
		if err != nil {
			return "", false, false
		}
		addr = f.http
	case "leasemq-gateway":
		flags.StringVar(&addr, "http", "", "")
		_ = flags.Parse(args)
	case "work", "outbox":
		flags.StringVar(&addr, "health", "", "")
		_ = flags.Parse(args)
	default:
		return "", false, false
	}
	if host, port, err := net.SplitHostPort(addr); err == nil && host == "" {
		addr = net.JoinHostPort(defaultHost, port)
	}
	return addr, isTLS, true
}
