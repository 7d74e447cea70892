package browsertest

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/cluster/standby"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// fullDisk is a disk of 500 GiB with 100 MiB of free space, which is less than the default watermark leaves.
type fullDisk struct{ mmaplog.FS }

func (fullDisk) Space(string) (free, total int64, _ error) { return 100 << 20, 500 << 30, nil }

func TestOperatorWorksOnAFullDisk(t *testing.T) {
	w := startWork(t)
	w.Stop()
	w.Served = serve(t, w.Dir, strings.TrimPrefix(w.URL, "http://"), func(o *broker.Options) {
		o.Internal.FS, o.Watermark = fullDisk{mmaplog.OS}, broker.AutoWatermark
	})
	b := openTab(t, w.URL)
	b.shows("The disk is full")
	b.fill("Send message", "topic", "payments")
	b.press("dialog", "Send")
	b.until(`dialog.querySelector("[role=alert]").textContent.includes("disk")`)

	b.show("failed?group=cards&each=1")
	b.press("#buttons", "Drop all")
	b.press("dialog", "Drop")
	b.shows("dropped 3 messages")
	b.show("ready?group=cards&q=offset:4") // the leased job may be ready too, because its session has no client
	b.wantJobs(w.Sent[4])
}

// A standby has no console. Its source shows it, and the promoted copy takes over the console's address.
func TestPageFollowsAMoveToTheStandby(t *testing.T) {
	w, dir := startWork(t), testdir.New(t)
	copying := standby.New(standby.Options{
		Engine: broker.Options{Dir: dir, Logger: slog.New(slog.DiscardHandler), Watermark: 100}, Source: "the source",
		Dial: func(ctx context.Context) (*client.Client, error) { return w.Dial(ctx, "standby", "", client.NoLogin) },
	})
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- copying.Run(ctx) }()
	stop := sync.OnceFunc(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	testwait.Until(t, "the standby follows", func() bool {
		answer := httptest.NewRecorder()
		copying.Handler().ServeHTTP(answer, httptest.NewRequest(http.MethodGet, "/readyz", nil))
		return answer.Code == http.StatusOK
	})
	b := openTab(t, w.URL)
	b.shows("standby lag")

	if err := standby.Move(t.Context(), w.Client, protocol.MoveRequest{}); err != nil {
		t.Fatal(err)
	}
	b.show("")
	b.shows("The broker has handed over to its standby")
	b.show("failed?group=cards&each=1")
	b.press("#buttons", "Drop all")
	b.press("dialog", "Drop")
	b.shows("Drop: the broker has handed over to its standby, and accepts no changes")

	stop()
	stopped, err := standby.OpenStopped(dir)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(stopped.Promote(t.Context(), time.Now(), standby.Promotion{}), stopped.Close()); err != nil {
		t.Fatal(err)
	}
	w.Stop()
	w.Served = serve(t, dir, strings.TrimPrefix(w.URL, "http://"))
	b.refresh()
	b.press("#buttons", "Drop all")
	b.press("dialog", "Drop")
	b.shows("dropped 3 messages")
}
