package main

import "github.com/spf13/cobra"

const rootHelp = `leasemq is a message broker. Consumers pop messages under leases, and then ack, extend or release them.

Examples:
  leasemq broker --data leasemq-data            # run a broker
  leasemq send --topic orders "two coffees"     # send a message, from another terminal
  leasemq pop --topic orders --group kitchen    # receive the message, print it and ack it`

const valuesHelp = `Values:
  switches   --replace, --replace=true or --replace=false. The value needs the "=", because a
             separate word is an argument. The word true or false is refused after a switch. If
             you mean it as an argument, put -- before it.
  durations  500ms, 90s, 5min, 2h30m, 7d
  sizes      1048576, 64KB, 256MiB, 1.5G; 1 KB is 1,024 bytes
  times      2026-12-24T18:00:00Z, 2026-12-24 18:00, 2026-12-24 or 18:00. Times are local unless a
             zone follows, such as UTC, +01:00 or Europe/Berlin. Relative times are now, 2h ago and
             in 2h. A bare 18:00 or 2h means the future for a delay, and the past elsewhere, as in
             group reset. A number is Unix time: in seconds, in milliseconds from 100000000000 on,
             and in microseconds from 1000 times that.`

const exitHelp = `Exit codes:
  0  done
  1  an error; standard error says which
  2  the command line is wrong, the configuration is wrong, or the broker refuses a value
  3  the store failed. A broker exits with 3 when its memory may differ from its disk: check the
     disk, then restart the broker. Other commands exit with 3 when the broker reports this.
  4  outcome unknown: the connection was lost before the answer came, so the request may or may not
     have taken effect. For example, a message may or may not have been stored.`

// addSection adds commands that the help lists under a common title.
func addSection(root *cobra.Command, title string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: title, Title: title + ":"})
	for _, c := range commands {
		c.GroupID = title
	}
	root.AddCommand(commands...)
}

// addHelpTopics adds the pages of "leasemq help" that apply to all commands. To cobra, they are commands without an
// action.
func addHelpTopics(root *cobra.Command) {
	root.AddCommand(
		&cobra.Command{Use: "values", Short: "How to write switches, durations, sizes and times", Long: valuesHelp},
		&cobra.Command{Use: "exit-codes", Short: "What each exit code means", Long: exitHelp},
	)
}
