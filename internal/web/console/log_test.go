package console

import "testing"

func TestActionsThatAreSummedUpTellHowMany(t *testing.T) {
	w := startWork(t)
	for range 300 {
		if err := w.client.ResumeGroup(t.Context(), "cards"); err != nil {
			t.Fatal(err)
		}
	}
	b := openTab(t, w.url)
	b.open("actions")
	b.until(`/group resume \(\d+ requests\)/.test(document.body.innerText)`)
}
