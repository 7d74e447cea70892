//go:build linux

package main

import (
	"testing"

	"github.com/klauspost/compress/snappy"
)

// A sender compresses the bodies of a batch together, so bodies that shared their noise would cost almost nothing.
func TestRandomBodiesDoNotShrinkTogether(t *testing.T) {
	newBody := bodyMaker("random", 100)
	var batch []byte
	for job := range batchMessages {
		batch = append(batch, newBody(job)...)
	}
	if n := len(snappy.Encode(nil, batch)); n < len(batch)*9/10 {
		t.Errorf("%d bytes shrink to %d", len(batch), n)
	}
}
