package stored

const TrimEvery = trimEvery

// Cached returns the number of blocks in the cache, their memory, and the cache's own count of that memory.
func (r *Reader) Cached() (blocks, bytes, countedBytes int) {
	for _, b := range r.blocks.byPlace.Values() {
		blocks, bytes = blocks+1, bytes+b.memoryBytes()
	}
	return blocks, bytes, r.blocks.bytes
}
