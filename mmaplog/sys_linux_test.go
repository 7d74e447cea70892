package mmaplog

import (
	"testing"

	"golang.org/x/sys/unix"
)

// Free space is counted in fragments: the other size is one for transfers, 1 MiB on some network file systems.
func TestSpaceCountsFragments(t *testing.T) {
	free, total := spaceOf(&unix.Statfs_t{Bsize: 1 << 20, Frsize: 4096, Blocks: 1000, Bavail: 10})
	if free != 10*4096 || total != 1000*4096 {
		t.Errorf("%d bytes free of %d", free, total)
	}
	if free, _ := spaceOf(&unix.Statfs_t{Bsize: 4096, Blocks: 1000, Bavail: 10}); free != 10*4096 {
		t.Errorf("%d bytes free without a fragment size", free)
	}
}
