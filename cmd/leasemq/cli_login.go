package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/term"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/internal/config/secretfile"
	"github.com/leasemq/leasemq/internal/config/settings"
	"github.com/leasemq/leasemq/protocol"
)

// Commands and programs log in with these environment variables. There is no flag for the password, because other
// accounts can see command lines.
const (
	userEnv         = "LEASEMQ_USER"
	passwordEnv     = "LEASEMQ_PASSWORD"
	passwordFileEnv = "LEASEMQ_PASSWORD_FILE"
)

const passwordAdvice = "the command asks for the password at a terminal; " +
	"elsewhere set " + passwordFileEnv + " or " + passwordEnv

var errNoPassword = errors.New("a password is needed, too")

// userName returns the user from --user, else from the environment, else "".
func (a *app) userName() string { return cmp.Or(a.user, a.env.Get(userEnv)) }

// loginOver returns the log-in callback for a connection with the given TLS configuration. It returns nil if the client
// certificate is to identify the user.
func (a *app) loginOver(secured *tls.Config) client.Login {
	if secured != nil && a.secure.cert != "" && a.userName() == "" {
		return nil
	}
	return a.login
}

// login returns the credentials when the broker asks for them. A password from the environment is not used if --user
// and LEASEMQ_USER name different users.
func (a *app) login(context.Context) (user, password string, err error) {
	user = a.userName()
	other := a.user != "" && a.env.Get(userEnv) != "" && a.user != a.env.Get(userEnv)
	switch password, path := a.env.Get(passwordEnv), a.env.Get(passwordFileEnv); {
	case user == "":
		return "", "", errors.New("choose a user with --user NAME or " + userEnv + "; " + passwordAdvice)
	case a.typedPassword != "":
		return user, a.typedPassword, nil
	case password != "" && !other:
		return user, password, nil
	case path != "" && !other:
		password, err := a.readPassword(path)
		return user, password, err
	case other:
		return user, "", fmt.Errorf(
			"%w; %s and %s apply only to %s, which is %s: set %[4]s=%[6]s, or type the password at a terminal",
			errNoPassword, passwordFileEnv, passwordEnv, userEnv, a.env.Get(userEnv), user)
	}
	return user, "", fmt.Errorf("%w; %s", errNoPassword, passwordAdvice)
}

// readPassword reads a password from a file, or from standard input if path is "-". It warns once if other accounts can
// read the file.
func (a *app) readPassword(path string) (string, error) {
	if path == "-" {
		password, err := secretfile.FirstLine(a.stdin)
		if err != nil {
			return "", fmt.Errorf("the password on standard input: %w", err)
		}
		return password, nil
	}
	password, exposed, err := secretfile.Read(path)
	if exposed && !a.warnedOfPasswordFile {
		a.warnedOfPasswordFile = true
		a.note("leasemq: other accounts can read the password in %s: chmod 600 %s", path, path)
	}
	return password, err
}

// askPassword reads a password at the terminal without echo. It returns errNoPassword if there is no terminal.
func (a *app) askPassword(ctx context.Context, prompt string) (string, error) {
	f, ok := a.stdin.(*os.File)
	if !ok || !isTerminal(a.stdin) || !isTerminal(a.stderr) {
		return "", errNoPassword
	}
	before, err := term.MakeRaw(int(f.Fd())) // disable echo before the prompt, in case of a quick paste
	if err != nil {
		return "", err
	}
	defer term.Restore(int(f.Fd()), before)
	if a.terminal == nil { // reused for all prompts, because it may have read ahead
		a.terminal = term.NewTerminal(struct {
			io.Reader
			io.Writer
		}{a.stdin, a.stderr}, "")
	}
	type result struct {
		password string
		err      error
	}
	typed := make(chan result, 1)
	go func() {
		password, err := a.terminal.ReadPassword(prompt)
		typed <- result{password, err}
	}()
	select {
	case r := <-typed:
		if errors.Is(r.err, io.EOF) || r.err == nil && r.password == "" { // Ctrl-C, for instance
			return "", errNothingDone
		}
		return r.password, r.err
	case <-ctx.Done():
		io.WriteString(a.stderr, "\r\n")
		return "", context.Cause(ctx)
	}
}

// loginRefused explains an error that means a failed or missing log-in. It returns nil for any other error.
func (a *app) loginRefused(err error) error {
	refused, ok := errors.AsType[*client.StatusError](err)
	if !ok {
		return nil
	}
	switch {
	case protocol.Opcode(refused.Op) == protocol.OpHello: // the broker refused the connection before any log-in
		return nil
	case errors.Is(err, client.ErrLoginFailed) && a.userName() != "":
		return fmt.Errorf("the broker at %s does not let %s in: %w", a.addr, a.userName(), refusal{refused})
	case errors.Is(err, client.ErrLoginFailed):
		return fmt.Errorf(
			"the broker at %s does not accept the certificate %s: its common name must be the name of a user, "+
				"or you must choose a user with --user NAME: %w", a.addr, a.secure.cert, refusal{refused})
	case errors.Is(err, client.ErrLoginRequired):
		return fmt.Errorf("the broker at %s has users: %w", a.addr, refusal{refused})
	}
	return nil
}

// refusal is a StatusError whose text is only the broker's message, without the request and the status.
type refusal struct{ *client.StatusError }

func (r refusal) Error() string { return r.Message }
func (r refusal) Unwrap() error { return r.StatusError }

// notAllowed returns advice to append to an error about a missing right, or "" for any other error.
func notAllowed(err error) string {
	refused, ok := errors.AsType[*client.StatusError](err)
	if !ok || protocol.Opcode(refused.Op) == protocol.OpDeclare { // a worker's refusal can end with a command to copy
		return ""
	}
	if refused.Reason == client.ReasonCreateDenied || refused.Status == client.StatusNotAllowed && refused.Reason != client.ReasonNotGrantable {
		return ". An administrator can grant it: leasemq user update --help"
	}
	return ""
}

// secureFlags are the TLS flags of commands that connect to a broker. The key file is --cert-key, because some commands
// use --key for a message's key.
type secureFlags struct {
	on                        bool
	ca, cert, key, serverName string
}

// secureEnv maps each TLS flag to the environment variable that is used when the flag is not given.
var secureEnv = map[string]string{
	"tls": "LEASEMQ_TLS", "ca": "LEASEMQ_CA", "cert": "LEASEMQ_CERT", "cert-key": "LEASEMQ_CERT_KEY", "server-name": "LEASEMQ_SERVER_NAME",
}

func (f *secureFlags) define(flags *pflag.FlagSet) {
	flags.BoolVar(&f.on, "tls", false,
		"connect with TLS; --ca and --cert imply it. The TLS flags are also read from LEASEMQ_TLS, "+
			"LEASEMQ_CA and so on")
	flags.StringVar(&f.ca, "ca", "", "`FILE` with the CA certificates that verify the broker (default: the system's)")
	flags.StringVar(&f.cert, "cert", "", "`FILE` with the client certificate")
	flags.StringVar(&f.key, "cert-key", "", "`FILE` with the client's private key, unless --cert contains it")
	flags.StringVar(&f.serverName, "server-name", "",
		"host `NAME` to expect in the broker's certificate (default: the host of --addr)")
}

// secured returns the client's TLS configuration from the flags and the environment, or nil if TLS is off.
func (f *secureFlags) secured(flags *pflag.FlagSet, env settings.Environment) (*tls.Config, error) {
	for name, variable := range secureEnv {
		value := env.Get(variable)
		// If --cert is given, the key in the environment belongs to another certificate.
		if value == "" || flags.Changed(name) || name == "cert-key" && flags.Changed("cert") {
			continue
		}
		if err := flags.Lookup(name).Value.Set(value); err != nil {
			return nil, fmt.Errorf("%s=%s: %w", variable, value, err)
		}
	}
	switch {
	case flags.Changed("tls") && !f.on:
		return nil, nil
	case f.cert == "" && f.key != "":
		return nil, errors.New("--cert-key needs --cert FILE, the certificate that it belongs to")
	case !f.on && f.ca == "" && f.cert == "":
		return nil, nil
	}
	config, err := certificate.Client(f.ca, f.cert, f.key)
	if err != nil {
		return nil, fmt.Errorf("TLS: %w", err)
	}
	config.ServerName = f.serverName
	return config, nil
}

// tls returns the command's TLS configuration, or nil if TLS is off. It reads the files on demand, so that commands
// that do not connect never need them.
func (a *app) tls() (*tls.Config, error) {
	config, err := a.secure.secured(a.flags, a.env)
	if err != nil {
		return nil, usageError{err}
	}
	return config, nil
}

// refuseSecure returns an error if "leasemq broker" is given a client's TLS flag. The broker has its own TLS flags.
func refuseSecure(c *cobra.Command) error {
	for name := range secureEnv {
		if c.Name() == "broker" && c.Flags().Changed(name) {
			return fmt.Errorf("--%s is for commands that connect to a broker; the broker's own are --tls-listen, --tls-cert, --tls-key and --tls-client-ca", name)
		}
	}
	return nil
}
