package main

import (
	"context"
	"crypto/hmac"
	"crypto/sha1"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"github.com/spf13/pflag"
	"github.com/xdg-go/scram"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/cluster/peer"
	"github.com/leasemq/leasemq/internal/gateway"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/internal/server"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

const (
	rightSecret = "the-right-secret-of-ada"
	// guessesPerSecond is the limit for one user at a loopback address, which docs/reference/access-rules.md states.
	guessesPerSecond = 16
)

// What an entrance says about a secret. Any other text describes an unexpected answer.
const accepted, rejected, notChecked = "accepted", "rejected", "not checked"

// entrance is a way to present a secret.
type entrance struct {
	name, flag string // flag opens the entrance's port
	// limit names the limit that the entrance shares with others. It is empty if the secret must be too long to guess.
	limit string
	try   func(secret string) string
}

// portsWithoutSecret are the flags that open a port on which no secret is checked.
var portsWithoutSecret = map[string]bool{"profile": true}

// openEntrances starts a gateway, and returns the entrances of the leader of a cluster that has the user ada.
func openEntrances(t *testing.T, nodes testCluster, certs string) (entrances []entrance, leader *testNode) {
	leader = nodes.leader(t, 0)
	secured := trusting(t, certs+"/ca.crt").Transport.(*http.Transport).TLSClientConfig
	return []entrance{
		{"binary port", "listen", "password", loginAt(leader.plain, nil)},
		{"binary port of a follower", "listen", "password", loginAt(nodes[nodes.follower(t)].plain, nil)},
		{"TLS port", "tls-listen", "password", loginAt(leader.secured, secured)},
		{"console", "http", "password", consoleLoginAt(leader.web)},
		{"console on its own port", "console", "password", consoleLoginAt(leader.console)},
		{"HTTP API", "api", "password", func(secret string) string {
			r, _ := http.NewRequest(http.MethodPost, "http://"+leader.api+"/v1/topics/jobs/messages?create=true", nil)
			r.SetBasicAuth("ada", secret)
			return verdictOnRequest(r)
		}},
		{"metrics", "http", "token", scrapeAt(leader.web + "/metrics")},
		{"metrics of groups", "http", "token", scrapeAt(leader.web + "/metrics/groups?group=.*")},
		{"gateway", "", "access key", callGateway(t, leader.plain)},
		{"peer port", "cluster-listen", "", greetPeer(t, leader)},
	}, leader
}

// addAda adds a user with the cheapest possible password check, so that hundreds of guesses fit into a second.
func addAda(t *testing.T, addr string) error {
	const salt = "0123456789abcdef"
	password, err := scram.SHA256.NewClient("ada", rightSecret, "")
	noError(t, err)
	keys, err := password.GetStoredCredentialsWithError(scram.KeyFactors{Salt: salt, Iters: protocol.MinIterations})
	noError(t, err)
	c, err := net.Dial("tcp", addr)
	noError(t, err)
	defer c.Close()
	_, err = c.Write(slices.Concat(
		frameOf(protocol.OpHello, &protocol.HelloRequest{MinVersion: protocol.Version, MaxVersion: protocol.Version}),
		frameOf(protocol.OpPutUser, &protocol.PutUserRequest{
			Create: true, SetSecret: true, SetRights: true, Name: "ada",
			Secret: protocol.UserSecret{
				Iterations: protocol.MinIterations, Salt: []byte(salt), StoredKey: keys.StoredKey, ServerKey: keys.ServerKey,
			},
		})))
	for head := make([]byte, protocol.HeaderBytes); err == nil; {
		if _, err = io.ReadFull(c, head); err != nil {
			break
		}
		h, _ := protocol.ParseHeader(head)
		if h.Status != protocol.OK {
			return errors.New(h.Status.String())
		} else if h.Opcode == protocol.OpPutUser {
			break
		}
		_, err = io.CopyN(io.Discard, c, int64(h.BodyLen))
	}
	return err
}

var discard = slog.New(slog.DiscardHandler)

func loginAt(addr string, secured *tls.Config) func(string) string {
	return func(secret string) string {
		options := client.Options{Login: client.LoginAs("ada", secret), TLS: secured, Logger: discard, ConnectTimeout: patience}
		began := time.Now()
		c, err := client.Dial(context.Background(), addr, options)
		// The other guesses can make a node so slow that the client takes it for frozen, before the login begins.
		for errors.Is(err, context.DeadlineExceeded) && time.Since(began) < patience {
			c, err = client.Dial(context.Background(), addr, options)
		}
		refusal, refused := errors.AsType[*client.StatusError](err)
		switch {
		case err == nil:
			c.Close()
			return accepted
		case errors.Is(err, client.ErrLoginFailed):
			return rejected
		case refused && protocol.Opcode(refusal.Op) == protocol.OpLogin && refusal.Status == client.StatusInternal:
			return notChecked
		}
		return err.Error()
	}
}

func consoleLoginAt(addr string) func(string) string {
	return func(secret string) string {
		form := url.Values{"user": {"ada"}, "password": {secret}}.Encode()
		r, _ := http.NewRequest(http.MethodPost, "http://"+addr+"/api/login", strings.NewReader(form))
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		r.Header.Set("X-Leasemq-Console", "1")
		return verdictOnRequest(r)
	}
}

func scrapeAt(target string) func(string) string {
	return func(secret string) string {
		r, _ := http.NewRequest(http.MethodGet, "http://"+target, nil)
		r.Header.Set("Authorization", "Bearer "+secret)
		return verdictOnRequest(r)
	}
}

func verdictOnRequest(r *http.Request) string {
	r.Close = true
	response, err := (&http.Client{Timeout: patience}).Do(r)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	switch code := response.StatusCode; {
	case code/100 == 2:
		return accepted
	case code == http.StatusUnauthorized:
		return rejected
	case code == http.StatusTooManyRequests && response.Header.Get("Retry-After") != "":
		return notChecked
	}
	return fmt.Sprintf("%s %s", response.Status, body)
}

func callGateway(t *testing.T, broker string) func(string) string {
	keys, err := gateway.ParseKeys("KEY " + rightSecret + " ada " + rightSecret)
	l, listenErr := net.Listen("tcp", "127.0.0.1:0")
	noError(t, err, listenErr)
	g := gateway.New(gateway.Options{Addr: broker, Keys: keys, TLS: new(tls.Config), Plaintext: true, Logger: discard})
	go g.Serve(l)
	t.Cleanup(func() { g.Shutdown(context.Background()) })
	return func(secret string) string {
		conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			return err.Error()
		}
		defer conn.Close()
		const date = "20260102T030405Z"
		mac := hmac.New(sha1.New, []byte(secret))
		mac.Write([]byte(date))
		ctx := metadata.AppendToOutgoingContext(t.Context(), "x-mq-client-id", "c", "x-mq-date-time", date, "authorization",
			fmt.Sprintf("MQv2-HMAC-SHA1 Credential=KEY, SignedHeaders=x-mq-date-time, Signature=%X", mac.Sum(nil)))
		var reply wire.StatusReply
		err = conn.Invoke(ctx, "/apache.rocketmq.v2.MessagingService/Heartbeat", new(wire.GroupRequest), &reply)
		switch code := reply.GetStatus().GetCode(); {
		case code == wire.Code_UNAUTHORIZED, status.Code(err) == codes.Unauthenticated:
			return rejected
		case status.Code(err) == codes.ResourceExhausted:
			return notChecked
		case err == nil: // the request itself is empty, and may be refused for that
			return accepted
		}
		return err.Error()
	}
}

// greetPeer begins the handshake between nodes, as a node that the cluster does not know.
func greetPeer(t *testing.T, n *testNode) func(string) string {
	_, rest, _ := strings.Cut(read(t, n.config), "[a=")
	addr, _, _ := strings.Cut(rest, ",")
	return func(secret string) string {
		e, err := peer.New(peer.Config{
			Node: "x", Members: map[string]string{"a": addr, "x": ""}, Secret: []byte(secret), HandshakeTimeout: patience, Logger: discard,
		})
		if err == nil {
			_, err = e.Dial(t.Context(), "a", peer.Control)
		}
		if refusal, ok := errors.AsType[*peer.Refusal](err); ok && refusal.Kind == "secret" {
			return rejected
		}
		return fmt.Sprint(err)
	}
}

func TestEveryEntranceLimitsGuessing(t *testing.T) {
	var files syscall.Rlimit
	noError(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files))
	if files.Max < 8192 {
		t.Skipf("with %d open files, a broker closes connections before all guesses have arrived", files.Max)
	}
	// Under the race detector, deriving the keys of all guesses stops the clients of other tests for several seconds.
	if !testsize.RaceDetector {
		t.Parallel()
	}
	certs := devCertificates(t)
	nodes := startCluster(t, certs, "tls-client-cert: optional", "metrics-token-file: "+writeSecret(t, rightSecret)+"\n")
	for _, n := range nodes {
		n.console = reservedAddr(t)
		n.configure(t, "console", n.console)
		noError(t, n.Kill())
	}
	for _, n := range nodes {
		n.start(t)
	}
	for _, n := range nodes {
		n.awaitHTTP(t, "/readyz", http.StatusOK, "ready")
	}
	eventually(t, "ada is added", func() error { return addAda(t, nodes.leader(t, 0).plain) })
	actAs(t, "ada", rightSecret)
	// On a loaded machine the lead may move, which closes connections and puts another node's limit in charge.
	const rounds = 3
	for round := 1; ; round++ {
		term := latestTerm(t, nodes)
		entrances, leader := openEntrances(t, nodes, certs)
		failures := tryEntrances(t, entrances, leader)
		if len(failures) == 0 {
			return
		}
		if round == rounds || latestTerm(t, nodes) == term {
			t.Fatal(strings.Join(failures, "\n"))
		}
	}
}

func latestTerm(t *testing.T, nodes testCluster) (term uint64) {
	var members []memberLine
	noError(t, json.Unmarshal([]byte(succeeds(t, "", "cluster", "list", "--addr", nodes.addrs(), "-o", "json").stdout), &members))
	for _, m := range members {
		term = max(term, m.Term)
	}
	return term
}

// tryEntrances presents right and wrong secrets at each entrance, and returns the results that break the limit's rules.
func tryEntrances(t *testing.T, entrances []entrance, leader *testNode) (failures []string) {
	covered, byLimit := map[string]bool{}, map[string][]entrance{}
	for _, e := range entrances {
		covered[e.flag], byLimit[e.limit] = true, append(byLimit[e.limit], e)
	}
	flags := pflag.NewFlagSet("broker", pflag.ContinueOnError)
	defineBrokerFlags(flags, new(server.Config))
	flags.VisitAll(func(f *pflag.Flag) {
		if kind, _ := pflag.UnquoteUsage(f); strings.HasPrefix(kind, "HOST:PORT") && !covered[f.Name] && !portsWithoutSecret[f.Name] {
			t.Errorf("--%s opens a port: add its entrances to openEntrances, or the flag to portsWithoutSecret", f.Name)
		}
	})

	for limit, sharing := range byLimit {
		if limit == "" {
			for _, e := range sharing {
				if got := e.try("a-wrong-but-long-secret"); got != rejected {
					failures = append(failures, e.name+": a wrong secret is "+got)
				}
			}
			continue
		}
		for _, e := range sharing {
			eventually(t, e.name+" accepts the right secret", func() error {
				if got := e.try(rightSecret); got != accepted {
					return errors.New(got)
				}
				return nil
			})
		}
		failures = append(failures, guessAtOnce(t, sharing)...)
	}
	stats := object(t, succeeds(t, "", "stats", "--addr", leader.plain, "-o", "json").stdout)
	for _, name := range []string{"logins_failed", "logins_limited", "metrics_tokens_wrong"} {
		if n, _ := stats[name].(float64); n == 0 {
			failures = append(failures, fmt.Sprintf("%s is %v", name, stats[name]))
		}
	}
	return failures
}

// guessAtOnce tries many wrong secrets at each entrance, and checks that all entrances together stay within one limit.
func guessAtOnce(t *testing.T, sharing []entrance) (failures []string) {
	var mu sync.Mutex
	var guessers sync.WaitGroup
	checked, began := 0, time.Now()
	for i := range 3 * guessesPerSecond {
		for _, e := range sharing {
			guessers.Go(func() {
				got := e.try(fmt.Sprint("guess-", i))
				mu.Lock()
				defer mu.Unlock()
				switch got {
				case rejected:
					checked++
				case notChecked:
				default:
					failures = append(failures, e.name+": a wrong secret got: "+got)
				}
			})
		}
	}
	guessers.Wait()
	took := time.Since(began)
	if sharing[0].limit == "password" {
		took -= time.Second // the answer to a wrong password comes this long after its check
	}
	most := guessesPerSecond * (1 + int(took/time.Second))
	if checked == 0 || checked > most {
		failures = append(failures,
			fmt.Sprintf("%s and the entrances that share its limit have checked %d guesses, want 1 to %d", sharing[0].name, checked, most))
	}
	t.Logf("limit on the %s: %d guesses were checked in %v", sharing[0].limit, checked, took)
	return failures
}

func TestShortSecretsWorkWithAWarning(t *testing.T) {
	t.Parallel()
	for secret, isShort := range map[string]bool{"fifteen-letters": true, "sixteen-letters!": false} {
		actAs(t, "ada", secret)
		const warning = "short enough to be guessed"
		web, tokenFile := reservedAddr(t), writeSecret(t, secret)
		config := filepath.Join(t.TempDir(), "leasemq.yaml")
		noError(t, os.WriteFile(config, []byte("http: "+web+"\nmetrics-token-file: "+tokenFile+"\n"), 0o600))
		if r := leasemq(t, nil, "config", "check", config); r.code != exitOK || strings.Contains(r.stderr, warning) != isShort {
			t.Errorf("config check with the token %q: %+v", secret, r)
		}
		b := startBroker(t, testdir.New(t), "", "--http", web, "--metrics-token-file", tokenFile)
		if got := scrapeAt(web + "/metrics")(secret); got != accepted || strings.Contains(b.LastLines(), warning) != isShort {
			t.Errorf("the token %q is %s, and the log has:\n%s", secret, got, b.LastLines())
		}
		scrapeAt(web + "/metrics")("wrong")
		testwait.Until(t, "the wrong token is logged", func() bool { return strings.Contains(b.LastLines(), "has a wrong token") })
		for _, command := range []string{"add", "passwd"} {
			r := leasemq(t, strings.NewReader(secret), "user", command, "ada", "--password-file", "-", "--addr", b.Addr)
			if r.code != exitOK || strings.Contains(r.stderr, warning) != isShort {
				t.Errorf("user %s with the password %q: %+v", command, secret, r)
			}
		}
	}
}

// withoutIPv6 makes the system refuse IPv6 to this thread and to what it starts, and takes all networks away from
// them but a loopback of their own.
func withoutIPv6() error {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return err
	}
	// Offsets are those of struct seccomp_data: the number of the call, and the lower half of its first argument.
	const number, argument = 0, 16
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: number},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_SOCKET, Jf: 3},
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: argument},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.AF_INET6, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EAFNOSUPPORT)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	if _, _, errno := unix.RawSyscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); errno != 0 {
		return errno
	}
	return nil
}

// An address without a host is that of IPv4 where there is no IPv6.
//
// The test is not parallel: it ends a thread, which kills the brokers that other tests have started from that thread.
func TestListenWithoutIPv6(t *testing.T) {
	type started struct {
		b            *bench.Child
		refused, err error
	}
	result, end := make(chan started), make(chan struct{})
	defer close(end)
	dir := t.TempDir()
	go func() {
		runtime.LockOSThread() // for ever: nobody else can use this thread
		s := started{refused: withoutIPv6()}
		if s.refused == nil {
			s.b, s.err = tryBroker(t, bench.ChildOptions{Dir: dir, Listen: ":0", Args: []string{"--listen-anywhere"}})
		}
		result <- s
		<-end // the broker ends with the thread that has started it
	}()
	s := <-result
	switch {
	case s.refused != nil:
		t.Skipf("IPv6 cannot be taken away here: %v", s.refused)
	case s.err != nil:
		t.Fatal(s.err)
	}
	if !strings.HasPrefix(s.b.Addr, "0.0.0.0:") {
		t.Errorf("it listens on %s", s.b.Addr)
	}
	if err := s.b.Stop(patience); err != nil {
		t.Error(err)
	}
}
