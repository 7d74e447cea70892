package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

const rightsHelp = `A right is what may be done, a space, and with which names: * stands for any characters, ? for one.

  send topic:orders              send messages to the topic orders
  consume topic:orders*          take messages of all topics whose names begin with orders
  consume group:billing          do so in the group billing; a worker needs both
  look *                         see all topics, groups and messages, and change nothing
  manage topic:shop.*            make, change and delete these topics, and all of the above
  manage *                       everything, users included`

func (a *app) userCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "user",
		Short: "Make users who log in, and say what they may do",
		Long: `Without users everybody who reaches the broker may do everything. With the first one everybody has to log in: commands by --user or
` + userEnv + `, programs by what docs/GUIDE.md says.

` + rightsHelp + "\n\n" + limitsHelp(),
		Args: onlyCommands, RunE: needsSubcommand,
	}
	c.AddCommand(a.userAdd(), a.userList(), a.userUpdate(), a.userPassword(), a.userDelete())
	return c
}

// parseRights reads what --allow has.
func parseRights(texts []string) (list []client.UserRight, err error) {
	for _, text := range texts {
		x, err := client.ParseRight(text)
		if err != nil {
			return nil, usageError{fmt.Errorf("--allow: %w", err)}
		}
		list = append(list, x)
	}
	return list, nil
}

const firstUserWarning = `This is the first user. Once it is there everybody has to log in, also programs that are running: those that know no user
get errors. docs/OPERATIONS.md, "Users", says how to prepare them.`

func (a *app) userAdd() *cobra.Command {
	var allow []string
	var file string
	var yes bool
	var limits *userLimitsFlag
	c := &cobra.Command{
		Use:   "add NAME",
		Short: "Make a user",
		Long: `Makes a user. The first one may do everything and is made on the broker's own machine: from then on everybody has to log in.
At a terminal it asks before it makes that one; --yes answers, and scripts are not asked.

` + rightsHelp + "\n\n" + limitsHelp(),
		Args: oneUser,
		RunE: a.connects(func(ctx context.Context, c *client.Client, args []string) error {
			rights, err := parseRights(allow)
			if err != nil {
				return err
			}
			users, err := a.users(ctx, c)
			if err != nil {
				return err
			}
			if len(users) == 0 {
				if len(rights) > 0 {
					return usageError{errors.New("--allow: the first user may do everything, since somebody has to manage the others: leave it out")}
				}
				if !yes && isTerminal(a.stdin) && isTerminal(a.stderr) {
					a.note("%s", firstUserWarning)
					if err := a.confirm(ctx, "add user "+args[0]); err != nil {
						return err
					}
				}
			}
			password, err := a.newPassword(ctx, args[0], file)
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(ctx, a.timeout)
			defer cancel()
			if err := c.AddLimitedUser(ctx, args[0], password, *limits, rights...); err != nil {
				return err
			}
			if len(users) == 0 {
				a.note("leasemq: from now on everybody has to log in: --user %s, or %s=%s", args[0], userEnv, args[0])
			}
			return a.done("created", "user", args[0])
		}),
	}
	c.Flags().StringArrayVar(&allow, "allow", nil, "a `RIGHT`, like \"send topic:orders\"; again for another one")
	limits = limitsFlag(c)
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask")
	passwordFlag(c, &file)
	return c
}

func (a *app) users(ctx context.Context, c *client.Client) ([]client.User, error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	return c.Users(ctx)
}

func passwordFlag(c *cobra.Command, file *string) {
	c.Flags().StringVar(file, "password-file", "", "`FILE` whose first line is the new password; - is standard input (default: ask at the terminal)")
}

// newPassword is what a file has, or what somebody types twice.
func (a *app) newPassword(ctx context.Context, user, file string) (string, error) {
	if file != "" {
		return a.readPassword(file)
	}
	password, err := a.askPassword(ctx, "New password of "+user+": ")
	if errors.Is(err, errNoPassword) {
		return "", usageError{errors.New("there is no terminal to ask for the password: --password-file FILE is needed, or --password-file - for standard input")}
	}
	if err != nil {
		return "", err
	}
	again, err := a.askPassword(ctx, "The same again: ")
	if err == nil && again != password {
		err = errors.New("the two passwords differ: nothing was done")
	}
	return password, err
}

type userLine struct {
	Name   string            `json:"name"`
	Rights []string          `json:"rights"`
	Limits map[string]uint64 `json:"limits"`
	limits []string
}

func (a *app) userList() *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the users, their rights and their limits",
		Args:    noArguments,
		RunE: a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
			users, err := c.Users(ctx)
			if err != nil {
				return err
			}
			lines := []userLine{}
			for _, u := range users {
				line := userLine{Name: u.Name, Rights: []string{}, Limits: map[string]uint64{}}
				for _, x := range u.Rights {
					line.Rights = append(line.Rights, x.String())
				}
				for _, x := range u.Limits {
					name, _, _ := strings.Cut(x.String(), "=")
					line.Limits[name], line.limits = x.Value, append(line.limits, x.String())
				}
				lines = append(lines, line)
			}
			if len(lines) == 0 && !a.json() {
				a.note("there are no users: nobody has to log in")
				return nil
			}
			return a.print(lines, func(w io.Writer) {
				fmt.Fprintln(w, "USER\tRIGHTS\tLIMITS")
				for _, u := range lines {
					fmt.Fprintf(w, "%s\t%s\t%s\n", u.Name, cmp.Or(strings.Join(u.Rights, "; "), "-"), cmp.Or(strings.Join(u.limits, ", "), "-"))
				}
			})
		}),
	}
}

func (a *app) userUpdate() *cobra.Command {
	var allow []string
	var nothing bool
	var limits *userLimitsFlag
	c := &cobra.Command{
		Use:   "update NAME",
		Short: "Replace the rights of a user, or change his limits",
		Long: `Replaces all rights of a user by those that are named, if any are, and changes the limits that are named. What is not named stays. They hold
at once, also on connections that are open.

` + rightsHelp + "\n\n" + limitsHelp(),
		Args: oneUser,
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			rights, err := parseRights(allow)
			if err != nil {
				return err
			}
			if len(rights) > 0 || nothing {
				if err := c.SetRights(ctx, args[0], rights...); err != nil {
					return err
				}
			}
			if len(*limits) > 0 {
				if err := c.SetLimits(ctx, args[0], *limits...); err != nil {
					return err
				}
			}
			return a.done("updated", "user", args[0])
		}),
	}
	c.Flags().StringArrayVar(&allow, "allow", nil, "a `RIGHT`, like \"send topic:orders\"; again for another one")
	c.Flags().BoolVar(&nothing, "allow-nothing", false, "take all rights away")
	limits = limitsFlag(c)
	c.MarkFlagsOneRequired("allow", "allow-nothing", "limit")
	c.MarkFlagsMutuallyExclusive("allow", "allow-nothing")
	return c
}

func (a *app) userPassword() *cobra.Command {
	var file string
	c := &cobra.Command{
		Use:   "passwd [NAME]",
		Short: "Change a password: your own, or that of NAME",
		Long: `Changes a password. Connections that are logged in stay so; each new one needs the new password.
A new password is asked for twice at the terminal, or read from --password-file.`,
		Args: func(c *cobra.Command, args []string) error {
			switch {
			case len(args) == 1:
				return protocol.CheckName("user", args[0])
			case len(args) > 1:
				return fmt.Errorf("'%s' takes the name of one user", c.CommandPath())
			case a.userName() == "":
				return fmt.Errorf("whose password? Name the user, or yourself by --user or %s", userEnv)
			}
			return nil
		},
		RunE: a.connects(func(ctx context.Context, c *client.Client, args []string) error {
			name := a.userName()
			if len(args) > 0 {
				name = args[0]
			}
			password, err := a.newPassword(ctx, name, file)
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(ctx, a.timeout)
			defer cancel()
			if err := c.SetPassword(ctx, name, password); err != nil {
				return err
			}
			return a.done("updated", "user", name)
		}),
	}
	passwordFlag(c, &file)
	return c
}

func (a *app) userDelete() *cobra.Command {
	return &cobra.Command{
		Use:     "delete NAME",
		Aliases: deleteAliases,
		Short:   "Delete a user",
		Long: `Deletes a user. Its programs get errors at once, and others get the messages that they hold. When the last user is gone nobody has to
log in.`,
		Args: oneUser,
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.DeleteUser(ctx, args[0]); err != nil {
				return err
			}
			return a.done("deleted", "user", args[0])
		}),
	}
}

// oneUser is the Args of a command about one user.
func oneUser(c *cobra.Command, args []string) error {
	if len(args) != 1 {
		return fmt.Errorf("'%s' takes 1 arg, the name of a user; it has %d", c.CommandPath(), len(args))
	}
	return protocol.CheckName("user", args[0])
}
