package client_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/enginehook"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	_ "github.com/leasemq/leasemq/internal/testing/fastlogin"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/netserver"
	"github.com/leasemq/leasemq/protocol"
)

func (h *house) dial(addr string, o client.Options) (*client.Client, error) {
	if o.Dialer == nil {
		o.Dialer = h.server.Dial
	}
	return client.Dial(h.t.Context(), addr, o)
}

// as is a client that has logged in. The test closes it.
func (h *house) as(user, password string) *client.Client {
	h.t.Helper()
	c, err := h.dial("broker", client.Options{Login: client.LoginAs(user, password)})
	if err != nil {
		h.t.Fatal(err)
	}
	return c
}

func (h *house) addUser(name, password string, rights ...string) {
	h.t.Helper()
	var list []admin.UserRight
	for _, text := range rights {
		x, err := admin.ParseRight(text)
		if err != nil {
			h.t.Fatal(err)
		}
		list = append(list, x)
	}
	c, err := h.dial("broker", client.Options{Login: client.LoginAs("root", rootPassword)})
	if err != nil {
		h.t.Fatal(err)
	}
	defer c.Close()
	if err := admin.AddUser(h.t.Context(), c, name, password, nil, list...); err != nil {
		h.t.Fatal(err)
	}
}

const (
	rootPassword = "r00t, secret"
	shopPassword = "5hop: /@#%"
)

// TestDialWithUsers: each way to name a user works, and each mistake ends Dial at once, though it was to wait for the
// broker.
func TestDialWithUsers(t *testing.T) {
	file := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(file, []byte(shopPassword+"\nnot this\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	inHouse(t, func(t *testing.T, h *house) {
		for name, c := range map[string]*client.Client{"a stranger before there are users": nil, "a user before there are users": h.as("nobody", "x")} {
			if c == nil {
				c, _ = h.process()
			}
			if _, err := c.ListTopics(t.Context()); err != nil {
				t.Errorf("%s: %v", name, err)
			}
			c.Close()
		}
		h.addUser("root", rootPassword)
		h.addUser("shop", shopPassword, "send topic:orders")
		url := "leasemq://shop:5hop%3A%20%2F%40%23%25@broker:7650"
		for name, x := range map[string]struct {
			addr  string
			login client.Login
			env   []string
			want  error
			says  string
		}{
			"options":              {login: client.LoginAs("shop", shopPassword)},
			"a file":               {login: client.LoginFromFile("shop", file)},
			"a URL":                {addr: url},
			"the environment":      {env: []string{"LEASEMQ_USER", "shop", "LEASEMQ_PASSWORD", shopPassword}},
			"a file of it":         {env: []string{"LEASEMQ_USER", "shop", "LEASEMQ_PASSWORD_FILE", file}},
			"options before it":    {login: client.LoginAs("shop", shopPassword), env: []string{"LEASEMQ_USER", "root", "LEASEMQ_PASSWORD", "x"}},
			"nobody":               {want: client.ErrLoginRequired, says: "LEASEMQ_USER"},
			"no password":          {env: []string{"LEASEMQ_USER", "shop"}, want: client.ErrLoginRequired, says: "LEASEMQ_PASSWORD_FILE"},
			"no password in a URL": {addr: "leasemq://shop@broker", want: client.ErrLoginRequired, says: "password"},
			"a missing file":       {login: client.LoginFromFile("shop", file+"x"), want: os.ErrNotExist, says: file + "x"},
			"a wrong password":     {login: client.LoginAs("shop", rootPassword), want: client.ErrLoginFailed, says: "log-in as shop"},
			"an unknown user":      {login: client.LoginAs("shopp", shopPassword), want: client.ErrLoginFailed, says: "log-in as shopp"},
			"a control character":  {login: client.LoginAs("shop", shopPassword+"\x07"), want: client.ErrLoginFailed, says: "control characters"},
			"a URL with a mistake": {addr: "leasemq://shop:" + shopPassword + "@broker:7650", says: "%40"},
		} {
			for i := 0; i < len(x.env); i += 2 {
				os.Setenv(x.env[i], x.env[i+1])
			}
			began := time.Now()
			if x.addr == "" {
				x.addr = "broker:7650"
			}
			c, err := h.dial(x.addr, client.Options{Login: x.login, DialFor: -1})
			for i := 0; i < len(x.env); i += 2 {
				os.Unsetenv(x.env[i])
			}
			if time.Since(began) > 5*time.Second {
				t.Errorf("%s: it took %v", name, time.Since(began))
			}
			if x.says != "" {
				if err == nil {
					t.Errorf("%s: it connects", name)
					c.Close()
				} else if text := err.Error(); x.want != nil && !errors.Is(err, x.want) || !strings.Contains(text, x.says) || strings.Contains(text, "5hop") || strings.Contains(text, "r00t") {
					t.Errorf("%s: %v", name, err)
				}
				continue
			}
			if err != nil {
				t.Errorf("%s: %v", name, err)
				continue
			}
			if _, err := c.ListTopics(t.Context()); err != nil {
				t.Errorf("%s: %v", name, err)
			}
			if text := fmt.Sprintf("%+v %#v", client.Options{Login: x.login}, c); strings.Contains(text, "5hop") {
				t.Errorf("%s: the password is in %s", name, text)
			}
			err = c.CreateTopicWith(t.Context(), "other", client.TopicOptions{Queues: 1})
			if !errors.Is(err, client.ErrNotAllowed) || !strings.Contains(err.Error(), `"manage topic:other"`) {
				t.Errorf("%s: a topic that the user may not make: %v", name, err)
			}
			c.Close()
		}
	})
}

// A broker gets its first user while producers and handlers are working. Clients with credentials continue without an
// error, a lost or duplicate message, or a new session. The others get an error.
func TestFirstUserWhileOthersWork(t *testing.T) {
	t.Run("their own", func(t *testing.T) { userWhileOthersWork(t, "root", rootPassword, 0) })
	// The users of programs can't be made before the first one, so these wait for theirs.
	// The delays must not coincide with a login attempt, such as the one after 5 s.
	t.Run("theirs comes later", func(t *testing.T) { userWhileOthersWork(t, "shop", shopPassword, 4*time.Second) })
	t.Run("theirs comes after acks have timed out", func(t *testing.T) { userWhileOthersWork(t, "shop", shopPassword, 12*time.Second) })
}

func userWhileOthersWork(t *testing.T, user, password string, late time.Duration) {
	inHouse(t, func(t *testing.T, h *house) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		stranger, _ := h.process()
		defer stranger.Close()
		var lines logtest.Buffer
		c, err := h.dial("broker", client.Options{Login: client.LoginAs(user, password), Logger: slog.New(slog.NewTextHandler(&lines, nil))})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if err := c.CreateTopicWith(ctx, "jobs", client.TopicOptions{Queues: 4}); err != nil {
			t.Fatal(err)
		}
		must(t, c.CreateGroupWith(ctx, "g", client.GroupOptions{Heartbeats: "standard"})) // with a session timeout of 10 s
		const senders, each = 8, 100
		var handled, failed atomic.Int64
		seen := sync.Map{}
		consumer := c.Consumer("g", "jobs", client.ConsumerOptions{Workers: 4, Create: true, CloseGrace: 200 * time.Millisecond})
		running := make(chan error, 1)
		go func() {
			running <- consumer.Run(ctx, func(ctx context.Context, d *client.Delivery) error {
				body, err := d.Body()
				if err != nil {
					return err
				}
				if !pauseIn(ctx, 5*time.Millisecond) {
					failed.Add(1)
					return ctx.Err()
				}
				if _, again := seen.LoadOrStore(string(body), true); again {
					t.Errorf("%s came twice", body)
				}
				handled.Add(1)
				return nil
			})
		}()
		var sending sync.WaitGroup
		p := c.Producer(client.ProducerOptions{})
		for i := range senders {
			sending.Go(func() {
				for n := range each {
					if _, err := p.Send(ctx, &client.Message{Topic: "jobs", Key: fmt.Sprint(i), Body: fmt.Appendf(nil, "%d-%d", i, n)}); err != nil {
						t.Errorf("sender %d: %v", i, err)
						return
					}
					time.Sleep(time.Millisecond)
				}
			})
		}
		time.Sleep(20 * time.Millisecond)
		if err := admin.AddUser(ctx, stranger, "root", rootPassword, nil); err != nil {
			t.Fatal(err)
		}
		time.Sleep(late)
		if late > 0 {
			h.addUser("shop", shopPassword, "manage *")
		}
		if n := handled.Load(); n == 0 || n == senders*each {
			t.Fatalf("%d messages are handled when the user is made", n)
		}
		if _, err := stranger.ListTopics(ctx); !errors.Is(err, client.ErrLoginRequired) {
			t.Errorf("a program that knows no user gets %v", err)
		}
		if err := c.CreateTopicWith(ctx, "more", client.TopicOptions{Queues: 1}); err != nil { // which is not repeated where it may have been done
			t.Errorf("a change of topics: %v", err)
		}
		sending.Wait()
		for began := time.Now(); handled.Load() < senders*each && time.Since(began) < time.Minute; {
			time.Sleep(10 * time.Millisecond)
		}
		expired := late > 10*time.Second // the session has timed out, and the next one has reclaimed its jobs
		if s := consumer.Stats(); (s.Sessions > 1) != expired || s.Cancelled+s.Refused+s.LeasesLost+uint64(failed.Load()) != 0 {
			t.Errorf("%+v", s)
		}
		stop()
		if err := <-running; err != nil {
			t.Error(err)
		}
		if text := lines.String(); !strings.Contains(text, "logged in") || strings.Contains(text, "level=WARN") != expired || strings.Contains(text, password) || strings.Contains(text, "level=ERROR") != (late > 0) {
			t.Errorf("the log says %s", text)
		}
	})
}

func pauseIn(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// TestPasswordChangedWhileConnected: a connection that is there goes on. The next one needs the new password, which the
// client fetches; until it is there it tries seldom, and says so.
func TestPasswordChangedWhileConnected(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		ctx := t.Context()
		h.addUser("root", rootPassword)
		h.addUser("shop", shopPassword, "look *")
		var lines logtest.Buffer
		var password atomic.Value
		password.Store(shopPassword)
		l := &line{server: h.server}
		c, err := h.dial("broker", client.Options{
			Dialer: l.dial, Logger: slog.New(slog.NewTextHandler(&lines, nil)),
			Login: func(context.Context) (string, string, error) { return "shop", password.Load().(string), nil },
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if err := admin.SetPassword(ctx, c, "shop", "an0ther"); err != nil {
			t.Fatal(err)
		}
		if _, err := c.ListTopics(ctx); err != nil {
			t.Errorf("on the connection from before: %v", err)
		}
		l.set(true)
		l.set(false)
		short, cancel := context.WithTimeout(ctx, 65*time.Second)
		defer cancel()
		if _, err := c.ListTopics(short); !errors.Is(err, client.ErrNotConnected) || !errors.Is(err, client.ErrLoginFailed) {
			t.Errorf("with the old password: %v", err)
		}
		synctest.Wait()
		if n := strings.Count(lines.String(), "cannot log in"); n < 5 || n > 10 {
			t.Errorf("%d attempts in a minute: %s", n, lines.String())
		}
		password.Store("an0ther")
		if _, err := c.ListTopics(ctx); err != nil {
			t.Errorf("with the new password: %v", err)
		}
		if text := lines.String(); strings.Contains(text, "5hop") || strings.Contains(text, "an0ther") {
			t.Errorf("a password is in the log: %s", text)
		}
	})
}

// TestUsersOfAClient lists, changes and deletes them.
func TestUsersOfAClient(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		ctx := t.Context()
		c, _ := h.process()
		if users, err := admin.Users(ctx, c); err != nil || len(users) != 0 {
			t.Errorf("%v, %v", users, err)
		}
		c.Close()
		h.addUser("root", rootPassword)
		h.addUser("shop", shopPassword, "send topic:orders", "consume group:billing")
		h.addUser("guest", "x")
		root := h.as("root", rootPassword)
		defer root.Close()
		shown := func() string {
			t.Helper()
			users, err := admin.Users(ctx, root)
			if err != nil {
				t.Fatal(err)
			}
			return fmt.Sprint(users)
		}
		if got := shown(); got != "[{guest [] []} {root [manage *] []} {shop [send topic:orders consume group:billing] []}]" {
			t.Error(got)
		}
		look, _ := admin.ParseRight("look *")
		if err := errors.Join(admin.SetRights(ctx, root, "shop", look), admin.DeleteUser(ctx, root, "guest"),
			admin.SetLimits(ctx, root, "shop", admin.UserLimit{Number: admin.LimitTopics, Value: 5}, admin.UserLimit{Number: admin.LimitBytes, Value: 1 << 20})); err != nil {
			t.Fatal(err)
		}
		if got := shown(); got != "[{root [manage *] []} {shop [look *] [bytes=1MB topics=5]}]" {
			t.Error(got)
		}
		for what, x := range map[string]struct{ got, want error }{
			"an unknown user":          {admin.SetRights(ctx, root, "guest"), client.ErrUserNotFound},
			"a user that exists":       {admin.AddUser(ctx, root, "shop", "x", nil), client.ErrUserExists},
			"the last who may do all":  {admin.DeleteUser(ctx, root, "root"), client.ErrInvalid},
			"an empty password":        {admin.AddUser(ctx, root, "x", "", nil), client.ErrInvalid},
			"a limit that is too low":  {admin.SetLimits(ctx, root, "shop", admin.UserLimit{Number: admin.LimitBytes, Value: 1}), client.ErrInvalid},
			"a name that nobody has":   {admin.AddUser(ctx, root, "a b", "x", nil), client.ErrInvalid},
			"a password with a bell":   {admin.SetPassword(ctx, root, "shop", "\x07"), client.ErrInvalid},
			"a right that is no right": {admin.SetRights(ctx, root, "shop", admin.UserRight{Actions: protocol.MaySend}), client.ErrInvalid},
		} {
			if !errors.Is(x.got, x.want) {
				t.Errorf("%s: %v", what, x.got)
			}
		}
	})
}

// TestWorkerWithoutTheRight: Run says at once what is missing, and does not try for ever.
func TestWorkerWithoutTheRight(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		h.addUser("root", rootPassword)
		h.addUser("shop", shopPassword, "consume group:billing")
		root := h.as("root", rootPassword)
		defer root.Close()
		if err := errors.Join(root.CreateTopicWith(t.Context(), "orders", client.TopicOptions{Queues: 1}), root.CreateGroupWith(t.Context(), "billing", client.GroupOptions{}),
			root.CreateGroupWith(t.Context(), "other", client.GroupOptions{})); err != nil {
			t.Fatal(err)
		}
		c := h.as("shop", shopPassword)
		defer c.Close()
		for group, right := range map[string]string{"billing": "consume topic:orders", "other": "consume group:other"} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			err := c.Consumer(group, "orders", client.ConsumerOptions{}).Run(ctx, func(context.Context, *client.Delivery) error { return nil })
			if cancel(); !errors.Is(err, client.ErrNotAllowed) || !strings.Contains(err.Error(), right) {
				t.Errorf("in group %s: %v", group, err)
			}
		}
	})
}

// The test uses sockets, because the broker does not limit connections from its own process.
func TestClientWaitsOutTheLimitOnWrongPasswords(t *testing.T) {
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	discard := slog.New(slog.DiscardHandler)
	limit := loginlimit.New(discard)
	e, err := broker.Open(broker.Options{
		Dir: t.TempDir(), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 1 << 20,
		Internal: enginehook.Options{LoginLimit: limit},
	})
	must(err)
	defer e.Close()
	server, err := netserver.Listen(netserver.Options{
		Listen: "127.0.0.1:0", Logger: discard, NewHandler: func(wake func()) netserver.Handler { return e.NewLoop(wake) },
	})
	must(err)
	defer server.Close()

	var lines logtest.Buffer
	addr, login, dialed := server.Addr().String(), client.LoginAs("root", rootPassword), make(chan net.Conn, 100)
	c, err := client.Dial(t.Context(), addr, client.Options{
		Login: login, Logger: slog.New(slog.NewTextHandler(&lines, nil)),
		OnLoginRefused: func(err error) { t.Errorf("the refusal is reported as a wrong password: %v", err) },
		Dialer: func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
			dialed <- conn
			return conn, err
		},
	})
	must(err)
	defer c.Close()
	must(admin.AddUser(t.Context(), c, "root", rootPassword, nil))

	var ends []func()
	for end, ok := func() {}, true; ok; end, ok = limit.Begin(loginlimit.Caller{Addr: addr, User: "root"}) {
		ends = append(ends, end)
	}
	(<-dialed).Close()
	_, err = client.Dial(t.Context(), addr, client.Options{Login: login, Logger: discard})
	if err == nil || !strings.Contains(err.Error(), "too many logins") ||
		errors.Is(err, client.ErrLoginFailed) || errors.Is(err, client.ErrOutcomeUnknown) {
		t.Errorf("Dial at the limit: %v", err)
	}
	testwait.Until(t, "the client logs the refusal", func() bool { return strings.Contains(lines.String(), "cannot log in yet") })
	for _, end := range ends {
		end()
	}
	_, err = c.ListTopics(t.Context())
	must(err)
}
