package protocol

const (
	maxRelayed         = 10_000
	filesPerConnection = 2
	reservedFiles      = 1024 // descriptors that are left for the store
	// If files are scarce, wills may take one in reserveShare of the store's descriptors.
	reserveShare = 8
)

// RelayLimits returns how many ordinary connections and how many wills a follower relays to the leader, in a process
// with the given limit on open files.
//
// A relay cannot tell which connections carry wills. It therefore has additional places for them, and the leader accepts
// only that many relayed wills. This assumes that all nodes have the same limit on open files.
func RelayLimits(fileLimit uint64) (connections, wills int) {
	files := int(min(fileLimit, reservedFiles+filesPerConnection*(maxRelayed+MaxWills)))
	reserved := min(reservedFiles, files/2)
	places := (files - reserved) / filesPerConnection
	connections = min(places, maxRelayed)
	return connections, max(places-connections, reserved/reserveShare/filesPerConnection)
}
