package task_test

import (
	"context"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/client/task"
)

// withoutSchedule has the task of cleanupMux, without its schedule.
func withoutSchedule(topic string) *task.Mux {
	var mux task.Mux
	task.Handle(&mux, task.New[task.None]("cleanup", task.Topic(topic)), doNothing)
	return &mux
}

func (b *testBroker) wantSchedulesLater(want ...string) {
	b.t.Helper()
	time.Sleep(time.Minute)
	b.wantSchedules(want...)
}

func TestARemovedScheduleIsDeletedAfterTheDeployAndReturnsWithARollback(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		stopOld := b.deploy(cleanupMux("a", nil))
		stopNew := b.deploy(withoutSchedule("a"))
		b.wantSchedulesLater("cleanup on a")
		stopOld()
		b.wantSchedulesLater()
		var logged bool
		for a, err := range admin.Actions(t.Context(), b.client, admin.ActionFilter{}) {
			check(t, err)
			logged = logged || a.Name == "schedule delete" && strings.HasPrefix(a.Details, "cleanup")
		}
		if !logged {
			t.Error("the action log lacks the deletion")
		}

		b.deploy(cleanupMux("a", nil))
		b.wantSchedulesLater("cleanup on a")
		stopNew()
		b.wantSchedulesLater("cleanup on a")
	})
}

func TestAScheduleStaysWithoutProofThatItsTaskHasRemovedIt(t *testing.T) {
	for name, run := range map[string]func(*testing.T, *testBroker){
		"no worker":                 func(*testing.T, *testBroker) {},
		"the task on another topic": func(_ *testing.T, b *testBroker) { b.deploy(withoutSchedule("b")) },
		"a pause": func(t *testing.T, b *testBroker) {
			_, err := admin.PauseSchedule(t.Context(), b.client, "cleanup")
			check(t, err)
			b.deploy(withoutSchedule("a"))
		},
		"an operator's schedule": func(t *testing.T, b *testBroker) {
			own := b.schedules()[0].Schedule
			_, err := b.client.PutSchedule(t.Context(), own, client.PutScheduleOptions{})
			check(t, err)
			b.deploy(withoutSchedule("a"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withBroker(t, func(t *testing.T, b *testBroker) {
				b.deploy(cleanupMux("a", nil))()
				run(t, b)
				b.wantSchedulesLater("cleanup on a")
			})
		})
	}
}

func everyMux(interval time.Duration) *task.Mux {
	var mux task.Mux
	task.Handle(&mux, task.New[task.None]("cleanup", task.Topic("a"), task.Every(interval)), doNothing)
	return &mux
}

func TestARemovedScheduleThatTicksEverySecondIsDeleted(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.deploy(everyMux(time.Second))()
		b.deploy(withoutSchedule("a"))
		b.wantSchedulesLater()
	})
}

func TestATickIsNotLostWhileTheOnlyWorkerWithTheScheduleRestarts(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.deploy(withoutSchedule("a"))
		b.deploy(everyMux(10 * time.Minute))()
		time.Sleep(10 * time.Minute)
		b.wantSchedules()
		b.deploy(everyMux(10 * time.Minute))
		if sent := b.schedules()[0].Sent; sent != 1 {
			t.Errorf("the schedule has sent %d ticks", sent)
		}
	})
}

func TestAWorkerThatWasCutOffPutsItsScheduleAgain(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		var isCut atomic.Bool
		var conn atomic.Pointer[net.Conn]
		dial := func(ctx context.Context, addr string) (net.Conn, error) {
			if isCut.Load() {
				return nil, os.ErrDeadlineExceeded
			}
			c, err := b.server.Dial(ctx, addr)
			conn.Store(&c)
			return c, err
		}
		far := &testBroker{t: t}
		var err error
		far.client, err = client.Dial(t.Context(), "broker", client.Options{Dialer: dial, Logger: slog.New(slog.DiscardHandler)})
		check(t, err)
		t.Cleanup(func() { far.client.Close() })
		far.deploy(cleanupMux("a", nil))
		b.deploy(withoutSchedule("a"))

		isCut.Store(true)
		(*conn.Load()).Close()
		b.wantSchedulesLater()
		isCut.Store(false)
		b.wantSchedulesLater("cleanup on a")
	})
}
