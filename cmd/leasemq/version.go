package main

import (
	"context"
	"fmt"
	"io"
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"

	project "github.com/leasemq/leasemq"
	"github.com/leasemq/leasemq/internal/cluster/replica"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

type versionInfo struct {
	Version  string `json:"version"`
	Protocol int    `json:"protocol"`
	Go       string `json:"go"`
	Platform string `json:"platform"`
	Commit   string `json:"commit,omitempty"`   // empty if unknown, as after 'go install PATH@VERSION'
	Modified bool   `json:"modified,omitempty"` // the working tree differed from Commit

	LogFormat      formatInfo `json:"log_format"`
	SnapshotFormat formatInfo `json:"snapshot_format"`
	ClusterFormat  formatInfo `json:"cluster_format"` // a cluster writes the newest once all its nodes can read it
}

// formatInfo gives the versions of a file format that this binary reads: ReadsFrom to Writes. It writes the newest.
type formatInfo struct {
	ReadsFrom int `json:"reads_from"`
	Writes    int `json:"writes"`
}

func formatOf(reads, writes int) formatInfo { return formatInfo{reads, writes} }

func (f formatInfo) String() string {
	return fmt.Sprintf("writes version %d, reads %d to %d", f.Writes, f.ReadsFrom, f.Writes)
}

func versionNow() versionInfo {
	commit, modified := builtFrom()
	return versionInfo{
		version(), int(protocol.NewestVersion), runtime.Version(), runtime.GOOS + "/" + runtime.GOARCH,
		commit, modified, formatOf(mmaplog.Formats()), formatOf(snapshot.Formats()), formatOf(replica.Formats()),
	}
}

func (v versionInfo) String() string {
	text := fmt.Sprintf("leasemq %s, protocol %d, %s, %s", v.Version, v.Protocol, v.Go, v.Platform)
	if v.Commit != "" {
		text += "\ncommit " + v.Commit
	}
	if v.Modified {
		text += " with uncommitted changes"
	}
	return text + fmt.Sprintf("\nlog: %v\nsnapshots: %v\nin a cluster: %v", v.LogFormat, v.SnapshotFormat, v.ClusterFormat)
}

func (a *app) versionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the versions of the binary, the protocol and the file formats",
		Args:  noArguments,
		RunE: a.does(func(context.Context, []string) error {
			v := versionNow()
			return a.print(v, func(w io.Writer) { fmt.Fprintln(w, v) })
		}),
	}
}

func version() string { return project.Version() }

// builtFrom returns the commit from the build information, or "" if it is unknown, and whether the working tree had
// changes.
func builtFrom() (commit string, changed bool) {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "", false
	}
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			commit = s.Value
		case "vcs.modified":
			changed = s.Value == "true"
		}
	}
	return commit, changed
}
