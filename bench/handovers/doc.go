// Command handovers measures how jobs move between real worker processes, for a candidate and for the previous release.
//
// A cell is one event, such as a kill or a deploy, for one kind of worker on one network path. A trial runs a cell
// once, with one version, in network, mount and process namespaces of its own. The command prints a Markdown table for
// each version. It exits with 1 if a cell of the candidate misses a promise of the manual, or is clearly worse than in
// the previous release.
//
//	go run ./bench/handovers                        # the checkout beside the previous release
//	go run ./bench/handovers --cells '^kill/.*/dnat' # some cells; --list prints their names
//	go run ./bench/handovers --mix                  # each version's workers with the other version's broker
//
// It needs Linux, git, Python, about 9 GiB of memory, and the Debian packages haproxy, iproute2, nftables and strace.
// It runs as root, or in a user namespace.
package main
