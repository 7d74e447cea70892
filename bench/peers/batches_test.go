package main

import (
	"slices"
	"testing"
)

func TestEverySystemTriesTheSameBatchSizes(t *testing.T) {
	consume := workload{takes: true, batches: []int{64, 256, 512}}
	for p, want := range map[peer][]int{
		ours{}: {64, 256}, kafka{}: {64, 256, 512}, natsPeer{}: {64, 256, 512}, redisPeer{}: {64, 256, 512},
	} {
		var got []int
		for _, way := range p.ways(consume) {
			if n := batchOf(way, 0); n > 0 {
				got = append(got, n)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s tries batches of %v, want %v", p.name(), got, want)
		}
	}
}
