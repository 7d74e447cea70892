package browsertest

import "testing"

func TestActionsThatAreSummedUpTellHowMany(t *testing.T) {
	w := startWork(t)
	for range 300 {
		if err := w.Client.ResumeGroup(t.Context(), "cards"); err != nil {
			t.Fatal(err)
		}
	}
	b := openTab(t, w.URL)
	b.open("actions")
	b.until(`/group resume \(\d+ requests\)/.test(document.body.innerText)`)
}
