package disk

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

func TestCutTearsTheDataOfXFSButNotItsMetadata(t *testing.T) {
	const uuid = "0123456789abcdef"
	var super block
	copy(super[:], "XFSB")
	copy(super[32:], uuid)
	data, metadata := fill(1, blockBytes), fill(1, blockBytes)
	copy(metadata[32:], uuid)
	timesTorn := func(written []byte) (n int) {
		for seed := range uint64(200) {
			d := newDisk()
			d.write(super[:], 0)
			d.flush()
			d.write(written, blockBytes)
			d.persistSome(rand.New(rand.NewPCG(seed, 0)))
			if b := lookUp(1, d.durable); *b != zeros && !bytes.Equal(b[:], written) {
				n++
			}
		}
		return n
	}
	if d, m := timesTorn(data), timesTorn(metadata); d == 0 || m > 0 {
		t.Errorf("data was torn %d times and metadata %d times, want only data", d, m)
	}
}
