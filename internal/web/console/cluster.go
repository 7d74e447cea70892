package console

import (
	"context"
	"net/url"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/summary"
)

type nodeRow struct {
	Name       string   `json:"name"`
	Addr       string   `json:"addr"`
	Role       string   `json:"role"`
	Term       count    `json:"term"`
	Position   count    `json:"position"`
	LagBytes   count    `json:"lag_bytes"`
	LagS       float64  `json:"lag_s"`
	SilentS    float64  `json:"silent_s"`
	ClockSkewS float64  `json:"clock_skew_s"`
	Version    string   `json:"version"`
	Problems   []string `json:"problems"`
}

// cluster lists the nodes as the leader sees them. A single broker has none.
func cluster(ctx context.Context, broker *client.Client, _ url.Values) (any, error) {
	s, err := admin.Cluster(ctx, broker)
	if err != nil {
		return nil, err
	}
	nodes := make([]nodeRow, len(s.Members))
	for i, m := range s.Members {
		nodes[i] = nodeRow{
			Name: m.Name, Addr: m.Addr, Role: m.Role.String(), Term: count(m.Term), Position: count(m.Position),
			LagBytes: count(m.LagBytes), LagS: m.Lag.Seconds(), SilentS: m.Silent.Seconds(),
			ClockSkewS: m.ClockSkew.Seconds(), Version: m.Version, Problems: summary.MemberProblems(m),
		}
	}
	return map[string]any{
		"nodes": nodes, "leader_changes": count(s.LeaderChanges), "commit_time_s": s.CommitTime.Seconds(),
	}, nil
}
