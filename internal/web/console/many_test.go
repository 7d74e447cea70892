package console

import (
	"io"
	"net/http"
	"sync"
	"testing"
)

// Browsers share a connection to the broker, which has only a few lists under way.
func TestManyBrowsersAtOnce(t *testing.T) {
	w := startWork(t)
	var browsers sync.WaitGroup
	for range 8 {
		for _, path := range []string{"groups", "group?group=cards", "failed?group=cards", "leases?group=cards", "delayed?topic=payments", "actions"} {
			browsers.Go(func() {
				for range 10 {
					answer, err := http.Get(w.URL + "/api/" + path)
					if err != nil {
						t.Error(err)
						return
					}
					body, _ := io.ReadAll(answer.Body)
					answer.Body.Close()
					if answer.StatusCode != http.StatusOK {
						t.Errorf("%s: %s: %s", path, answer.Status, body)
						return
					}
				}
			})
		}
	}
	browsers.Wait()
}
