package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/config/secretfile"
	"github.com/leasemq/leasemq/internal/outboxrelay"
)

const databaseURLEnv = "LEASEMQ_DATABASE_URL"

const outboxRelayHelp = `Sends the committed rows of the table leasemq_outbox to the broker, and deletes them. It creates missing
topics if its user may. See docs/outbox.md.

The database's URL comes from --database-url-file or ` + databaseURLEnv + `, so that no process list shows it:

  postgres://USER:PASSWORD@HOST:PORT/DATABASE   with libpq's parameters, such as ?sslmode=verify-full
  mysql://USER:PASSWORD@HOST:PORT/DATABASE      with ?tls=true, ?tls-ca=FILE or ?socket=PATH; also for MariaDB

MySQL's default, tls=preferred, encrypts if the server can, but does not verify the server. The relay ignores a
driver's name, as in postgresql+psycopg://, and the common parameters that only tune a driver or its pool. It
refuses a parameter that asks for security that it cannot provide, such as gssencmode=require.

Several relays may run. One is active, and the others stand by. The relay waits through outages of the database
and of the broker. It exits with 1 if, at its start, either refuses the login, or a table or a privilege is
missing. SIGTERM or SIGINT lets it finish its batches, and another relay then becomes active.

With --shards, each row goes to the shard of its key. The rows of a shard that is down wait, and the others flow.

With --health, /healthz succeeds while the relay runs, and /metrics needs no login and has:

  leasemq_outbox_relay_active        1 if this relay is the active one, and can do its work
  leasemq_outbox_rows_sent_total     rows that this relay has sent and deleted
  leasemq_outbox_rows_invalid        rows that have an error
  leasemq_outbox_oldest_row_seconds  the age of the first unsent row of each topic`

func (a *app) outboxCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "outbox",
		Short: "Send jobs within the transactions of a database",
		Args:  onlyCommands,
		RunE:  needsSubcommand,
	}
	c.AddCommand(a.outboxSchemaCommand(), a.outboxRelayCommand())
	return c
}

func (a *app) outboxSchemaCommand() *cobra.Command {
	database := oneOf("postgres", "mysql", "mariadb")
	c := &cobra.Command{
		Use:     "schema",
		Short:   "Print the SQL that creates the tables of the outbox",
		Example: "  leasemq outbox schema --database postgres | psql shop",
		Args:    noArguments,
		RunE: a.does(func(context.Context, []string) error {
			schema := outboxrelay.MySQLSchema
			if database.value == "postgres" {
				schema = outboxrelay.PostgresSchema
			}
			if a.json() {
				return jsonTo(a.stdout, map[string]string{"sql": schema})
			}
			_, err := io.WriteString(a.stdout, schema)
			return err
		}),
	}
	c.Flags().Var(&database, "database", "kind of database")
	return c
}

func (a *app) outboxRelayCommand() *cobra.Command {
	var o outboxrelay.Options
	var urlFile, health, shards string
	c := &cobra.Command{
		Use:     "relay",
		Short:   "Send the rows of the outbox to the broker",
		Long:    outboxRelayHelp,
		Example: "  leasemq outbox relay --database-url-file /etc/shop/database-url --health :7656",
		Args:    noArguments,
		PreRunE: func(c *cobra.Command, _ []string) error {
			if err := checkShardsFlag(c, shards); err != nil {
				return err
			}
			if o.Takeover < time.Second {
				return errors.New("--takeover-after: the time must be at least 1s")
			}
			return checkHealthAddr(health)
		},
		RunE: a.does(func(ctx context.Context, _ []string) error {
			table, err := a.openOutbox(urlFile)
			if err != nil {
				return usageError{err}
			}
			defer table.Close()
			defer a.startClientLog().Rest(logFlushTimeout)
			o.Logger = a.clientLog
			o.EndsWhenRefused = filepath.Dir(urlFile) == a.env.Get("CREDENTIALS_DIRECTORY") // systemd copies the file at each start
			relay := outboxrelay.New(table, o)
			if health != "" {
				stop, err := a.serveHealth(health, relay.Handler(), "/healthz and /metrics")
				if err != nil {
					return err
				}
				defer stop()
			}
			if shards != "" {
				return relay.RunSharded(ctx, func(ctx context.Context) (*client.Shards, error) {
					return throughOutage(ctx, a, func(ctx context.Context) (*client.Shards, error) { return a.dialShards(ctx, "--shards", shards) })
				})
			}
			return relay.Run(ctx, a.dialThroughOutage)
		}),
	}
	flags := c.Flags()
	flags.StringVar(&urlFile, "database-url-file", "", "`FILE` with the database's URL, read again for each connection; overrides "+databaseURLEnv)
	flags.StringVar(&shards, "shards", "", shardsUsage)
	flags.StringVar(&health, "health", "", "`HOST:PORT` where /healthz and /metrics are served (default: nowhere)")
	flags.Var((*compressionFlag)(&o.Compression), "compress", "compression of bodies: "+compressionUsage)
	durationVar(flags, &o.Takeover, "takeover-after", outboxrelay.DefaultTakeover,
		"time until another relay replaces this one if it dies or freezes")
	return c
}

func (a *app) openOutbox(urlFile string) (*outboxrelay.Table, error) {
	url := a.env.Get(databaseURLEnv)
	var reload func() (string, error)
	switch {
	case strings.Contains(urlFile, "://"):
		return nil, errors.New("--database-url-file takes the name of a file, not the URL itself")
	case urlFile != "":
		line, exposed, err := secretfile.ReadWith(urlFile, outboxrelay.ReadURL)
		if err != nil {
			return nil, fmt.Errorf("--database-url-file: %w", err)
		}
		if url = line; exposed {
			a.note("leasemq: other users can read %s; protect it with chmod 600", urlFile)
		}
		if info, err := os.Stat(urlFile); err == nil && info.Mode().IsRegular() { // a pipe can be read only once
			reload = func() (string, error) {
				line, _, err := secretfile.ReadWith(urlFile, outboxrelay.ReadURL)
				return line, err
			}
		}
	case url == "":
		return nil, errors.New("name the database with --database-url-file or " + databaseURLEnv)
	}
	return outboxrelay.Open(strings.TrimSpace(url), reload)
}
