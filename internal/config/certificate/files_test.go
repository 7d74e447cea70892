package certificate

import (
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

const day = 24 * time.Hour

// directory has an authority and files of a broker, which tests spoil.
type directory struct {
	t         *testing.T
	authority *Authority
	broker    Pair
	files     Files
}

func newDirectory(t *testing.T, valid time.Duration) *directory {
	t.Helper()
	a, err := NewAuthority("test", 365*day)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	d := &directory{t: t, authority: a, files: Files{
		Certificate: filepath.Join(dir, "broker.crt"), Key: filepath.Join(dir, "broker.key"), ClientCA: filepath.Join(dir, "ca.crt"),
	}}
	d.write(d.files.ClientCA, a.PEM(), 0o644)
	d.renew(valid)
	return d
}

// renew writes a new certificate with its key.
func (d *directory) renew(valid time.Duration) {
	d.t.Helper()
	var err error
	if d.broker, err = d.authority.Broker("broker", []string{"localhost", "127.0.0.1"}, valid); err != nil {
		d.t.Fatal(err)
	}
	d.write(d.files.Certificate, d.broker.Certificate, 0o644)
	d.write(d.files.Key, d.broker.Key, 0o600)
}

func (d *directory) write(path string, content []byte, mode os.FileMode) {
	d.t.Helper()
	if err := os.WriteFile(path, content, mode); err != nil {
		d.t.Fatal(err)
	}
	if err := os.Chmod(path, mode); err != nil {
		d.t.Fatal(err)
	}
}

// Each mistake with the files is named, with what to do.
func TestWhatIsWrongWithTheFiles(t *testing.T) {
	other := newDirectory(t, day)
	for _, x := range []struct {
		name  string
		spoil func(d *directory)
		want  string
	}{
		{"nothing", func(*directory) {}, ""},
		{"no certificate file", func(d *directory) { os.Remove(d.files.Certificate) }, "the certificate: open "},
		{"no key file", func(d *directory) { os.Remove(d.files.Key) }, "the private key: open "},
		{"no authority file", func(d *directory) { os.Remove(d.files.ClientCA) }, "the client CA: open "},
		{"a key for all", func(d *directory) { d.write(d.files.Key, d.broker.Key, 0o644) }, "can be read or changed by every user of the machine (mode 0644): chmod 0600"},
		{"a key for a group", func(d *directory) { d.write(d.files.Key, d.broker.Key, 0o640) }, ""},
		{"another key", func(d *directory) { d.write(d.files.Key, other.broker.Key, 0o600) }, "does not belong to the certificate"},
		{"swapped", func(d *directory) {
			d.files.Certificate, d.files.Key = d.files.Key, d.files.Certificate
			os.Chmod(d.files.Key, 0o600)
		}, "are the two files swapped?"},
		{"the authority first", func(d *directory) {
			d.write(d.files.Certificate, slices.Concat(d.authority.PEM(), d.broker.Certificate), 0o644)
		}, "are in the wrong order: the broker's certificate (CN=broker) must come first"},
		{"the authority last", func(d *directory) {
			d.write(d.files.Certificate, slices.Concat(d.broker.Certificate, d.authority.PEM()), 0o644)
		}, ""},
		{"key and certificate in one file", func(d *directory) {
			d.write(d.files.Key, slices.Concat(d.broker.Key, d.broker.Certificate), 0o600)
			d.files.Certificate = d.files.Key
		}, ""},
		{"an empty certificate", func(d *directory) { d.write(d.files.Certificate, nil, 0o644) }, "has no certificate: it is empty"},
		{"no PEM", func(d *directory) { d.write(d.files.Certificate, []byte("0\x82\x01"), 0o644) }, "it is not a PEM file"},
		{"a key as authority", func(d *directory) { d.write(d.files.ClientCA, d.broker.Key, 0o644) }, "has no CA certificate, but a private key"},
		{"a key with a passphrase", func(d *directory) {
			out, err := exec.Command("openssl", "pkey", "-in", d.files.Key, "-aes256", "-passout", "pass:x", "-out", d.files.Key+".2").CombinedOutput()
			if err != nil {
				d.t.Skipf("openssl: %v\n%s", err, out)
			}
			os.Rename(d.files.Key+".2", d.files.Key)
		}, "needs a passphrase"},
	} {
		t.Run(x.name, func(t *testing.T) {
			d := newDirectory(t, 365*day)
			x.spoil(d)
			_, err := Open(d.files, slog.New(slog.DiscardHandler))
			if x.want == "" && err != nil || x.want != "" && (err == nil || !strings.Contains(err.Error(), x.want)) {
				t.Errorf("got %v, want %q", err, x.want)
			}
		})
	}
}
