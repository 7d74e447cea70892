// Package relaylimit divides a node's open files among the connections that it relays to the leader.
//
// A relay cannot tell which connections carry wills. It therefore has additional places for them, and the leader accepts
// only that many relayed wills. This assumes that all nodes have the same limit on open files.
package relaylimit

import "github.com/leasemq/leasemq/protocol"

const (
	maxConnections     = 10_000
	filesPerConnection = 2
	reservedFiles      = 1024 // descriptors that are left for the store
	// If files are scarce, wills may take one in reserveShare of the store's descriptors.
	reserveShare = 8
)

// Of returns the places for ordinary connections and for wills in a process with the given limit on open files.
func Of(fileLimit uint64) (connections, wills int) {
	files := int(min(fileLimit, reservedFiles+filesPerConnection*(maxConnections+protocol.MaxWills)))
	reserved := min(reservedFiles, files/2)
	places := (files - reserved) / filesPerConnection
	connections = min(places, maxConnections)
	return connections, max(places-connections, reserved/reserveShare/filesPerConnection)
}
