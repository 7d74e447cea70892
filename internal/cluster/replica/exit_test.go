package replica

import (
	"errors"
	"io/fs"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/broker"
)

// The program chooses its exit code by broker.ErrStoreFailed.
func TestDiskThatFailsWhileTheEngineOpensIsAFailedStore(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		for errno, want := range map[syscall.Errno]bool{syscall.EIO: true, syscall.EROFS: true, syscall.EACCES: false} {
			err := s.first.replica.recover(s.ctx, &fs.PathError{Op: "sync", Path: s.first.dir, Err: errno})
			if !errors.Is(err, errno) || errors.Is(err, broker.ErrStoreFailed) != want {
				t.Errorf("the node ends with %q; a failed store is expected: %t", err, want)
			}
		}
	})
}
