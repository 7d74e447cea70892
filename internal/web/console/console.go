// Package console serves the web page on which operators inspect a broker's backlogs, leases and dead letters, and act
// on them. It uses package client like any other program, so it is not on the data path.
//
// # Invariants
//
//   - The console has no rights of its own. A logged-in user's requests use that user's connection, so the broker
//     decides what they may see and do (login.go).
//   - Only the broker's machine may use the API without a log-in. An address that cannot be parsed counts as another
//     machine.
//   - Every action is a POST, and a POST from another site is refused.
//   - A downloaded message body is never shown inline, because it may be HTML with a script.
//
// # Locks
//
// Console.mu is held while the shared connection is opened or closed. logins.mu guards only its table, and is never
// held during a call to the broker. The two locks are never held together.
package console

import (
	"context"
	"crypto/sha256"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/web/uplot"
	"github.com/leasemq/leasemq/internal/web/webport"
)

//go:embed page
var files embed.FS

// Console serves the page and its JSON API. Create one with New.
type Console struct {
	dial     Dial
	mux      http.ServeMux
	version  string // a hash of the page's files
	origins  http.CrossOriginProtection
	logins   logins
	attempts *loginlimit.Limit

	leaderCheck atomic.Pointer[func() error] // nil for a single broker

	mu     sync.Mutex                    // held while client is being connected
	client atomic.Pointer[client.Client] // nil until a request needs it
}

const (
	askTime = 20 * time.Second // the time limit for reading from the broker
	// actTime is how long one request may spend on a bulk action, such as retrying dead letters. The page sends another
	// request for the rest.
	actTime = 20 * time.Second
	maxBody = 16 << 10 // the maximum size of a request's body
	// maxSendBody is maxBody for the form that sends a message.
	maxSendBody = 1 << 20
)

// Asker identifies the browser on whose behalf a connection to the broker is made.
type Asker struct {
	Who  string // the connection's client.Options.ClientInfo
	Addr string // the browser's address, or "" for the console itself; remote ones need a user
}

// Dial connects to the broker. It must log in only with login, never with other credentials.
type Dial func(ctx context.Context, a Asker, login client.Login) (*client.Client, error)

// New returns a console. Reads share one connection, which the first read opens. Each action uses a new connection, so
// that the broker's action log names the browser. If the broker has users, each log-in has its own connection instead;
// see login.go. attempts is the limit on wrong passwords, which the console shares with the broker's other ports.
func New(dial Dial, attempts *loginlimit.Limit) *Console {
	page, err := fs.Sub(files, "page")
	if err != nil {
		panic(err) // the files are embedded
	}
	c := &Console{dial: dial, version: versionOf(page), attempts: attempts}
	c.logins.byHash, c.logins.idle = map[[sha256.Size]byte]*login{}, loginIdle
	c.mux.HandleFunc("POST /api/login", c.logIn)
	c.mux.HandleFunc("POST /api/logout", c.logOut)
	c.mux.HandleFunc("GET /api/leader", c.leader)
	c.mux.Handle("GET /", http.FileServerFS(page))
	c.mux.HandleFunc("GET /uplot.js", serveText("text/javascript", "/*\n"+uplot.License+"*/\n"+uplot.JS))
	c.mux.HandleFunc("GET /uplot.css", serveText("text/css", uplot.CSS))
	for path, answer := range questions {
		c.mux.HandleFunc("GET /api/"+path, c.answer(answer))
	}
	for path, act := range actions {
		c.mux.HandleFunc("POST /api/"+path, c.answer(act))
	}
	return c
}

func serveText(contentType, text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", contentType+"; charset=utf-8")
		_, _ = io.WriteString(w, text) // an error means that the client is gone
	}
}

// versionOf returns a hash of the contents of the page's files.
func versionOf(page fs.FS) string {
	hash := fnv.New64a()
	err := fs.WalkDir(page, ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		text, err := fs.ReadFile(page, path)
		hash.Write(text)
		return err
	})
	if err != nil {
		panic(err) // the files are embedded
	}
	return strconv.FormatUint(hash.Sum64(), 16)
}

var questions = map[string]answerer{
	"groups": groups, "group": group, "topics": topics, "stored": stored, "delayed": delayed, "message": message, "body": body,
	"actions":  actionLog,
	"cluster":  cluster,
	"previews": previews,
	"forms":    forms,
	"rights":   rights,
	"search":   search,
	"result":   resultFile,
	"blocked":  ofGroup(func(b *client.Backlog) uint64 { return b.ForKeys }, blocked),

	"blocked-jobs": ofGroup(func(b *client.Backlog) uint64 { return b.ForKeys }, blockedJobs),

	"suspended":  ofGroup(func(b *client.Backlog) uint64 { return b.Suspended }, suspended),
	"step-value": stepValue,
	"forgotten":  forgottenSteps,

	"schedules": schedules,
	"tasks":     tasks,

	"ready":    ofGroup(func(b *client.Backlog) uint64 { return b.Ready }, ready),
	"failed":   ofGroup(deadJobs.total, deadJobs.kinds),
	"letters":  ofGroup(deadJobs.total, deadJobs.each),
	"matching": deadJobs.selected((*client.Client).RetryDead).matching,
	"retrying": ofGroup(retryingJobs.total, retryingJobs.kinds),

	"retrying-jobs":     ofGroup(retryingJobs.total, retryingJobs.each),
	"retrying-matching": retryingJobs.selected(summary.RetryNow).matching,
	"open-matching":     bulkCall(cancelOpen).matching,

	"leases":   ofGroup(func(b *client.Backlog) uint64 { return b.Leased }, leases),
	"sessions": ofGroup(nil, sessions),
}

var actions = map[string]answerer{
	"retry":        retryDead,
	"drop":         deadJobs.selected((*client.Client).DropDead).act,
	"retry-now":    retryingJobs.selected(summary.RetryNow).act,
	"retry-cancel": retryingJobs.selected(summary.CancelRetrying).act,
	"cancel-open":  bulkCall(cancelOpen).act,

	"pause": pause, "resume": resume, "reset": reset, "set-rule": setRule, "hand-back": handBack,
	"signal": ofJob(signal), "wake": ofJob(wake), "retry-from-step": ofJob(retryFromStep),
	"send": send, "create-topic": createTopic, "create-group": createGroup,
	"release": release, "extend": extend, "fence": fence, "cancel": cancel, "recall": recall, "reschedule": reschedule,
	"create-schedule": createSchedule, "delete-schedule": deleteSchedule, "run-schedule": runSchedule,
	"pause-schedule":  changeSchedule(admin.PauseSchedule),
	"resume-schedule": changeSchedule(admin.ResumeSchedule),
}

// Close ends the connections to the broker.
func (c *Console) Close() error {
	c.logins.close()
	c.mu.Lock()
	defer c.mu.Unlock()
	if broker := c.client.Load(); broker != nil {
		return broker.Close()
	}
	return nil
}

// policy lets the page load resources only from this server, and forbids showing it in a frame.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

func (c *Console) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", policy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cache-Control", "no-store")
	h.Set("X-Leasemq-Page", c.version) // lets an open tab reload after an upgrade
	if c.leaderCheck.Load() != nil {
		h.Set(clusterHeader, "1")
	}
	// This prevents cross-site request forgery: another site cannot set the header, and browsers report the origin.
	if r.Method == http.MethodPost && (r.Header.Get("X-Leasemq-Console") == "" || c.origins.Check(r) != nil) {
		writeJSON(w, http.StatusForbidden, map[string]string{"error": "the request comes from another site"})
		return
	}
	c.mux.ServeHTTP(w, r)
}

// answerer handles one API request. Its result is encoded as JSON. Numbers that may not fit a float64 are strings (see
// count), times are RFC 3339 in UTC, and durations are seconds.
type answerer func(ctx context.Context, broker *client.Client, q url.Values) (any, error)

// stream is a result that is sent in parts, as lines of JSON. If it fails, its last line has the field "error".
type stream func(send func(part any) error) error

func (s stream) writeTo(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "application/jsonl; charset=utf-8")
	w.Header().Set("X-Accel-Buffering", "no") // nginx would hold the parts back
	lines := json.NewEncoder(w)
	err := s(func(part any) error { return errors.Join(lines.Encode(part), http.NewResponseController(w).Flush()) })
	if err != nil {
		_ = lines.Encode(map[string]string{"error": errorText(err)}) // an error means that the client is gone
	}
}

// count is a uint64 that JSON encodes as a string, so that JavaScript loses no precision.
type count uint64

func (n count) MarshalText() ([]byte, error) { return strconv.AppendUint(nil, uint64(n), 10), nil }

// badRequest marks an error that gets the HTTP status 400.
type badRequest struct{ error }

func (c *Console) answer(ask answerer) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		limit := int64(maxBody)
		if r.URL.Path == "/api/send" || r.URL.Path == "/api/signal" {
			limit = maxSendBody
		}
		r.Body = http.MaxBytesReader(w, r.Body, limit)
		if err := r.ParseForm(); err != nil {
			if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
				err = fmt.Errorf("the form is larger than %d KiB; use the command line instead", limit>>10)
			}
			writeJSON(w, http.StatusBadRequest, map[string]string{"error": err.Error()})
			return
		}
		if err := c.checkLeader(); err != nil {
			refuse(w, err)
			return
		}
		ctx, cancel := context.WithTimeout(r.Context(), askTime+actTime)
		defer cancel()
		ctx, stop := c.whileLeader(ctx)
		defer stop()
		var broker *client.Client
		var err error
		known := c.logins.of(r)
		switch {
		case known != nil:
			broker = known.broker
			w.Header().Set(userHeader, known.user)
		case webport.IsRemote(r) && !webport.IsTrusted(r):
			writeJSON(w, http.StatusUnauthorized, map[string]string{"error": "other machines need a user of the broker: log in"})
			return
		case r.Method != http.MethodPost:
			broker, err = c.connected(ctx)
		default:
			if broker, err = c.dial(ctx, anonymousAsker(r), client.NoLogin); err == nil {
				defer broker.Close()
			}
		}
		var result any
		if err == nil {
			w.Header().Set("X-Leasemq-Version", leasemq.Version())
			result, err = ask(ctx, broker, r.Form)
		}
		if file, is := result.(download); is && err == nil { // never inline: it may be HTML with a script
			w.Header().Set("Content-Type", "application/octet-stream")
			w.Header().Set("Content-Disposition", `attachment; filename="`+file.name+`"`)
			_, _ = w.Write(file.body) // an error means that the client is gone
			return
		}
		if parts, is := result.(stream); is && err == nil {
			parts.writeTo(w)
			return
		}
		if err == nil {
			writeJSON(w, http.StatusOK, result)
			return
		}
		if lost, ok := errors.AsType[noLeader](errors.Join(c.checkLeader(), context.Cause(ctx))); ok {
			if err = lost; r.Method == http.MethodPost {
				err = fmt.Errorf("%w. The action may or may not have taken effect", lost)
			}
		} else if known != nil && errors.Is(err, client.ErrClosed) { // the log-in has ended meanwhile
			err = client.ErrLoginRequired
		}
		refuse(w, err)
	}
}

// refuse responds with err as JSON, and with the matching HTTP status.
func refuse(w http.ResponseWriter, err error) {
	code, text := http.StatusBadGateway, errorText(err)
	var bad badRequest
	switch {
	case errors.As(err, new(noLeader)):
		code = http.StatusServiceUnavailable
	case errors.Is(err, client.ErrLoginFailed):
		code = http.StatusUnauthorized
	case errors.Is(err, client.ErrLoginRequired):
		code, text = http.StatusUnauthorized, "the broker has users: log in"
	case errors.Is(err, client.ErrNotAllowed):
		code = http.StatusForbidden
	case errors.As(err, &bad), errors.Is(err, client.ErrInvalid):
		code = http.StatusBadRequest
	case errors.Is(err, client.ErrGroupNotFound), errors.Is(err, client.ErrTopicNotFound), errors.Is(err, client.ErrMessageNotFound),
		errors.Is(err, client.ErrScheduleNotFound), errors.Is(err, admin.ErrStepNotFound):
		code = http.StatusNotFound
	case errors.Is(err, client.ErrNotLeased), errors.Is(err, client.ErrRenewLimit), errors.Is(err, client.ErrAlreadyDelivered), errors.Is(err, client.ErrNotPending),
		errors.Is(err, client.ErrNotRetrying), errors.Is(err, client.ErrNotDead), errors.Is(err, summary.ErrResetChanged):
		code = http.StatusConflict
	case isNameTaken(err), errors.Is(err, client.ErrSignalTooLate), errors.Is(err, client.ErrSignalTooEarly), errors.Is(err, client.ErrJobEnded):
		code = http.StatusConflict
	}
	writeJSON(w, code, map[string]string{"error": text})
}

// errorText formats an error for the page, without the request's name, the status or the "leasemq: " prefix.
func errorText(err error) string {
	if e, refused := errors.AsType[*client.StatusError](err); refused && e.Message != "" {
		return e.Message
	}
	return strings.TrimPrefix(err.Error(), "leasemq: ")
}

// connected returns the shared connection for reads, and opens it if needed.
func (c *Console) connected(ctx context.Context) (*client.Client, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if broker := c.client.Load(); broker != nil {
		return broker, nil
	}
	broker, err := c.dial(ctx, Asker{Who: "console"}, client.NoLogin)
	if err == nil {
		c.client.Store(broker)
	}
	return broker, err
}

func writeJSON(w http.ResponseWriter, code int, what any) {
	w.Header().Set("Content-Type", "application/json; charset=utf-8")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(what) // an error means that the client is gone
}
