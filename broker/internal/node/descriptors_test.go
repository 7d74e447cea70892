package node

import (
	"testing"

	"github.com/leasemq/leasemq/delay"
)

// Whatever the limit of open files is, the files of the store leave half of it to connections.
func TestFilesLeaveRoomForConnections(t *testing.T) {
	for _, limit := range []uint64{128, 256, 1024, 1100, 4096, 1 << 20} {
		files := openSegments(limit) + openIndexFiles(limit) + delay.Kinds*delayRuns(limit)
		if uint64(files) > limit*3/8 || files < 20 {
			t.Errorf("of %d files that may be open the store keeps %d", limit, files)
		}
	}
}
