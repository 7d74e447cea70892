package main

import (
	"fmt"
	"io"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
)

// shownResultBytes is the maximum number of bytes of a result that "message show" prints as text.
const shownResultBytes = 4 << 10

// showLastRun prints what the broker knows of the time, the duration and the worker of a job that has ended.
func showLastRun(w io.Writer, group string, job *client.JobView) {
	if job.Ending == "" || job.EndedAt.IsZero() && job.Ran == 0 && job.ConsumerID == "" {
		return
	}
	fmt.Fprintf(w, "\nend in %s\n", group)
	if !job.EndedAt.IsZero() {
		fmt.Fprintf(w, "ended\t%s\n", job.EndedAt.Format(time.DateTime))
	}
	if job.Ran > 0 {
		fmt.Fprintf(w, "ran\t%s\n", ranFor(job.Ran))
	}
	if job.ConsumerID != "" {
		fmt.Fprintf(w, "consumer\t%s\n", escaped(job.ConsumerID))
	}
}

// showResult prints the result of a job in a group, or why it is not available. It prints nothing if there is none.
func showResult(w io.Writer, group string, job *client.JobView) {
	if !job.HasResult && job.ResultLost == "" {
		return
	}
	fmt.Fprintf(w, "\nresult of %s", group)
	if job.State != "" && job.Ending == "" {
		fmt.Fprint(w, ", from before the group's reset")
	}
	fmt.Fprintln(w)
	switch n := len(job.Result); {
	case !job.HasResult:
		fmt.Fprintf(w, "(not available: %s)\n", escaped(job.ResultLost))
	case n == 0:
		fmt.Fprintln(w, "(empty)")
	case !utf8.Valid(job.Result):
		fmt.Fprintln(w, beginningOf(job.Result))
	case n > shownResultBytes:
		showIndented(w, strings.ToValidUTF8(string(job.Result[:shownResultBytes]), ""))
		fmt.Fprintf(w, "... (%d bytes; -o json has all)\n", n)
	default:
		showIndented(w, string(job.Result))
	}
}
