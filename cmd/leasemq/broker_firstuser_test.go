package main

import (
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

func TestTheFirstUserIsCreatedOnlyOnce(t *testing.T) {
	t.Parallel()
	const password, later = "the first password", "a later password!"
	dir := testdir.New(t)
	b := startBroker(t, dir, "", "--first-user", "admin", "--first-user-password-file", writeSecret(t, password))
	testwait.Until(t, "the user is created", func() bool { return strings.Contains(b.LastLines(), "created the first user") })
	if err := b.Stop(patience); err != nil {
		t.Fatal(err)
	}

	b = startBroker(t, dir, "", "--first-user", "other", "--first-user-password-file", writeSecret(t, later))
	_, err := client.Dial(t.Context(), b.Addr, client.Options{Login: client.NoLogin})
	if err == nil {
		t.Error("a client connects without a login")
	}
	c, err := client.Dial(t.Context(), b.Addr, client.Options{Login: client.LoginAs("admin", password)})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if users, err := admin.Users(t.Context(), c); err != nil || len(users) != 1 {
		t.Errorf("users: %v, %v", users, err)
	}
}

func TestMistakesInTheFirstUserAreRefused(t *testing.T) {
	t.Parallel()
	file := writeSecret(t, "0123456789abcdef")
	for says, args := range map[string][]string{
		"needs --first-user-password-file": {"--first-user", "admin"},
		"needs --first-user NAME":          {"--first-user-password-file", file},
		"no such file":                     {"--first-user", "admin", "--first-user-password-file", file + "x"},
		"not text":                         {"--first-user", "admin", "--first-user-password-file", writeSecret(t, "random\x01bytes\xff0123456789")},
		"a/b":                              {"--first-user", "a/b", "--first-user-password-file", file},
	} {
		r := leasemq(t, nil, append([]string{"broker", "--data", t.TempDir(), "--listen", "127.0.0.1:0"}, args...)...)
		if r.code != exitUsage || !strings.Contains(r.stderr, says) {
			t.Errorf("%v: %+v", args, r)
		}
	}
}
