package inspect

import (
	"fmt"
	"strings"

	"github.com/leasemq/leasemq/mmaplog"
)

// Finding describes one problem that Verify found, and its location. Notes have the same form.
type Finding struct {
	What     string `json:"what"`
	File     string `json:"file,omitempty"`
	Offset   int64  `json:"offset"`             // byte offset in File
	Position uint64 `json:"position,omitempty"` // position in the log, or 0 if none applies
}

func (f Finding) String() string {
	var b strings.Builder
	if f.File != "" {
		fmt.Fprintf(&b, "%s, byte %d", f.File, f.Offset)
		if f.Position != 0 {
			fmt.Fprintf(&b, " (position %d)", f.Position)
		}
		b.WriteString(": ")
	}
	b.WriteString(f.What)
	return b.String()
}

// maxFindings is the maximum number of findings, and of notes, that a report lists. Further ones are only counted.
const maxFindings = 1000

// Report is what Verify found and counted.
type Report struct {
	Dir             string    `json:"dir"`
	Good            bool      `json:"good"` // true if there are no findings
	Findings        []Finding `json:"findings"`
	Notes           []Finding `json:"notes"`
	FindingsLeftOff int       `json:"findings_left_off,omitempty"`
	NotesLeftOff    int       `json:"notes_left_off,omitempty"`

	// Damaged names the messages of the damaged records in Findings, as far as the queue index and the snapshots know
	// them.
	Damaged        []DamagedMessage `json:"damaged,omitempty"`
	DamagedLeftOff int              `json:"damaged_left_off,omitempty"`

	Segments      int              `json:"segments"`
	SegmentBytes  int64            `json:"segment_bytes"`
	First         uint64           `json:"first"` // position of the first record, or 0 if there is no segment
	End           uint64           `json:"end"`   // position after the last valid record
	HowItEnds     string           `json:"how_it_ends"`
	Records       int64            `json:"records"`
	RecordsByType map[string]int64 `json:"records_by_type"`
	Bytes         int64            `json:"bytes"`    // total size of the records
	Messages      uint64           `json:"messages"` // messages that the queues hold now
	Topics        int              `json:"topics"`
	Queues        int              `json:"queues"`
	IndexEntries  uint64           `json:"index_entries"` // number of index entries that were compared
	Snapshots     []SnapshotInfo   `json:"snapshots"`     // newest first
	Aside         []string         `json:"aside"`         // segment and snapshot files that were moved aside
}

// SnapshotInfo describes one snapshot.
type SnapshotInfo struct {
	Position uint64 `json:"position"`
	Path     string `json:"path"`
	Rows     uint64 `json:"rows"`
	Good     bool   `json:"good"` // the snapshot is fully readable and matches the log
}

func newReport(dir string) *Report {
	return &Report{Dir: dir, Findings: []Finding{}, Notes: []Finding{}, RecordsByType: map[string]int64{}, Snapshots: []SnapshotInfo{}, Aside: []string{}}
}

// full reports whether further findings would only be counted, not listed.
func (r *Report) full() bool { return len(r.Findings) >= maxFindings }

func (r *Report) find(f Finding) {
	if r.full() {
		r.FindingsLeftOff++
		return
	}
	r.Findings = append(r.Findings, f)
}

func (r *Report) note(f Finding) {
	if len(r.Notes) >= maxFindings {
		r.NotesLeftOff++
		return
	}
	r.Notes = append(r.Notes, f)
}

// damageFinding converts damage in the log to a finding.
func damageFinding(d *mmaplog.DamageError, t *mmaplog.Tail) Finding {
	what := "the log is damaged: " + d.What
	if d.Promise != 0 {
		who := "later record"
		if d.Snapshot {
			who = "snapshot"
		}
		what += fmt.Sprintf("; a %s promises that everything below position %d was durable", who, d.Promise)
	}
	return Finding{What: fmt.Sprintf("%s; %d good records of %d bytes follow it", what, t.BehindRecords, t.BehindBytes),
		File: d.File, Offset: d.Offset, Position: d.Position}
}
