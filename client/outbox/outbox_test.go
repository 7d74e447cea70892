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
		{client.Message{Topic: "t", UniqueKey: "k", Replace: true}, client.ErrInvalid},
		{client.Message{Topic: "t", Delay: time.Second, DelayLevel: 1}, client.ErrInvalid},
		{client.Message{Topic: "t", Key: strings.Repeat("k", 256)}, client.ErrTooLarge},
		{client.Message{Topic: "t", Body: make([]byte, 4<<20+1)}, client.ErrTooLarge},
	} {
		if _, err := outbox.Postgres.Add(t.Context(), nil, &c.message); !errors.Is(err, c.want) {
			t.Errorf("%v: %v, want %v", c.message, err, c.want)
		}
	}
}

func TestANegativeDelayIsLeftOutOfTheRow(t *testing.T) {
	if row, err := outbox.NewRow(&client.Message{Topic: "t", Delay: -time.Second}); err != nil || row.Message != "{}" {
		t.Errorf("the row has the message %s, error %v", row.Message, err)
	}
}

func TestApplicationsImportNoDatabaseDriver(t *testing.T) {
	const format = `{{if ne .Name "main"}}{{.ImportPath}} {{.Deps}}{{end}}`
	out, err := exec.Command("go", "list", "-f", format, "../../...").Output()
	driver := regexp.MustCompile(`\S*(jackc|go-sql-driver)\S*`)
	if err != nil || !driver.Match(out) { // the relay imports them
		t.Fatalf("%v\n%s", err, out)
	}
	for line := range strings.Lines(string(out)) {
		name, imports, _ := strings.Cut(line, " ")
		if found := driver.FindString(imports); found != "" && !strings.Contains(name, "/internal/") {
			t.Errorf("%s imports %s", name, found)
		}
	}
}
