package main

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testdir"
)

// brokerWithAdmin starts a broker whose first user is ada, and acts as her.
func brokerWithAdmin(t *testing.T) *simulatedBroker {
	b := newBroker(t)
	at(t, b, "s3cret", "user", "add", "ada", "--password-file", "-")
	actAs(t, "ada", "s3cret")
	return b
}

func TestHiddenGroupsAreMentioned(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := brokerWithAdmin(t)
		at(t, b, "pw", "user", "add", "owner", "--password-file", "-", "--allow", "manage topic:rem")
		at(t, b, "now\n", "send", "--topic", "rem", "--unique-key", "k")
		at(t, b, "", "pop", "--topic", "rem", "--group", "mailer")
		actAs(t, "owner", "pw")
		const mention = "1 group that you may not see"
		if out := at(t, b, "", "message", "show", "--topic", "rem", "--unique-key", "k").stdout; !strings.Contains(out, mention) {
			t.Errorf("message show:\n%s", out)
		}
		at(t, b, "", "topic", "purge", "rem")
		at(t, b, "1\n2\n3\n", "send", "--topic", "rem", "--delay", "1h")
		if out := at(t, b, "", "topic", "list").stdout; !strings.Contains(out, mention) || strings.Contains(out, "mailer") {
			t.Errorf("topic list:\n%s", out)
		}
		r := atTerminal(t, b, "n\n", "topic", "delete", "rem")
		if r.code == exitOK || !strings.Contains(r.stderr, " 3 ") || !strings.Contains(r.stderr, mention) {
			t.Errorf("topic delete: exit code %d, %s", r.code, r.stderr)
		}
		shown := object(t, at(t, b, "", "topic", "show", "rem", "-o", "json").stdout)
		if shown["delayed"] != 3.0 || shown["hidden_groups"] != 1.0 {
			t.Errorf("topic show: %v", shown)
		}
	})
}

func TestDeadLetterOfAHiddenTopicNamesTheMissingRight(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := brokerWithAdmin(t)
		at(t, b, "pw", "user", "add", "u", "--password-file", "-", "--allow", "consume topic:a", "--allow", "consume group:both")
		at(t, b, "pw", "user", "add", "manager", "--password-file", "-",
			"--allow", "manage topic:a", "--allow", "manage group:both")
		at(t, b, "", "topic", "create", "a")
		at(t, b, "secret\n", "send", "--topic", "b")
		at(t, b, "", "group", "create", "both")
		ctx := within(t)
		session, err := dial(t, b).Register(ctx, "both", client.RegisterOptions{})
		if err != nil {
			t.Fatal(err)
		}
		batch, err := session.Pop(ctx, client.PopOptions{Topic: "b"})
		if err != nil {
			t.Fatal(err)
		}
		id := batch.Deliveries[0].ID.String()
		if err := session.Reject(ctx, batch.Deliveries[0], "secret"); err != nil {
			t.Fatal(err)
		}
		actAs(t, "u", "pw")
		fails(t, exitError, `"look topic:b"`, "dlq", "show", "--group", "both", id, "--addr", b.Addr)
		if out := at(t, b, "", "dlq", "list", "--group", "both", "--all").stdout; !strings.Contains(out, id) || strings.Contains(out, "secret") {
			t.Errorf("dlq list:\n%s", out)
		}
		actAs(t, "manager", "pw")
		fails(t, exitError, `"look topic:b"`, "dlq", "retry", "--group", "both", "--everything", "--to", "a", "--addr", b.Addr)
	})
}

func TestWaitingPopEndsWhenItsLoginIsRefused(t *testing.T) {
	t.Parallel()
	for says, x := range map[string]struct {
		user   string
		change []string
	}{
		"does not let w in": {"w", []string{"user", "passwd", "w", "--password-file", "-"}},
		"has users":         {"", []string{"user", "add", "ada", "--yes", "--password-file", "-"}},
	} {
		t.Run(says, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				b := newBroker(t)
				commandLine(t, b, "topic create t")
				commandLine(t, b, "group create g")
				if x.user != "" {
					at(t, b, "s3cret", "user", "add", "ada", "--yes", "--password-file", "-")
					actAs(t, "ada", "s3cret")
					at(t, b, "old", "user", "add", x.user, "--password-file", "-", "--allow", "consume *")
					actAs(t, x.user, "old")
				}
				ended := make(chan result, 1)
				go func() {
					ended <- leasemq(t, nil, "pop", "--topic", "t", "--group", "g", "--await", "1h", "--timeout", "1h",
						"--addr", b.Addr)
				}()
				synctest.Wait()
				actAs(t, "ada", "s3cret")
				awaitStat(t, dial(t, b), "pops_parked", 1)
				at(t, b, "new", x.change...)
				if r := <-ended; r.code != exitError || !strings.Contains(r.stderr, says) {
					t.Errorf("%+v, want exit code %d and %q", r, exitError, says)
				}
			})
		})
	}
}

func TestPasswordsOfAnyScript(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := brokerWithAdmin(t)
		for user, password := range map[string]string{"emoji": "key🔑key", "hebrew": "סיסמה123", "mixed": "abcשלום"} {
			actAs(t, "ada", "s3cret")
			at(t, b, password, "user", "add", user, "--password-file", "-")
			actAs(t, user, password)
			at(t, b, "", "topic", "list")
		}
		actAs(t, "emoji", "key🔒key")
		fails(t, exitError, "the password is wrong", "topic", "list", "--addr", b.Addr)
		actAs(t, "emoji", "key\xffkey")
		fails(t, exitError, "the password is not valid UTF-8", "topic", "list", "--addr", b.Addr)
	})
}

func TestConsoleBehindAReverseProxy(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "", "--http", "127.0.0.1:0", "--http-host", "mq.example.com")
	at(t, b, "", "group", "create", "g")
	target, err := url.Parse(metricsAt.FindStringSubmatch(b.LastLines())[1])
	if err != nil {
		t.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(target) // it passes Host on
	const needsLogin = http.StatusUnauthorized
	for host, want := range map[string]int{
		"mq.example.com": needsLogin, "MQ.example.com:8443": needsLogin, "localhost": needsLogin,
		"example.com": http.StatusForbidden, "mq.example.com.example.org": http.StatusForbidden,
	} {
		r := httptest.NewRequest(http.MethodPost, "https://"+host+"/api/pause?group=g", nil)
		r.Header.Set("Origin", "https://"+host)
		r.Header.Set("X-Leasemq-Console", "1")
		answer := httptest.NewRecorder()
		if proxy.ServeHTTP(answer, r); answer.Code != want {
			t.Errorf("%s: %d %s", host, answer.Code, answer.Body)
		}
	}
	fails(t, exitUsage, "not a host name", "broker", "--data", t.TempDir(), "--listen", "127.0.0.1:0",
		"--http", "127.0.0.1:0", "--http-host", "https://mq.example.com/")
}
