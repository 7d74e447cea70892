package quorum

import (
	"errors"
	"io/fs"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/mmaplog"
)

// failingFS cannot open any file.
type failingFS struct {
	mmaplog.FS
	err error
}

func (f failingFS) OpenFile(string, int, fs.FileMode) (mmaplog.File, error) { return nil, f.err }

func TestUnreadableStateFileDoesNotMakeASingleBroker(t *testing.T) {
	for _, cause := range []error{syscall.EIO, syscall.EACCES, syscall.EMFILE} {
		if err := RefuseMember(failingFS{err: cause}, "data"); !errors.Is(err, cause) {
			t.Errorf("after %q, the result is %v", cause, err)
		}
	}
	if err := RefuseMember(mmaplog.OS, t.TempDir()); err != nil {
		t.Errorf("an empty directory is refused: %v", err)
	}
}
