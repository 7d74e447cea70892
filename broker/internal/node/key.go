package node

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/system/durable"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
)

// KeyFile names the file that holds the secret that signs receipts, followed by its CRC-32C. Every backup includes it,
// because another key would invalidate the receipts that consumers hold.
const KeyFile = "receipt.key"

// loadKey reads the receipt key, or creates it if the log is empty. The node of a cluster gets its key from q.
func loadKey(dir string, logEmpty bool, q quorum.Quorum) ([]byte, error) {
	path := filepath.Join(dir, KeyFile)
	var b []byte
	err := mmaplog.AwaitDescriptor(func() (err error) { b, err = os.ReadFile(path); return err })
	switch {
	case q != nil && q.ReceiptKey() != nil: // the file is only for backups
		if want := keyFileBytes(q.ReceiptKey()); !bytes.Equal(b, want) {
			err = durable.WriteFile(path, want)
		}
		return q.ReceiptKey(), err
	case err == nil && len(b) == lease.KeyBytes+4 &&
		codec.Checksum(0, b[:lease.KeyBytes]) == binary.LittleEndian.Uint32(b[lease.KeyBytes:]):
		return b[:lease.KeyBytes], nil
	case err == nil:
		return nil, fmt.Errorf("receipt key %s is damaged: restore it from a backup", path)
	case !errors.Is(err, fs.ErrNotExist):
		return nil, fmt.Errorf("receipt key: %w", err)
	case !logEmpty:
		return nil, fmt.Errorf("receipt key %s is missing, but the log is not empty: "+
			"without it every receipt that consumers hold is invalid; restore it from a backup", path)
	}
	secret := make([]byte, lease.KeyBytes)
	if _, err := rand.Read(secret); err != nil {
		return nil, fmt.Errorf("receipt key: %w", err)
	}
	if err := durable.WriteFile(path, keyFileBytes(secret)); err != nil {
		return nil, fmt.Errorf("receipt key: %w", err)
	}
	return secret, nil
}

// Identity returns the name by which clients tell this broker's cluster from others. It is a one-way hash of the receipt
// key, which all nodes and all backups of a cluster share. It needs no lock.
func (nd *Node) Identity() string { return sites.Identity(nd.secret) }

// SiteProver returns what makes the proofs between sites. It needs no lock.
func (nd *Node) SiteProver() sites.Prover { return nd.secret }

// KeyFileBytes returns the contents that KeyFile should have.
func (nd *Node) KeyFileBytes() []byte { return keyFileBytes(nd.secret) }

func keyFileBytes(secret []byte) []byte {
	return binary.LittleEndian.AppendUint32(bytes.Clone(secret), codec.Checksum(0, secret))
}
