package client

import (
	"context"
	"math"
	"testing"
	"testing/synctest"
	"time"
)

func TestLossLimitAsksOnlyWhenItsValueIsOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, asked := &Session{ctx: t.Context()}, 0
		l := lossLimit{onAnswer: func() {}, ask: func(context.Context, *Session) (int, error) {
			asked++
			return asked, nil
		}}
		wantAfterRefresh := func(when string, want int) {
			l.refresh(time.Now(), s)
			synctest.Wait()
			if got := l.known(); got != want {
				t.Errorf("%s, the limit is that of answer %d, want %d", when, got, want)
			}
		}
		l.learn(t.Context(), s)
		wantAfterRefresh("at first", 1)
		time.Sleep(lossLimitMaxAge)
		wantAfterRefresh("when it is old", 2)
		wantAfterRefresh("just after that", 2)
		l.expire()
		wantAfterRefresh("after expire", 3)
	})
}

func TestLossLimitAfterAFailedRequest(t *testing.T) {
	refusal := &StatusError{Status: StatusNotAllowed}
	for name, c := range map[string]struct {
		before, want int
		err          error
	}{
		"no answer":                 {0, 0, context.DeadlineExceeded},
		"a refusal":                 {0, math.MaxInt, refusal},
		"a refusal after an answer": {2, 2, refusal},
	} {
		l := lossLimit{onAnswer: func() {}, ask: func(context.Context, *Session) (int, error) { return 0, c.err }}
		l.losses.Store(int64(c.before))
		l.learn(t.Context(), nil)
		if got := l.known(); got != c.want {
			t.Errorf("%s: the limit is %d, want %d", name, got, c.want)
		}
	}
}
