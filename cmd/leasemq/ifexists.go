package main

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// ifNotExists is the flag that lets a script run a create command again.
type ifNotExists bool

func (f *ifNotExists) addTo(c *cobra.Command, kind string) {
	c.Flags().BoolVar((*bool)(f), "if-not-exists", false, "succeed if the "+kind+" exists, and keep its settings")
}

// accepts reports whether the flag is set and err says that the topic or group exists.
func (f ifNotExists) accepts(err error) bool {
	refused, ok := errors.AsType[*client.StatusError](err)
	return bool(f) && ok && (refused.Status == protocol.TopicExists || refused.Status == protocol.GroupExists)
}

// addIfExists lets a script run the delete command c again. missing is the error for a name that does not exist.
func (a *app) addIfExists(c *cobra.Command, kind string, missing error) {
	set, run := c.Flags().Bool("if-exists", false, "succeed if there is no such "+kind), c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		if err := run(c, args); !*set || !errors.Is(err, missing) {
			return err
		}
		return a.done("not found", kind, args[0])
	}
}
