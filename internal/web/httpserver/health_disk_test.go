package httpserver

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/enginehook"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/mmaplog"
)

// hangingFS is a file system whose flushes wait while hangs is set.
type hangingFS struct {
	mmaplog.FS
	hangs atomic.Bool
}

type hangingFile struct {
	mmaplog.File
	fs *hangingFS
}

func (fs *hangingFS) OpenFile(name string, flag int, perm os.FileMode) (mmaplog.File, error) {
	f, err := fs.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return hangingFile{f, fs}, nil
}

func (f hangingFile) Datasync() error {
	for f.fs.hangs.Load() {
		time.Sleep(100 * time.Millisecond)
	}
	return f.File.Datasync()
}

func TestASingleBrokerIsNotReadyWhileItsFlushHangs(t *testing.T) {
	for _, policy := range []mmaplog.Policy{mmaplog.SyncAlways, mmaplog.SyncInterval} {
		synctest.Test(t, func(t *testing.T) {
			disk, quiet := &hangingFS{FS: mmaplog.OS}, slog.New(slog.DiscardHandler)
			e, err := broker.Open(broker.Options{
				Dir: testdir.New(t), IO: mmaplog.IOStaged, Fsync: policy, SegmentBytes: 4 << 20, Watermark: 100,
				Clock: brokertest.NewClock(), Logger: quiet,
				Internal: enginehook.Options{FS: disk},
			})
			if err != nil {
				t.Fatal(err)
			}
			defer e.Close()
			front := brokertest.New(e)
			defer front.Close()
			c, err := client.Dial(t.Context(), "broker", client.Options{Dialer: front.Dial, Logger: quiet})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			s := &Server{broker: e}
			wantAfter := func(d time.Duration, handler http.HandlerFunc, want int) {
				t.Helper()
				time.Sleep(d)
				w := httptest.NewRecorder()
				if handler(w, httptest.NewRequest(http.MethodGet, "/?exclude=disk", nil)); w.Code != want {
					t.Errorf("fsync %v: got %d %s, want %d", policy, w.Code, w.Body, want)
				}
			}
			wantAfter(time.Minute, s.ready, http.StatusOK)
			disk.hangs.Store(true)
			written := make(chan error, 1)
			go func() { written <- c.CreateTopicWith(t.Context(), "t", client.TopicOptions{Queues: 1}) }()
			wantAfter(4*time.Second, s.ready, http.StatusOK)
			wantAfter(3*time.Second, s.ready, http.StatusServiceUnavailable)
			wantAfter(0, s.health, http.StatusOK)
			disk.hangs.Store(false)
			wantAfter(time.Second, s.ready, http.StatusOK)
			if err := <-written; err != nil {
				t.Error(err)
			}
		})
	}
}
