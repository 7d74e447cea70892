package top

import (
	"fmt"
	"strings"
	"time"

	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/text/plaintext"
)

// clusterLine returns a line about the cluster, or nothing for a single broker. Problems replace the numbers.
func (w *Work) clusterLine() []string {
	c := w.Look.Cluster
	if c == nil || len(c.Members) == 0 {
		return nil
	}
	var problems []string
	var lag time.Duration
	for _, m := range c.Members {
		if list := summary.MemberProblems(m); len(list) > 0 {
			problems = append(problems, plaintext.Escape(m.Name)+": "+strings.Join(list, ", "))
		}
		lag = max(lag, m.Lag)
	}
	line := fmt.Sprintf(" cluster: %s, leader %s", counted(len(c.Members), "node"), plaintext.Escape(c.Leader().Name))
	if len(problems) > 0 {
		return []string{bad.Render(line + "; " + strings.Join(problems, "; "))}
	}
	return []string{fmt.Sprintf("%s, lag %v, commit %v, leader changes %d",
		line, lag, c.CommitTime.Round(10*time.Microsecond), c.LeaderChanges)}
}
