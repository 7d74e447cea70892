package replica

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/durable"
	"github.com/leasemq/leasemq/lease"
)

// Identity is what a node tells its peers about itself when they connect.
type Identity struct {
	Name string `json:"name"`
	// ID is random, and belongs to the data directory. A node that has lost its data therefore cannot vote again.
	ID           uint64   `json:"id"`
	SegmentBytes int64    `json:"segment_bytes"`
	Listed       []string `json:"listed"` // the names in its --cluster, sorted
	// HasData says that the node has the data of a single broker, and belongs to no cluster yet.
	HasData bool `json:"has_data,omitempty"`
	// Phase is empty unless the node is waiting for a copy of the cluster's data.
	Phase string `json:"phase,omitempty"`
	// Cluster and Founders are empty until the node knows its cluster. Founders has the IDs of the first members.
	Cluster  string            `json:"cluster,omitempty"`
	Founders map[string]uint64 `json:"founders,omitempty"`
}

const (
	phaseJoining = "joining" // the directory may still have the node's former data
	phaseCopying = "copying" // the directory has a part of the copy
)

// meet checks a peer. A node without a cluster joins the peer's, or founds one when it has met all listed nodes.
func (d *directory) meet(peer Identity) error {
	own := d.load().Identity
	if own.Cluster == "" {
		d.mu.Lock()
		defer d.mu.Unlock()
		own = d.state.Identity
	}
	if err := errors.Join(checkPair(own, peer), checkData(own, peer), checkData(peer, own)); err != nil {
		return err
	}
	switch {
	case own.Cluster != "":
		return nil
	case peer.Founders[own.Name] == own.ID:
		return d.found(peer.Founders)
	case peer.Cluster != "" && peer.Phase == "": // nodes without data must not keep a dead cluster's ID alive
		return d.know(func(s *state) { s.Cluster, s.Founders, s.Phase = peer.Cluster, peer.Founders, phaseJoining })
	}
	if d.met[peer.Name] = peer; len(d.met) < len(own.Listed) {
		return nil
	}
	// Every node derives the same cluster from the same IDs, so none has to go first.
	founders, waits := map[string]uint64{}, false
	for name, node := range d.met {
		founders[name] = node.ID
		waits = waits || node.Phase != "" || node.HasData && name != own.Name
	}
	switch {
	case waits:
		return nil
	case own.HasData: // the others join it
		return d.found(map[string]uint64{own.Name: own.ID})
	}
	return d.found(founders)
}

func checkPair(own, peer Identity) error {
	switch {
	case peer.Name == own.Name || peer.ID == own.ID:
		return fmt.Errorf("two nodes have the name or the data directory of node %q: give each node its own", own.Name)
	case !slices.Contains(own.Listed, peer.Name) || peer.ID == 0:
		return fmt.Errorf("the --cluster of node %q does not list node %q: add it there", own.Name, peer.Name)
	case peer.SegmentBytes != own.SegmentBytes:
		return fmt.Errorf("node %q has segments of %d bytes and node %q of %d: give all nodes the same --segment-size",
			peer.Name, peer.SegmentBytes, own.Name, own.SegmentBytes)
	case own.Cluster != "" && peer.Cluster != "" && own.Cluster != peer.Cluster:
		return fmt.Errorf("node %q belongs to cluster %s and node %q to cluster %s: check their --cluster and --data",
			peer.Name, peer.Cluster, own.Name, own.Cluster)
	case own.Cluster == "" && peer.Cluster == "" && !slices.Equal(own.Listed, peer.Listed):
		return fmt.Errorf("node %q lists the nodes %s and node %q lists %s: give all founders the same --cluster",
			peer.Name, strings.Join(peer.Listed, ","), own.Name, strings.Join(own.Listed, ","))
	case own.HasData && peer.HasData:
		return fmt.Errorf("nodes %q and %q both have the data of a single broker: "+
			"keep the data of one, and give the other nodes empty directories", own.Name, peer.Name)
	}
	return nil
}

func checkData(node, other Identity) error {
	if !node.HasData || other.Cluster == "" || other.Founders[node.Name] == node.ID {
		return nil
	}
	advice := fmt.Sprintf("If that cluster is lost and node %q is to found a new one, keep its directory, stop all other "+
		"nodes, empty all of their directories, and only then start them. Empty the directory of node %q only if that "+
		"cluster still has a leader", node.Name, node.Name)
	if other.Phase != "" {
		return fmt.Errorf("node %q has the data of a single broker or of `leasemq cluster force`, and node %q is waiting "+
			"for the data of cluster %s. %s", node.Name, other.Name, other.Cluster, advice)
	}
	return fmt.Errorf("node %q has the data of a single broker or of `leasemq cluster force`, and node %q belongs to "+
		"cluster %s. %s", node.Name, other.Name, other.Cluster, advice)
}

// found makes the node a founder of a cluster.
func (d *directory) found(founders map[string]uint64) error {
	mac := hmac.New(sha256.New, d.secret)
	var members membership
	for _, name := range slices.Sorted(maps.Keys(founders)) {
		fmt.Fprintf(mac, "receipt key %q %d", name, founders[name])
		members.Nodes = append(members.Nodes, member{Name: name, ID: founders[name]})
	}
	key := mac.Sum(nil)[:lease.KeyBytes]
	fingerprint := sha256.Sum256(key) // so founders of the same cluster have the same key
	if d.state.HasData {
		key = nil // the receipts of the single broker stay valid
		if err := markTailLost(filepath.Dir(filepath.Dir(d.path))); err != nil {
			return err
		}
	}
	return d.know(func(s *state) {
		s.Cluster, s.Founders, s.Members, s.ReceiptKey = hex.EncodeToString(fingerprint[:8]), founders, members, key
		s.HasData = false
	})
}

// know stores which cluster the node belongs to.
func (d *directory) know(change func(*state)) error {
	err := d.updateLocked(change)
	if err == nil {
		close(d.founded)
	}
	return err
}

// markTailLost tells the next leader that clients may know of records that the log no longer has.
func markTailLost(dir string) error { return durable.EnsureFile(journal.CutFile(dir)) }
