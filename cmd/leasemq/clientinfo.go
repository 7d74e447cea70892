package main

import (
	"cmp"
	"fmt"
	"os"
	"os/user"
)

// clientInfo returns the description that a command sends to the broker, which shows it to operators: the command, the
// system user, the host and the process ID.
func (a *app) clientInfo() string {
	name := cmp.Or(a.env.Get("USER"), a.env.Get("USERNAME"), "unknown user")
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	if before := a.env.Get("SUDO_USER"); before != "" && before != name {
		name = before + " as " + name
	}
	host, err := os.Hostname()
	if err != nil {
		host = "unknown host"
	}
	return fmt.Sprintf("%s by %s at %s, process %d", cmp.Or(a.command, "leasemq"), name, host, os.Getpid())
}
