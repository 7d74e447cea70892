package console

import (
	"net/http"
	"net/url"
	"testing"
	"time"
)

func TestActionsOnRetryingJobsNeedASelection(t *testing.T) {
	w := startWork(t)
	w.StartMailer()
	for _, path := range []string{"retry-now", "retry-cancel", "cancel-open"} {
		w.Act(path, url.Values{"group": {"mail"}}, http.StatusBadRequest, nil)
	}
	w.Act("retry-now", url.Values{"group": {"mail"}, "id": {w.Sent[0].String()}}, http.StatusConflict, nil)

	// A request that continues an earlier one skips the jobs that have failed since that began.
	var result struct{ Matched string }
	began := time.Now().Add(-time.Hour).Format(time.RFC3339Nano)
	w.Act("retry-now", url.Values{"group": {"mail"}, "all": {"1"}, "began": {began}}, http.StatusOK, &result)
	left := w.Rows("retrying-jobs", url.Values{"group": {"mail"}, "q": {"failed:<1h refused"}})
	if result.Matched != "0" || len(left) != 30 {
		t.Errorf("%s jobs matched, and %d are left", result.Matched, len(left))
	}
}
