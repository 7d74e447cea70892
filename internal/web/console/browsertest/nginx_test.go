package browsertest

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testwait"
)

const nginxConfig = `daemon off; master_process off; pid nginx.pid;
events {}
http {
	access_log off;
	client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
	server {
		listen %s ssl;
		ssl_certificate tls.pem;
		ssl_certificate_key tls.pem;
		proxy_set_header Host $host;
		proxy_set_header X-Forwarded-For $remote_addr;
		proxy_set_header X-Forwarded-Proto $scheme;
		location /one/ { proxy_pass %s/; }
		location /two/ { proxy_pass %s/; }
	}
}`

// startNginx serves two consoles over HTTPS, under the paths /one/ and /two/.
func startNginx(t *testing.T, one, two string) (url string) {
	t.Helper()
	if _, err := exec.LookPath("nginx"); err != nil {
		t.Skip("nginx is not on the PATH")
	}
	donor := httptest.NewTLSServer(nil) // of a certificate and a free port
	donor.Close()
	addr, dir := donor.Listener.Addr().String(), t.TempDir()
	key, err := x509.MarshalPKCS8PrivateKey(donor.TLS.Certificates[0].PrivateKey)
	keyPair := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: donor.Certificate().Raw}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
	nginx := exec.CommandContext(t.Context(), "nginx", "-p", dir, "-c", "nginx.conf", "-e", "stderr")
	nginx.Stderr = os.Stderr
	if err := errors.Join(err, os.WriteFile(filepath.Join(dir, "tls.pem"), keyPair, 0o600),
		os.WriteFile(filepath.Join(dir, "nginx.conf"), fmt.Appendf(nil, nginxConfig, addr, one, two), 0o600), nginx.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = nginx.Wait() }) // the end of the test kills it
	testwait.Until(t, "nginx listens", func() bool {
		c, err := net.Dial("tcp", addr)
		return err == nil && c.Close() == nil
	})
	return "https://" + addr
}

func TestConsolesBehindNginx(t *testing.T) {
	one, two := startWork(t), startWork(t)
	one.AddUsers()
	two.AddUsers()
	url := startNginx(t, one.URL, two.URL)
	b := logInToBoth(t, url+"/one/", url+"/two/")

	b.open("search?text=order") // a stream
	b.shows(one.Sent[4].String())
	b.open("failed?group=cards")
	b.press("td", "Drop")
	b.press("dialog", "Drop")
	b.shows("dropped 2 messages of cards")

	one.Web.Close()
	b.do(`dispatchEvent(new Event("renew"))`)
	b.shows("the broker does not answer; what you see may be old")
}
