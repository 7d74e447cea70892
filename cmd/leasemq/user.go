package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/config/secretfile"
	"github.com/leasemq/leasemq/internal/text/nearest"
	"github.com/leasemq/leasemq/protocol"
)

const rightsHelp = `A right is an action, a space, and a name pattern. In a pattern, * matches any characters and ?
matches one character.

  send topic:orders      send messages to the topic orders
  consume topic:orders*  consume from all topics whose names start with orders
  consume group:billing  consume as the group billing; a worker needs both consume rights
  look *                 view all topics, groups and messages, without changing anything
  cancel topic:orders    cancel single jobs of the topic orders
  signal topic:orders    send signals to jobs of the topic orders that have steps
  manage topic:shop.*    create, change and delete these topics, and all of the above
  follow *               copy all data, as a standby or a backup does, and change nothing
  manage *               do everything, including managing users`

func (a *app) userCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "user",
		Short: "Manage users, their rights and their limits",
		Long: `A broker without users lets every client do everything. Once the first user exists, every client
must log in. docs/security.md explains how programs log in.

Commands log in with --user or ` + userEnv + `.

` + rightsHelp + "\n\n" + limitsHelp(),
		Args: onlyCommands, RunE: needsSubcommand,
	}
	c.AddCommand(a.userAdd(), a.userList(), a.userUpdate(), a.userPassword(), a.userDelete())
	return c
}

// parseRights parses the values of --allow.
func parseRights(texts []string) (list []admin.UserRight, err error) {
	for _, text := range texts {
		x, err := admin.ParseRight(text)
		if err != nil {
			return nil, usageError{fmt.Errorf("--allow: %w", err)}
		}
		list = append(list, x)
	}
	return list, nil
}

const firstUserWarning = `This is the first user. Once it exists, every client must log in, and running
programs that have no credentials get errors. docs/security.md explains how to prepare them.`

func (a *app) userAdd() *cobra.Command {
	var allow []string
	var file string
	var yes bool
	var limits *userLimitsFlag
	c := &cobra.Command{
		Use:   "add NAME",
		Short: "Create a user",
		Long: `Creates a user. The first user has all rights and must be created on the broker's own machine. From
then on, every client must log in. At a terminal, the command asks for confirmation before it
creates the first user. --yes skips the question, and scripts are never asked.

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
					return usageError{errors.New(
						"--allow: the first user has all rights, so that it can manage the others: leave the flag out")}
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
			if err := admin.AddUser(ctx, c, args[0], password, *limits, rights...); err != nil {
				return err
			}
			a.warnIfShort(args[0], password)
			if len(users) == 0 {
				a.note("leasemq: from now on every client has to log in: --user %s, or %s=%s",
					args[0], userEnv, args[0])
			}
			return a.done("created", "user", args[0])
		}),
	}
	c.Flags().StringArrayVar(&allow, "allow", nil, "grant this `RIGHT`, such as \"send topic:orders\"; can be repeated")
	limits = limitsFlag(c)
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	passwordFlag(c, &file)
	return c
}

func (a *app) users(ctx context.Context, c *client.Client) ([]admin.User, error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	return admin.Users(ctx, c)
}

func passwordFlag(c *cobra.Command, file *string) {
	c.Flags().StringVar(file, "password-file", "", "`FILE` whose first line is the new password; - is standard input (default: ask at the terminal)")
}

// newPassword reads a new password from file. If file is empty, it asks twice at the terminal.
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

// warnIfShort warns about a new password. The broker cannot, because it never learns a password.
func (a *app) warnIfShort(user, password string) {
	if secretfile.IsShort(password) {
		a.note("leasemq: the password of %s is short enough to be guessed: set one of at least %d characters with 'leasemq user passwd %[1]s'",
			user, secretfile.MinLength)
	}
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
			users, err := admin.Users(ctx, c)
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
		Short: "Change the rights or limits of a user",
		Long: `Changes a user's rights or limits. --allow replaces all of the user's rights. --limit changes only
the limits that it names. The changes apply at once, including on open connections.

` + rightsHelp + "\n\n" + limitsHelp(),
		Args: oneUser,
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			rights, err := parseRights(allow)
			if err != nil {
				return err
			}
			if len(rights) > 0 || nothing {
				if err := a.replaceRights(ctx, c, args[0], rights); err != nil {
					return err
				}
			}
			if len(*limits) > 0 {
				if err := admin.SetLimits(ctx, c, args[0], *limits...); err != nil {
					return err
				}
			}
			return a.done("updated", "user", args[0])
		}),
	}
	c.Flags().StringArrayVar(&allow, "allow", nil, "grant this `RIGHT`, such as \"send topic:orders\"; can be repeated")
	c.Flags().BoolVar(&nothing, "allow-nothing", false, "remove all rights")
	limits = limitsFlag(c)
	c.MarkFlagsOneRequired("allow", "allow-nothing", "limit")
	c.MarkFlagsMutuallyExclusive("allow", "allow-nothing")
	return c
}

func (a *app) userPassword() *cobra.Command {
	var file string
	c := &cobra.Command{
		Use:   "passwd [NAME]",
		Short: "Change your own password, or that of another user",
		Long: `Changes a password. If you change your own, your open connections stay logged in. If you set another user's
password, that user's connections and console log-ins end at once.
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
			if err := admin.SetPassword(ctx, c, name, password); err != nil {
				return err
			}
			a.warnIfShort(name, password)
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
		Long: `Deletes a user. Programs that are logged in as that user get errors at once, and other consumers get
their leased messages. After the last user is deleted, clients no longer need to log in.`,
		Args: oneUser,
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			if err := admin.DeleteUser(ctx, c, args[0]); err != nil {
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

// replaceRights replaces the rights of a user, and lists those that the user has lost.
func (a *app) replaceRights(ctx context.Context, c *client.Client, name string, rights []admin.UserRight) error {
	users, _ := admin.Users(ctx, c) // SetRights reports what is wrong
	if err := admin.SetRights(ctx, c, name, rights...); err != nil {
		return err
	}
	i := slices.IndexFunc(users, func(u admin.User) bool { return u.Name == name })
	if i < 0 || len(rights) == 0 {
		return nil
	}
	var lost []string
	for _, had := range users[i].Rights {
		if !slices.Contains(rights, had) {
			lost = append(lost, fmt.Sprintf("%q", had.String()))
		}
	}
	if len(lost) > 0 {
		a.note("leasemq: --allow replaces all rights, so this removed %s", strings.Join(lost, ", "))
	}
	return nil
}

// limitsHelp returns the part of the help that lists the limits of users.
func limitsHelp() string {
	var b strings.Builder
	b.WriteString(`A limit applies to all connections of a user together. Requests over a limit are slowed down; only
log-ins and new topics are refused. Acks, heartbeats and renewals are never slowed down.
`)
	for i := range protocol.UserLimitTypes {
		x := &protocol.UserLimitTypes[i]
		fmt.Fprintf(&b, "\n  %-12s %s: %s", x.Name, x.Unit, x.Meaning)
	}
	return b.String()
}

// userLimitsFlag is a repeatable flag that takes limits of a user, separated by commas.
type userLimitsFlag []admin.UserLimit

func (f *userLimitsFlag) Type() string { return "NAME=NUMBER" }

func (f *userLimitsFlag) String() string {
	var texts []string
	for _, x := range *f {
		texts = append(texts, x.String())
	}
	return strings.Join(texts, ",")
}

func (f *userLimitsFlag) Set(s string) error {
	for one := range strings.SplitSeq(s, ",") {
		x, err := parseUserLimit(strings.TrimSpace(one))
		if err != nil {
			return err
		}
		*f = append(slices.DeleteFunc(*f, func(y admin.UserLimit) bool { return y.Number == x.Number }), x)
	}
	return nil
}

// parseUserLimit reads a limit like requests=1000, bytes=10MB or topics=none.
func parseUserLimit(s string) (x admin.UserLimit, err error) {
	name, value, ok := strings.Cut(s, "=")
	if !ok {
		return x, fmt.Errorf("a name and a number are needed, like requests=1000; the names are %s", strings.Join(protocol.UserLimitNames(), ", "))
	}
	t := protocol.UserLimitNamed(name)
	if t == nil {
		near, _ := nearest.Of(name, protocol.UserLimitNames())
		return x, fmt.Errorf("no limit has the name %q; there are %s%s", name, strings.Join(protocol.UserLimitNames(), ", "), suggestionText(near))
	}
	x.Number = t.Number
	if value == "none" {
		return x, nil
	}
	n, err := parseSize(value)
	if err != nil || n < 0 {
		return x, fmt.Errorf("%s: a number like 1000, 10MB or none is needed (1 MB is 1,048,576)", name)
	}
	x.Value = uint64(n)
	return x, x.Validate()
}

func limitsFlag(c *cobra.Command) *userLimitsFlag {
	f := new(userLimitsFlag)
	c.Flags().Var(f, "limit", "set a limit, such as requests=1000, bytes=10MB or requests=none; can be repeated")
	return f
}
