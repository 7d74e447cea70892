package console

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func wantResponse(t *testing.T, method, url string, code int, says string) {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), method, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("X-Leasemq-Console", "1")
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if body, _ := io.ReadAll(response.Body); response.StatusCode != code || !strings.Contains(string(body), says) {
		t.Errorf("%s %s: %d %s, want %d and %q", method, url, response.StatusCode, body, code, says)
	}
}

func TestRequestsFailWithoutALeader(t *testing.T) {
	s := serve(t, t.TempDir(), "")
	t.Cleanup(s.Stop)
	missing := consoletest.WatchLeader(s.Console)
	wantResponse(t, "GET", s.Web.URL+"/api/topics", http.StatusOK, "")
	before := s.Console.(*Console).client.Load()

	missing.Store(true)
	for _, request := range []string{"GET topics", "GET leader", "POST login", "POST pause"} {
		method, path, _ := strings.Cut(request, " ")
		wantResponse(t, method, s.Web.URL+"/api/"+path, http.StatusServiceUnavailable, "no leader")
	}
	missing.Store(false)
	wantResponse(t, "GET", s.Web.URL+"/api/leader", http.StatusOK, "")
	wantResponse(t, "GET", s.Web.URL+"/api/topics", http.StatusOK, "")
	if s.Console.(*Console).client.Load() == before {
		t.Error("the console has kept the client of the former leader, which backs off")
	}
}

func TestARequestEndsWhenTheLeaderIsLost(t *testing.T) {
	var missing *atomic.Bool
	c := New(func(ctx context.Context, _ Asker, _ client.Login) (*client.Client, error) {
		missing.Store(true)
		<-ctx.Done()
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			t.Error("the request has waited for its timeout")
		}
		return nil, ctx.Err()
	}, loginlimit.New(slog.New(slog.DiscardHandler)))
	missing = consoletest.WatchLeader(c)
	web := httptest.NewServer(c)
	defer web.Close()
	wantResponse(t, "GET", web.URL+"/api/topics", http.StatusServiceUnavailable, "no leader")
	missing.Store(false)
	wantResponse(t, "POST", web.URL+"/api/pause", http.StatusServiceUnavailable, "may or may not have taken effect")
}
