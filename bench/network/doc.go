// Package network tests a broker and its workers over networks that fail: cut off for a while, half open, slow, and
// with loss. It also tests a cluster under kills, freezes, partitions, full disks and clock steps. The tests make
// hosts of their own, in network namespaces, and have no other code.
package network
