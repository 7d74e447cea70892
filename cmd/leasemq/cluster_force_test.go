package main

import (
	"net/http/httptest"
	"testing"

	"github.com/leasemq/leasemq/client"
)

func TestAnAnswerInHTTPDoesNotProveThatNoLeaderRuns(t *testing.T) {
	t.Parallel()
	console := httptest.NewServer(nil)
	defer console.Close()
	_, err := client.Dial(t.Context(), console.Listener.Addr().String(), client.Options{})
	if err == nil || noAnswer(err) {
		t.Errorf("got %v, want an error that counts as an answer", err)
	}
}
