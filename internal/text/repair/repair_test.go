package repair

import "testing"

func TestTheAdviceOfStoredErrorsIsRead(t *testing.T) {
	for storedError, want := range map[string]Advice{
		"card declined": {},
		"card declined; resume the job with dlq retry":                                       {Retry: true},
		`card declined; step "pay" failed: resume the job with dlq retry --from-step "pay"`:  {Retry: true, FromStep: true},
		"finish the job by hand, or use dlq retry --from-step":                               {Retry: true, FromStep: true},
		"not a number; send the signal again, and resume the job with dlq retry":             {Retry: true, SignalAgain: true},
		"a child is dead; repair the child 07 first, and then resume the job with dlq retry": {Retry: true, ChildFirst: true},
		`late; dlq retry keeps the timeout of step "ok": to wait again, add --from-step`:     {},
	} {
		if got := Read(storedError); got != want {
			t.Errorf("%s: got %+v, want %+v", storedError, got, want)
		}
	}
}
