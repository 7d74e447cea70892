package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/cluster/standby"
	"github.com/leasemq/leasemq/protocol"
)

func (a *app) brokerForgetSite() *cobra.Command {
	c := &cobra.Command{
		Use:   "forget-site HOST:PORT",
		Short: "Stop contacting an address of an earlier site",
		Long: `After a promotion, a broker keeps contacting the addresses of all sites that its data has come from,
so that none of them serves again. This command removes one address, once that machine is gone for
good. If an old site does return there, nothing stops it.

Write the address as the standby's --addr had it. For any other, the error lists the known ones.`,
		Example: `  leasemq broker forget-site main.example.com:7651`,
		Args:    oneArgument("the address of an earlier site"),
	}
	c.RunE = a.connects(func(ctx context.Context, b *client.Client, args []string) error {
		if len(args[0]) > protocol.MaxFieldBytes {
			return usageError{fmt.Errorf("an address has at most %d bytes", protocol.MaxFieldBytes)}
		}
		ctx, cancel := context.WithTimeout(ctx, a.timeout)
		defer cancel()
		err := standby.ForgetSite(ctx, b, args[0])
		if refused, ok := errors.AsType[*client.StatusError](err); ok && refused.Status == client.StatusInvalid {
			return fmt.Errorf("%w: %s", errNothingDone, refused.Message)
		} else if err == nil {
			a.note("the broker no longer contacts %s", escaped(args[0]))
		}
		return err
	})
	return c
}
