package replica

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/admin/inspect"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/mmaplog"
)

func TestVerifyCallsAnInterruptedCopyUnfinished(t *testing.T) {
	for phase, good := range map[string]bool{phaseJoining: true, phaseCopying: true, "": false} {
		dir := t.TempDir()
		for _, sub := range []string{"raft", "log"} {
			must(t, os.Mkdir(filepath.Join(dir, sub), 0o700))
		}
		must(t, os.WriteFile(mmaplog.SegmentPath(dir, 1<<20), make([]byte, 64<<10), 0o600))
		must(t, createStateFile(mmaplog.OS, filepath.Join(dir, quorum.StateFile), &state{Identity: Identity{Phase: phase}}))
		report, err := inspect.Verify(t.Context(), dir)
		if got := err == nil && report.Good; got != good || good && !strings.Contains(report.Notes[0].What, "continues the copy") {
			t.Errorf("phase %q: the report is %+v, and the error %v", phase, report, err)
		}
	}
}
