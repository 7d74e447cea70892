package standby

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"

	"github.com/leasemq/leasemq/internal/system/durable"
	"github.com/leasemq/leasemq/internal/system/fileowner"
	"github.com/leasemq/leasemq/protocol"
)

// oldSiteFile names the file, relative to a data directory, that holds an OldSite.
const oldSiteFile = "old-site.json"

// OldSite is what a promotion passes to the broker. Once the log has the addresses, only the certificate remains.
type OldSite struct {
	Addrs      []string `json:"addrs,omitempty"`
	TLS        bool     `json:"tls,omitempty"` // is tried first
	ServerName string   `json:"server_name,omitempty"`
	// Cert and CertKey are the files of the standby's client certificate, if it has one.
	Cert    string `json:"cert,omitempty"`
	CertKey string `json:"cert_key,omitempty"`
	// Standby is the mark that the promotion has removed, with which a refused first start undoes the promotion.
	Standby *Mark `json:"standby,omitempty"`
}

// addresses returns the addresses of the source in the form that the log has.
func (old OldSite) addresses() (list []protocol.SiteAddress) {
	for _, addr := range old.Addrs {
		list = append(list, protocol.SiteAddress{TLS: old.TLS, Addr: addr, ServerName: old.ServerName})
	}
	return list
}

// readOldSite returns the zero value if the directory has no such file.
func readOldSite(dir string) (old OldSite, err error) {
	path := filepath.Join(dir, oldSiteFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return OldSite{}, nil
	} else if err != nil {
		return OldSite{}, err
	}
	if err := json.Unmarshal(b, &old); err != nil {
		return OldSite{}, fmt.Errorf("%s is damaged: %w", path, err)
	}
	return old, nil
}

// write stores old in a directory. The zero value removes the file.
func (old OldSite) write(dir string) error {
	path := filepath.Join(dir, oldSiteFile)
	if reflect.ValueOf(old).IsZero() {
		return errors.Join(os.RemoveAll(path), durable.SyncDir(dir))
	}
	b, err := json.Marshal(old)
	if err != nil {
		return err
	}
	return errors.Join(durable.WriteFile(path, append(b, '\n')), fileowner.Inherit(path))
}
