package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// TestCommandsWithUsers: who is refused is told why and what to do next, and a password is taken from nowhere else
// than a file, standard input or the environment.
func TestCommandsWithUsers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		secret, open := filepath.Join(t.TempDir(), "secret"), filepath.Join(t.TempDir(), "open")
		for path, mode := range map[string]os.FileMode{secret: 0o600, open: 0o644} {
			if err := os.WriteFile(path, []byte("s3cret\n"), mode); err != nil {
				t.Fatal(err)
			}
		}
		as := func(user, variable, value string) map[string]string {
			return map[string]string{userEnv: user, variable: value}
		}
		ada, shop := as("ada", passwordFileEnv, secret), as("shop", passwordEnv, "5hop")
		for _, x := range []struct {
			env   map[string]string
			args  string
			stdin string
			code  int
			says  string // on standard error, or output
		}{
			{nil, "user list", "", exitOK, "nobody has to log in"},
			{nil, "user add", "", exitUsage, "the name of a user"},
			{nil, "user add a/b --password-file -", "x", exitUsage, "is not"},
			{nil, "user add ada", "", exitUsage, "--password-file"},
			{nil, "user add ada --password-file -", "", exitError, "it is empty"},
			{nil, "user add ada --password-file " + secret + "x", "", exitError, "no such file"},
			{nil, "user add ada --password-file - --allow=look_*", "x", exitUsage, "the first user has all rights"},
			{nil, "user add ada --password-file " + secret, "", exitOK, "from now on every client has to log in"},
			{nil, "topic list", "", exitError, "has users: choose a user with --user NAME or LEASEMQ_USER"},
			{nil, "topic list --user ada", "", exitError, "LEASEMQ_PASSWORD_FILE"},
			{as("ada", passwordEnv, "5ecret"), "topic list", "", exitError, "does not let ada in: the user is unknown, or the password is wrong"},
			{as("ada", passwordFileEnv, open), "topic list", "", exitOK, "chmod 600 " + open},
			{ada, "topic list --user shop", "", exitError, "a password is needed"}, // that in the environment is ada's
			{ada, "user add shop --password-file - --allow=send_topic:orders --allow=look_*", "5hop", exitOK, "created"},
			{ada, "user add shop --password-file -", "x", exitError, "USER_EXISTS"},
			{ada, "user add till --password-file - --allow=send", "x", exitUsage, "send topic:orders*"},
			{ada, "user list", "", exitOK, "shop  send topic:orders; look *  -\n"},
			{ada, "user list -o json", "", exitOK, `{"name":"shop","rights":["send topic:orders","look *"],"limits":{}}`},
			{ada, "topic create orders", "", exitOK, ""},
			{shop, "send --topic orders x", "", exitOK, "sent 1"},
			{shop, "topic create other", "", exitError, `lacks the right "manage topic:other". An administrator can grant it: leasemq user update`},
			{shop, "user passwd --password-file -", "5hop-2", exitOK, "updated"},
			{shop, "topic list", "", exitError, "the password is wrong"},
			{ada, "user update shop", "", exitUsage, "allow-nothing"},
			{ada, "user update shop --allow-nothing", "", exitOK, "updated"},
			{ada, "user list", "", exitOK, "shop  -         -\n"},
			{ada, "user update shop --limit requests", "", exitUsage, "like requests=1000"},
			{ada, "user update shop --limit request=5", "", exitUsage, "did you mean requests?"},
			{ada, "user update shop --limit bytes=fast", "", exitUsage, "10MB or none"},
			{ada, "user update shop --limit bytes=1", "", exitUsage, "1KB to 10GB"},
			{ada, "user update shop --limit requests=50,bytes=10MB --limit topics=3", "", exitOK, "updated"},
			{ada, "user update shop --allow=look_*", "", exitOK, "updated"},
			{ada, "user update shop --limit topics=none --limit requests=60", "", exitOK, "updated"},
			{ada, "user list", "", exitOK, "shop  look *    requests=60, bytes=10MB\n"},
			{ada, "user list -o json", "", exitOK, `"limits":{"bytes":10485760,"requests":60}}`},
			{ada, "actions", "", exitOK, "shop --limit requests=60 --limit topics=none"},
			{ada, "user add bill --password-file - --allow=look_* --limit connections=1", "5hop", exitOK, "created"},
			{ada, "user list", "", exitOK, "bill  look *    connections=1\n"},
			{ada, "user rm bill", "", exitOK, "deleted"},
			{ada, "user rm ada", "", exitUsage, "this is the last administrator"},
			{ada, "user rm shop", "", exitOK, "deleted"},
			{ada, "user rm ada", "", exitOK, "deleted"},
			{nil, "topic list", "", exitOK, "orders"},
			{map[string]string{addrEnv: "leasemq://ada:s3cret@broker"}, "topic list", "", exitUsage, "LEASEMQ_ADDR=...@broker"},
		} {
			for _, name := range []string{userEnv, passwordEnv, passwordFileEnv, addrEnv} {
				setenv(t, name, x.env[name])
			}
			args := strings.Fields(x.args)
			for i := range args {
				if strings.HasPrefix(args[i], "--allow=") {
					args[i] = strings.ReplaceAll(args[i], "_", " ")
				}
			}
			if x.env[addrEnv] == "" {
				args = append(args, "--addr", b.Addr)
			}
			r := leasemq(t, strings.NewReader(x.stdin), args...)
			if text := r.stdout + r.stderr; r.code != x.code || !strings.Contains(text, x.says) || strings.Contains(text, "s3cret") || strings.Contains(text, "5hop") {
				t.Errorf("leasemq %s: exit code %d, not %d; %q in %q", x.args, r.code, x.code, x.says, text)
			}
		}
		if r := leasemq(t, nil, "topic", "list", "--addr", "leasemq://ada:s3cret@broker"); r.code != exitUsage || strings.Contains(r.stderr, "s3cret") {
			t.Errorf("a URL as an address: exit code %d, %s", r.code, r.stderr)
		}
		if text := b.log.String(); strings.Contains(text, "s3cret") || strings.Contains(text, "5hop") || !strings.Contains(text, "a log-in has failed") {
			t.Errorf("the broker logs %s", text)
		}
	})
}

// A broker that has no users yet refuses other machines, which is no matter of --user.
func TestRefusedBeforeThereAreUsers(t *testing.T) {
	t.Parallel()
	a := &app{addr: "broker:7650", user: "ada"}
	text := inWords(a.noBroker(&client.StatusError{Op: client.Op(protocol.OpHello), Status: client.StatusLoginRequired, Message: "the broker has no users yet"}))
	if !strings.Contains(text, "broker:7650") || !strings.Contains(text, "the broker has no users yet") || strings.Contains(text, "has users") || strings.Contains(text, "--user") {
		t.Error(text)
	}
}

func TestUserUpdateListsTheRightsThatItRemoves(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "correct horse battery\n", "user", "add", "ada", "--password-file", "-")
		setenv(t, userEnv, "ada")
		setenv(t, passwordEnv, "correct horse battery")
		at(t, b, "staple staple staple\n", "user", "add", "shop", "--password-file", "-",
			"--allow", "send topic:orders", "--allow", "send topic:mails")
		note := at(t, b, "", "user", "update", "shop", "--allow", "send topic:mails").stderr
		if !strings.Contains(note, `removed "send topic:orders"`) || strings.Contains(note, "mails") {
			t.Errorf("note: %q", note)
		}
	})
}
