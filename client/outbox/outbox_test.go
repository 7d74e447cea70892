package outbox_test

import (
	"errors"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/outbox"
)

// The tests of internal/outboxrelay insert rows into real databases.

func TestAnInvalidMessageIsRefusedBeforeTheInsert(t *testing.T) {
	for _, c := range []struct {
		message client.Message
		want    error
	}{
		{client.Message{}, client.ErrInvalid},
		{client.Message{Topic: "%DLQ%g"}, client.ErrInvalid},
		{client.Message{Topic: "t", Queue: new(0)}, client.ErrInvalid},
		{client.Message{Topic: "t", Delay: time.Second, DelayLevel: 1}, client.ErrInvalid},
		{client.Message{Topic: "t", Key: strings.Repeat("k", 256)}, client.ErrTooLarge},
		{client.Message{Topic: "t", Body: make([]byte, 4<<20+1)}, client.ErrTooLarge},
	} {
		if _, err := outbox.Postgres.Add(t.Context(), nil, &c.message); !errors.Is(err, c.want) {
			t.Errorf("%v: %v, want %v", c.message, err, c.want)
		}
	}
}

func TestApplicationsImportNoDatabaseDriver(t *testing.T) {
	out, err := exec.Command("go", "list", "-deps", "../...", "../../broker/...").Output()
	if err != nil || !strings.Contains(string(out), "client/outbox") {
		t.Fatalf("%v\n%s", err, out)
	}
	if found := regexp.MustCompile(`.*(jackc|go-sql-driver).*`).Find(out); found != nil {
		t.Errorf("they import %s", found)
	}
}
