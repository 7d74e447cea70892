package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/leasemq/leasemq"
	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/netserver"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestBrokerLinksNoGRPC(t *testing.T) {
	for command, want := range map[string]bool{"../leasemq": false, ".": true} {
		packages, err := exec.Command("go", "list", "-deps", command).Output()
		check(t, err)
		for _, name := range []string{"google.golang.org/grpc", "leasemq/internal/gateway"} {
			if bytes.Contains(packages, []byte(name)) != want {
				t.Errorf("%s links %s: got %t, want %t", command, name, !want, want)
			}
		}
	}
}

func TestVersion(t *testing.T) {
	var out bytes.Buffer
	if code := run(t.Context(), []string{"--version"}, &out, &out); code != 0 || out.String() != "leasemq-gateway "+leasemq.Version()+"\n" {
		t.Errorf("exit code %d: %s", code, &out)
	}
}

// start runs a broker and the command until the test ends, and returns the addresses of --listen and --http.
func start(t *testing.T, args ...string) (listen, web string) {
	quiet := slog.New(slog.DiscardHandler)
	engine, err := broker.Open(broker.Options{
		Dir: t.TempDir(), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 1 << 20, RingBytes: 4 << 20,
		Logger: quiet,
	})
	check(t, err)
	t.Cleanup(func() { engine.Close() })
	server, err := netserver.Listen(netserver.Options{
		Listen: "127.0.0.1:0", Logger: quiet,
		NewHandler: func(wake func()) netserver.Handler { return engine.NewLoop(wake) },
	})
	check(t, err)
	t.Cleanup(func() { server.Close() })

	args = append(args, "--addr", server.Addr().String(), "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
	log, stderr := io.Pipe()
	code := make(chan int, 1)
	go func() {
		code <- run(t.Context(), args, io.Discard, stderr)
		stderr.Close()
	}()
	t.Cleanup(func() {
		if got := <-code; got != 0 {
			t.Errorf("the exit code is %d, want 0", got)
		}
	})
	serving := regexp.MustCompile(`listen=(\S+) http=(\S+)`)
	for lines := bufio.NewScanner(log); lines.Scan(); {
		if found := serving.FindStringSubmatch(lines.Text()); found != nil {
			go io.Copy(io.Discard, log)
			return found[1], found[2]
		}
		t.Log(lines.Text())
	}
	t.Fatal("the gateway did not start")
	return "", ""
}

func send(t *testing.T, addr string, transport credentials.TransportCredentials) (wire.Code, error) {
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(transport), grpc.WithNoProxy())
	check(t, err)
	defer conn.Close()
	m := &wire.Message{Topic: &wire.Name{Name: "orders"}, Header: &wire.Header{Id: "1"}}
	answer := new(wire.SendReply)
	err = conn.Invoke(metadata.AppendToOutgoingContext(t.Context(), "x-mq-client-id", "test"),
		"/apache.rocketmq.v2.MessagingService/SendMessage", &wire.SendRequest{Messages: []*wire.Message{m}}, answer)
	return answer.Status.GetCode(), err
}

func TestFirstTryServesClientsWithAndWithoutTLS(t *testing.T) {
	listen, web := start(t)
	trusting := credentials.NewTLS(&tls.Config{InsecureSkipVerify: true}) // as the Java client is
	for _, transport := range []credentials.TransportCredentials{trusting, insecure.NewCredentials()} {
		if code, err := send(t, listen, transport); code != wire.Code_OK {
			t.Errorf("a send over %s returned %v, %v", transport.Info().SecurityProtocol, code, err)
		}
	}
	response, err := http.Get("http://" + web + "/metrics")
	check(t, err)
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	check(t, err)
	if !bytes.Contains(page, []byte("leasemq_gateway_sent_messages_total 2\n")) {
		t.Errorf("the metrics do not count two sends:\n%s", page)
	}
}

func TestCertificateAndKeysAreRequiredOnceSet(t *testing.T) {
	authority, err := certificate.NewAuthority("test", time.Hour)
	check(t, err)
	pair, err := authority.Broker("gateway", []string{"127.0.0.1"}, time.Hour)
	check(t, err)
	var args []string
	for flag, content := range map[string][]byte{
		"tls-cert": pair.Certificate, "tls-key": pair.Key, "keys": []byte("KEY SECRET user password"),
	} {
		path := filepath.Join(t.TempDir(), flag)
		check(t, os.WriteFile(path, content, 0o600))
		args = append(args, "--"+flag, path)
	}
	listen, _ := start(t, args...)

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority.PEM())
	if code, err := send(t, listen, credentials.NewTLS(&tls.Config{RootCAs: roots})); code != wire.Code_UNAUTHORIZED {
		t.Errorf("a send without an access key returned %v, %v", code, err)
	}
	if code, err := send(t, listen, insecure.NewCredentials()); err == nil {
		t.Errorf("a send without TLS got the answer %v", code)
	}
}

func TestMistakesInTheConfigurationExitWith2(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "missing")
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for want, args := range map[string][]string{
		"unknown flag":        {"--nonsense"},
		"unexpected argument": {"serve"},
		"--create=false":      {"--create", "false"},
		"set together":        {"--tls-cert", missing},
		"--advertise":         {"--advertise", ":9876"},
		"--shards: ":          {"--shards", "host:7650"},
		"--classic-threads":   {"--classic-threads", "0"},
		"--total-order: ":     {"--total-order", "orders mail"},
		`level 2 is "5"`:      {"--delay-levels", "1s 5"},
		`level 3 is "366d"`:   {"--delay-levels", "1s,365d,366d"},
		"there is no level":   {"--delay-levels", ""},
		"--shutdown-timeout":  {"--shutdown-timeout", "-1s"},
		"at least 1s":         {"--transaction-check", "0"},
		"--keys":              {"--keys", missing},
		missing:               {"--tls-cert", missing, "--tls-key", missing},
	} {
		var stderr strings.Builder
		if code := run(ended, args, io.Discard, &stderr); code != 2 || !strings.Contains(stderr.String(), want) {
			t.Errorf("%v: got the exit code %d and %q, want 2 and %q", args, code, &stderr, want)
		}
	}
}

func TestReachableAddressNeedsKeysAndTLSOrConfirmation(t *testing.T) {
	const certified = " --tls-cert c --tls-key k"
	for args, allowed := range map[string]bool{
		"127.0.0.1:8081":             true,
		"[::1]:8081":                 true,
		":8081 --listen-anywhere":    true,
		":8081 --keys f" + certified: true,
		":8081":                      false,
		"0.0.0.0:8081":               false,
		":8081 --keys f":             false,
		":8081" + certified:          false,
		":8081 --keys f --allow-plaintext" + certified: false,
	} {
		_, err := parseFlags(strings.Fields("--listen "+args), io.Discard)
		if allowed && err != nil || !allowed && (err == nil || !strings.Contains(err.Error(), "--listen-anywhere")) {
			t.Errorf("--listen %s returned %v, want allowed: %t", args, err, allowed)
		}
	}
}
