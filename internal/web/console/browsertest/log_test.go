package browsertest

import (
	"testing"

	"github.com/leasemq/leasemq/client/admin"
)

func TestActionsThatAreSummedUpTellHowMany(t *testing.T) {
	w := startWork(t)
	for range 300 {
		if err := admin.ResumeGroup(t.Context(), w.Client, "cards"); err != nil {
			t.Fatal(err)
		}
	}
	b := openTab(t, w.URL)
	b.open("actions")
	b.until(`/group resume \(\d+ requests\)/.test(document.body.innerText)`)
}
