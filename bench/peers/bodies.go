package main

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
)

// bodies returns what one connection sends repeatedly. Their number is a multiple of postWindow, because a body that
// recurred within a batch would compress to nothing.
func (b *run) bodies(connection uint64) [][]byte {
	if pool := b.w.events; pool != nil {
		first := int(connection) * len(pool) / connections % len(pool)
		return slices.Concat(pool[first:], pool[:first])
	}
	random := rand.New(rand.NewPCG(connection, 1))
	memory := make([]byte, postWindow*b.w.size)
	for at := 0; at < len(memory); at += 8 {
		binary.LittleEndian.PutUint64(memory[at:], random.Uint64())
	}
	return slices.Collect(slices.Chunk(memory, b.w.size))
}

// bestCompression exceeds the factor by which any codec shrinks a batch of events.
const bestCompression = 10

// leastStoredBytes returns a lower bound for the space that the bodies of n messages take.
func (w workload) leastStoredBytes(n int64) int64 {
	if w.events != nil {
		return n * int64(w.size) / bestCompression
	}
	return n * int64(w.size)
}
