package netserver

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"io"
	"log/slog"
	bignumber "math/big"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/system/netconn"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

// overTLS makes the harness serve and connect with TLS.
var overTLS = os.Getenv(overTLSEnv) == "1"

const overTLSEnv = "NETSERVER_TEST_TLS"

// This test runs the package's other tests again, over TLS. To run only one of them that way:
//
//	NETSERVER_TEST_TLS=1 go test -run NAME ./netserver
func TestAllOfThisOverTLS(t *testing.T) {
	if overTLS {
		t.Skip("it is what runs")
	}
	args := []string{"-test.timeout=5m", "-test.run=."}
	if testing.Short() {
		args = append(args, "-test.short")
	}
	cmd := exec.Command(os.Args[0], args...)
	cmd.Env = append(os.Environ(), overTLSEnv+"=1")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// ofGnet skips a test that is about gnet, or about the port without TLS.
func ofGnet(t *testing.T) {
	t.Helper()
	if overTLS {
		t.Skip("not with TLS")
	}
}

// tlsFiles holds a certificate authority, and configurations with certificates that it has issued.
type tlsFiles struct {
	authority      *x509.Certificate
	key            *ecdsa.PrivateKey
	roots          *x509.CertPool
	server, client *tls.Config
}

var makeTestTLS = sync.OnceValues(func() (*tlsFiles, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber: bignumber.NewInt(1), Subject: pkix.Name{CommonName: "test"}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageCertSign, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		return nil, err
	}
	f := &tlsFiles{key: key, roots: x509.NewCertPool()}
	if f.authority, err = x509.ParseCertificate(der); err != nil {
		return nil, err
	}
	f.roots.AddCert(f.authority)
	own, err := f.issue("broker")
	f.server = &tls.Config{Certificates: []tls.Certificate{own}}
	f.client = &tls.Config{RootCAs: f.roots, ServerName: "127.0.0.1"}
	return f, err
})

func testTLS(t *testing.T) *tlsFiles {
	t.Helper()
	f, err := makeTestTLS()
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// issue makes a certificate for 127.0.0.1 with a name.
func (f *tlsFiles) issue(name string) (tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	template := &x509.Certificate{
		SerialNumber: bignumber.NewInt(2), Subject: pkix.Name{CommonName: name}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		NotBefore:   time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, f.authority, &key.PublicKey, f.key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

// startTLS runs a server with both ports.
func startTLS(t *testing.T, o Options, f *fake) *fixture {
	t.Helper()
	ofGnet(t) // this has TLS anyway
	o.TLSListen = "127.0.0.1:0"
	if o.TLS == nil {
		o.TLS = testTLS(t).server
	}
	return start(t, o, f)
}

func (fx *fixture) dialTLS(config *tls.Config) (*client, error) {
	fx.t.Helper()
	tcp, err := net.DialTimeout("tcp", fx.TLSAddr().String(), patience)
	if err != nil {
		fx.t.Fatal(err)
	}
	fx.t.Cleanup(func() { _ = tcp.Close() })
	_ = tcp.SetDeadline(time.Now().Add(patience))
	secured := tls.Client(tcp, config)
	return &client{secured, tcp.(*net.TCPConn), fx.t}, secured.Handshake()
}

// Each failed handshake is counted and logged with its reason, and both ports continue to serve.
func TestWhyHandshakesFail(t *testing.T) {
	files := testTLS(t)
	authority := files.server.Clone()
	authority.ClientAuth, authority.ClientCAs = tls.RequireAndVerifyClientCert, files.roots
	stranger, err := tls.X509KeyPair(strangerPEM(t))
	if err != nil {
		t.Fatal(err)
	}
	for _, x := range []struct {
		want    HandshakeFailure
		connect func(fx *fixture) *client
	}{
		{HandshakeNotTLS, func(fx *fixture) *client {
			c := dialTest(t, fx.TLSAddr().String())
			c.send(request(protocol.OpHello, 1, nil))
			if why := c.expectGoodbye(protocol.Unsupported); !strings.Contains(why, "this port speaks TLS") {
				t.Errorf("a client without TLS got %q", why)
			}
			return c
		}},
		{HandshakeNotTLS, func(fx *fixture) *client {
			c := dialTest(t, fx.TLSAddr().String())
			c.send([]byte("GET / HTTP/1.1\r\n\r\n"))
			return c
		}},
		{HandshakeTimeout, func(fx *fixture) *client {
			c := dialTest(t, fx.TLSAddr().String())
			if _, err := c.Read(make([]byte, 1)); err != io.EOF {
				t.Errorf("a silent client reads %v", err)
			}
			return c
		}},
		{HandshakeVersion, func(fx *fixture) *client {
			c, err := fx.dialTLS(&tls.Config{RootCAs: files.roots, ServerName: "127.0.0.1", MinVersion: tls.VersionTLS10, MaxVersion: tls.VersionTLS11})
			if err == nil {
				t.Error("TLS 1.1 is served")
			}
			return c
		}},
		{HandshakeRefused, func(fx *fixture) *client {
			c, err := fx.dialTLS(&tls.Config{ServerName: "127.0.0.1"})
			if err == nil {
				t.Error("the client trusts everybody")
			}
			return c
		}},
		{HandshakeCertificate, func(fx *fixture) *client {
			c, err := fx.dialTLS(files.client)
			if err == nil { // with TLS 1.3 the client learns of it when it reads
				_, _, err = c.read()
			}
			if err == nil || !strings.Contains(err.Error(), "certificate required") {
				t.Errorf("a client without a certificate gets %v", err)
			}
			return c
		}},
		{HandshakeCertificate, func(fx *fixture) *client {
			config := files.client.Clone()
			config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &stranger, nil }
			c, err := fx.dialTLS(config)
			if err == nil {
				_, _, err = c.read()
			}
			if err == nil || !strings.Contains(err.Error(), "unknown certificate authority") {
				t.Errorf("a client with a certificate of a stranger gets %v", err)
			}
			return c
		}},
		{HandshakeClosed, func(fx *fixture) *client {
			c := dialTest(t, fx.TLSAddr().String())
			_ = c.Close()
			return c
		}},
	} {
		var log logtest.Buffer
		o := Options{TLS: authority, Logger: slog.New(slog.NewTextHandler(&log, nil))}
		if x.want == HandshakeTimeout {
			o.HandshakeTimeout = 20 * time.Millisecond
		}
		fx := startTLS(t, o, &fake{})
		c := x.connect(fx)
		testwait.Until(t, "it is counted as "+string(x.want), func() bool { return fx.Stats().HandshakesFailed[x.want] == 1 })
		if told := strings.Contains(log.String(), "status="+string(x.want)); told == (x.want == HandshakeClosed) {
			t.Errorf("%s is logged: %t, in %q", x.want, told, log.String())
		}
		_ = c.tcp.Close()
		fx.greeted() // without TLS
		testwait.Until(t, "the connection is gone", func() bool { return fx.Stats().Connections == 1 && fx.served.Load() == 1 })
		if st := fx.Stats(); st.TLSConnections != 0 || st.Handshakes != 0 || st.Accepted != 1 {
			t.Errorf("%s: counted %+v", x.want, st)
		}
	}
}

// strangerPEM returns a certificate that no trusted authority has signed, and its key.
func strangerPEM(t *testing.T) (certificate, key []byte) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: bignumber.NewInt(3), NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &private.PublicKey, private)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret})
}

// A Handler can see whether a connection uses TLS, and the client's certificate.
func TestAPeerKnowsItsCertificate(t *testing.T) {
	files := testTLS(t)
	config := files.server.Clone()
	config.ClientAuth, config.ClientCAs = tls.VerifyClientCertIfGiven, files.roots
	f := &fake{answer: func(p netconn.Peer, _ staged) []byte {
		switch state := p.TLS(); {
		case state == nil:
			return []byte("in the clear")
		case len(state.VerifiedChains) == 0:
			return []byte("nobody")
		default:
			return []byte(state.PeerCertificates[0].Subject.CommonName)
		}
	}}
	fx := startTLS(t, Options{TLS: config}, f)
	worker, err := files.issue("worker")
	if err != nil {
		t.Fatal(err)
	}
	named := files.client.Clone()
	named.Certificates = []tls.Certificate{worker}
	for want, config := range map[string]*tls.Config{"nobody": files.client, "worker": named, "in the clear": nil} {
		c := (*client)(nil)
		if config == nil {
			c = fx.connect()
		} else if c, err = fx.dialTLS(config); err != nil {
			t.Fatal(err)
		}
		c.send(request(protocol.OpHello, 1, nil))
		c.expect(1, []byte(want))
	}
	if st := fx.Stats(); st.TLSConnections != 2 || st.Handshakes != 2 || st.Connections != 3 {
		t.Errorf("counted %+v", st)
	}
}

// A TLS client on the plain port is reported in the log, and sees that the answer is not TLS.
func TestTLSAtThePortWithoutIt(t *testing.T) {
	ofGnet(t)
	var log logtest.Buffer
	fx := start(t, Options{Logger: slog.New(slog.NewTextHandler(&log, nil))}, &fake{})
	c := dialTest(t, fx.Addr().String())
	var header tls.RecordHeaderError
	if err := tls.Client(c.Conn, testTLS(t).client).Handshake(); !errors.As(err, &header) {
		t.Errorf("the client gets %v", err)
	}
	if !strings.Contains(log.String(), "the client speaks TLS, and this port does not") {
		t.Errorf("the log is %q", log.String())
	}
}

// Silent clients in their handshake do not delay a graceful shutdown.
func TestShutdownDoesNotWaitForHandshakes(t *testing.T) {
	fx := startTLS(t, Options{HandshakeTimeout: time.Hour}, &fake{})
	silent := dialTest(t, fx.TLSAddr().String())
	testwait.Until(t, "it is there", func() bool { return fx.Stats().Connections == 1 })
	if err := fx.Shutdown(within(t, patience)); err != nil {
		t.Error(err)
	}
	if _, err := silent.Read(make([]byte, 1)); err == nil {
		t.Error("the connection stands")
	}
}

// A few clients over the limit get a GOODBYE, which needs a handshake. The others are just closed.
func TestAFloodOverTheCapWithTLS(t *testing.T) {
	fx := startTLS(t, Options{MaxConnections: 1, HandshakeTimeout: time.Hour}, &fake{})
	fx.greeted()
	const flood = 3 * maxLingeringRefusals
	for range flood {
		dialTest(t, fx.TLSAddr().String())
	}
	testwait.Until(t, "all were refused", func() bool { return fx.Stats().Refused == flood })
	testwait.Until(t, "most are closed", func() bool { return fx.Stats().Connections == 1+maxLingeringRefusals })
}

// A connection from within the process is served like others, without a port.
func TestConnectNeedsNoPort(t *testing.T) {
	ofGnet(t)
	f := &fake{answer: func(p netconn.Peer, s staged) []byte { return append([]byte(p.Addr()+" "), s.body...) }}
	fx := start(t, Options{MaxConnections: 1}, f)
	fx.greeted()
	own, err := fx.Connect("console")
	if err != nil {
		t.Fatal(err)
	}
	defer own.Close()
	c := &client{Conn: own, t: t}
	c.send(request(protocol.OpHello, 1, []byte("here")))
	c.expect(1, []byte("console here"))
	big := make([]byte, 3<<20)
	go func() { _, _ = own.Write(request(protocol.OpSend, 2, big)) }()
	c.expect(2, append([]byte("console "), big...))
	_ = own.Close()
	testwait.Until(t, "it is gone", func() bool { return fx.Stats().ClosedByClient == 1 })
}
