package outboxrelay

import (
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/outbox"
)

func TestAnInvalidURLIsRefusedWithoutItsPassword(t *testing.T) {
	urls := []string{
		"host=127.0.0.1 password=horse", "redis://u:horse@127.0.0.1", "postgres://u:horse@127.0.0.1/d?sslmode=wrong",
		"postgres://127.0.0.1/d?password=horse&sslmode=wrong", "postgres://127.0.0.1/d?password=horse%zz",
		"mysql://u:horse@127.0.0.1", "mysql://u@127.0.0.1/d?password=horse", "mysql://u:horse@127.0.0.1/d?tls=wrong",
		"mysql://u:horse@127.0.0.1/d?tls-ca=" + os.DevNull,
		// Each of these asks for security that the relay would not provide.
		"postgres://u:horse@127.0.0.1/d?gssencmode=require", "postgres://u:horse@127.0.0.1/d?sslcrl=revoked.pem",
		"postgres://u:horse@127.0.0.1/d?ssl=require&sslmode=disable", "mysql://u:horse@127.0.0.1/d?tls=true;charset=utf8",
		"mysql://u:horse@127.0.0.1/d?tls=false&tls=true", "mysql://u:horse@127.0.0.1/d?ssl_verify_cert=true",
	}
	for _, rest := range []string{
		"u:12/horse@127.0.0.1/d", "u:a@horse@127.0.0.1/d", "u:1?horse@127.0.0.1/d", "u:#horse@127.0.0.1/d",
		"u:horse%zz@127.0.0.1/d", "u:horse@127.0.0.1:port/d",
	} {
		urls = append(urls, "postgres://"+rest, "mysql://"+rest)
	}
	for _, url := range urls {
		if _, err := Open(url, nil); err == nil || strings.Contains(err.Error(), "horse") {
			t.Errorf("%s: %v", url, err)
		}
	}
}

func TestTheURLIsReadAsEditorsSaveIt(t *testing.T) {
	for _, content := range []string{"url", "\ufeffurl\r\n", "\xff\xfeu\x00r\x00l\x00\r\x00\n\x00", "\n# the shop\n \"url\" \nother"} {
		if got, err := ReadURL(strings.NewReader(content)); got != "url" {
			t.Errorf("%q is read as %q, %v", content, got, err)
		}
	}
	wrapped := "url\r\n  ?application_name=shop\n# for production\n  &sslmode=require\n"
	if got, err := ReadURL(strings.NewReader(wrapped)); got != "url?application_name=shop&sslmode=require" {
		t.Errorf("%q is read as %q, %v", wrapped, got, err)
	}
	if _, err := ReadURL(strings.NewReader("url\nsslmode=require")); err == nil {
		t.Error("a line that asks for TLS is ignored")
	}
}

func TestTheRelayDecodesWhatNewRowEncodes(t *testing.T) {
	for _, m := range []client.Message{
		{UniqueKey: "u", Tag: "<tag>", Key: "\xff", OrderKey: "é", Body: []byte(`{"a": "\udc80"}`), Delay: 1500 * time.Microsecond},
		{UniqueKey: "\x00\xfe", Body: []byte{0xff}, DeliverAt: time.Unix(2e9, 1).UTC(), StartWithin: time.Hour, Invisible: time.Second},
		{UniqueKey: "u", Body: []byte("null"), DelayLevel: 3, Properties: []client.Property{{Name: "a", Value: ""}, {Name: "b", Value: "\xff"}}},
	} {
		m.Topic = "t"
		r, err := outbox.NewRow(&m)
		if err != nil {
			t.Fatal(err)
		}
		got, err := decode(r.Topic, row{token: r.Token, message: []byte(r.Message)})
		if m.Topic = ""; err != nil || !reflect.DeepEqual(*got, m) {
			t.Errorf("%s is decoded as %#v, %v", r.Message, got, err)
		}
	}
}

func TestAGeneratedKeyIsMarkedOnce(t *testing.T) {
	m, err := decode("t", row{token: "new", message: []byte(`{"properties": {"leasemq-generated-key": "passed on"}}`)})
	if want := []client.Property{{Name: "leasemq-generated-key", Value: "new"}}; err != nil || !reflect.DeepEqual(m.Properties, want) {
		t.Errorf("the row is decoded as %#v, %v", m, err)
	}
}

// An ORM may insert an empty text instead of the column's default. MySQL accepts that.
func TestARowWithoutAnyUniqueKeyIsInvalid(t *testing.T) {
	if m, err := decode("t", row{message: []byte(`{}`)}); err == nil {
		t.Errorf("it is decoded as %#v, which the broker would store again at each send", m)
	}
}

func TestThePriorityOfAMessageOverridesThatOfItsTask(t *testing.T) {
	normal := []client.Property{{Name: "leasemq-priority", Value: "normal"}}
	r, err := outbox.NewRow(&client.Message{Topic: "t", Priority: client.PriorityHigh, Properties: normal})
	if err != nil {
		t.Fatal(err)
	}
	m, err := decode("t", row{token: r.Token, message: []byte(r.Message)})
	if err != nil || len(m.Properties) != 2 || m.Properties[0].Value != "high" || m.UniqueKey != r.Token {
		t.Errorf("%s is decoded as %#v, %v", r.Message, m, err)
	}
}

func TestTheAlertsUseMetricsThatExist(t *testing.T) {
	m := newMetrics(func() bool { return true })
	m.oldest.WithLabelValues("t")
	families, err := m.registry.Gather()
	alerts, readErr := os.ReadFile("../../deploy/prometheus/outbox-alerts.yml")
	if err != nil || readErr != nil {
		t.Fatal(err, readErr)
	}
	exists := map[string]bool{}
	for _, family := range families {
		exists[family.GetName()] = true
	}
	names := regexp.MustCompile(`leasemq_outbox_\w+`).FindAllString(string(alerts), -1)
	for _, name := range names {
		if !exists[name] {
			t.Errorf("there is no metric %s", name)
		}
	}
	if len(names) < 3 {
		t.Errorf("the alerts use only %q", names)
	}
}
