package backup

import (
	"bytes"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/client/admin"
)

// TestUsersAreRestored: with their rights and limits.
func TestUsersAreRestored(t *testing.T) {
	t.Setenv("LEASEMQ_USER", "root")
	t.Setenv("LEASEMQ_PASSWORD", "secret")
	r := start(t, t.TempDir())
	if err := admin.AddUser(within(t), r.Client, "root", "secret", nil); err != nil {
		t.Fatal(err)
	}
	limits := []admin.UserLimit{{Number: admin.LimitRequests, Value: 1000}, {Number: admin.LimitTopics, Value: 3}}
	if err := admin.AddUser(within(t), r.Client, "shop", "secret", limits); err != nil {
		t.Fatal(err)
	}
	var stream bytes.Buffer
	if _, err := ToStream(within(t), r.Client, &stream, Options{}); err != nil {
		t.Fatal(err)
	}
	r.stop()
	data := t.TempDir()
	if _, err := FromStream(within(t), &stream, data, nil); err != nil {
		t.Fatal(err)
	}
	users, err := admin.Users(within(t), start(t, data).Client)
	if err != nil || len(users) != 2 || len(users[0].Rights) != 1 || !slices.Equal(users[1].Limits, limits) {
		t.Errorf("%+v, %v", users, err)
	}
}
