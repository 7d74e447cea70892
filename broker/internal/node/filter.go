package node

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
)

// FilterHashes returns the filter that accepts the given tags: their hashes, sorted and without duplicates.
func FilterHashes(tags []string) []uint64 {
	hashes := make([]uint64, 0, len(tags))
	for _, tag := range tags {
		hashes = append(hashes, codec.TagHash(tag))
	}
	slices.Sort(hashes)
	return slices.Compact(hashes)
}
