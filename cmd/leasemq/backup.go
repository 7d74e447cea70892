package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/admin/inspect"
	"github.com/leasemq/leasemq/internal/text/timetext"
)

// backupLine is the JSON result of a backup, a verification or a restore.
type backupLine struct {
	Time     time.Time `json:"time"` // the backup has everything confirmed before this time
	Position uint64    `json:"position"`
	Files    int       `json:"files"`
	Bytes    int64     `json:"bytes"`
	Copied   int64     `json:"copied_bytes"`
	TookS    float64   `json:"took_s"`
	// Damage lists the places of the broker's log of which the backup has no good copy.
	Damage []backup.Damage `json:"damage,omitempty"`
}

func backupLineOf(m *backup.Manifest, copied int64, began time.Time) backupLine {
	return backupLine{m.Time, m.Position, len(m.Files), m.Bytes(), copied, timetext.Seconds(time.Since(began).Round(time.Millisecond)), nil}
}

func (a *app) backupCommand() *cobra.Command {
	var rate byteSize
	var check bool
	c := &cobra.Command{
		Use:   "backup DIR|-",
		Short: "Copy all data of a running broker to a directory, or to standard output",
		Long: `Copies the log, the snapshots and the receipt key of a running broker, which may be on another
machine. The backup contains everything that the broker had confirmed when the command started. The
broker keeps serving clients during the backup.

A backup to an existing backup directory is incremental: it copies new data and removes files that
the broker has deleted. The previous backup stays valid until the new one is complete, and an
interrupted backup resumes where it stopped. Files that were modified after they were copied are
verified against their checksums, and copied again if they are damaged; --check verifies all files.
The command refuses to overwrite a backup that holds newer data than the broker.

The command checks every record that it copies. A damaged one is taken from another node of the
cluster or from the previous backup. If neither has it, the command prints a warning. It fails, and
keeps the previous backup, if the damage would prevent a restore.

With -, the command writes a tar stream to standard output:

  leasemq backup - | zstd | ssh desk-2 'cat > leasemq.tar.zst'

'leasemq restore' creates a data directory from either form. A backup contains all messages and the
receipt key, so protect it like the broker's own disk. If the broker has users, the command needs
the right "follow *" or "manage *".`,
		Example: `  leasemq backup /backup/leasemq
  leasemq backup verify /backup/leasemq
  leasemq restore /backup/leasemq --data /var/lib/leasemq`,
		Args: onePath("a directory or - for standard output"),
		PreRunE: func(c *cobra.Command, args []string) error {
			if args[0] == "-" && isTerminal(a.stdout) {
				return usageError{errors.New(
					"refusing to write a tar stream to a terminal: redirect it to a file or a program")}
			}
			if args[0] == "-" && check {
				return usageError{errors.New("--check is for a directory: a stream is always copied whole")}
			}
			if c.Flags().Changed("rate") && rate < 64<<10 {
				return usageError{errors.New("--rate: the minimum is 64KiB per second")}
			}
			return nil
		},
		RunE: a.connects(func(ctx context.Context, c *client.Client, args []string) error {
			return a.backUp(ctx, c, args[0], int64(rate), check)
		}),
	}
	c.Flags().Var(&rate, "rate", "maximum bytes per second to read from the broker (default: no limit)")
	c.Flags().BoolVar(&check, "check", false, "verify every file in the directory, and copy damaged files again")
	c.AddCommand(a.backupVerify())
	return c
}

func (a *app) backUp(ctx context.Context, c *client.Client, to string, rate int64, check bool) error {
	began := time.Now()
	o := backup.Options{By: version(), Rate: rate, Check: check, Within: a.timeout, Progress: a.copyProgress("copied")}
	if to == "-" {
		r, err := backup.ToStream(ctx, c, a.stdout, o)
		if err == nil {
			a.warnOfDamage(r)
			a.note("backup of %s: %d files, %s", shownMoment(r.Time), len(r.Files), shownBytes(r.Bytes()))
		}
		return err
	}
	r, err := backup.ToDirectory(ctx, c, to, o)
	if errors.Is(err, backup.ErrNotEmpty) {
		return usageError{err}
	}
	if err != nil {
		return err
	}
	for _, name := range r.Damaged {
		a.note("leasemq: %s in %s was damaged or missing, and is replaced", name, to)
	}
	a.warnOfDamage(r)
	line := backupLineOf(r.Manifest, r.Copied, began)
	line.Damage = r.Lost
	return a.print(line, func(w io.Writer) {
		fmt.Fprintf(w, "backup of %s in %s: %d files, %s, of which %s were copied in %v\n",
			shownMoment(line.Time), to, line.Files, shownBytes(line.Bytes), shownBytes(line.Copied), time.Since(began).Round(100*time.Millisecond))
	})
}

// warnOfDamage reports the records that a successful backup lacks, or has not checked.
func (a *app) warnOfDamage(r *backup.Report) {
	if r.Unchecked {
		a.note("leasemq: warning: the broker writes a newer data format, so its records were copied without a check. " +
			"Run the backup with the broker's version of leasemq")
	}
	const mostLines = 10
	lost := r.Lost
	for _, d := range lost[:min(len(lost), mostLines)] {
		a.note("leasemq: warning: the broker's %s is damaged: %d bytes from byte %d on have no valid record", d.File, d.Bytes, d.Offset)
	}
	if len(lost) > 0 {
		a.note("leasemq: warning: the backup can be restored, but lacks the messages and results in %s. Check the broker's disk",
			counted(len(lost), "damaged place"))
	}
}

func (a *app) backupVerify() *cobra.Command {
	return &cobra.Command{
		Use:   "verify DIR",
		Short: "Verify the checksums and records of a backup",
		Long: `Verifies every file of a backup against its checksum, and then checks each record as 'leasemq log
verify' does. It therefore also finds data that was already damaged on the broker's disk. The
command needs no broker.

The exit code is 0 if the backup is good, 1 if it is damaged, and 2 if it could not be checked.`,
		Args: onePath("the directory of a backup"),
		RunE: a.does(func(ctx context.Context, args []string) error {
			began, dir := time.Now(), args[0]
			if dir == "-" || isFile(dir) {
				return usageError{errors.New("the directory of a backup is needed. To check a stream, restore it: " +
					"'zstd -dc FILE | leasemq restore - --data DIR' compares all checksums")}
			}
			if _, err := os.Stat(dir); err != nil {
				return usageError{err}
			}
			var report *inspect.Report
			errFindings := errors.New("see 'leasemq log verify --help'")
			m, err := backup.VerifyWith(ctx, dir, a.copyProgress("read"), func(m *backup.Manifest) (err error) {
				if report, err = inspect.VerifyBackup(ctx, dir, m.Names()); err == nil && len(report.Findings) > 0 {
					err = fmt.Errorf("%s in %s; %w", counted(len(report.Findings)+report.FindingsLeftOff, "finding"), dir, errFindings)
				}
				return err
			})
			if errors.Is(err, errFindings) {
				for _, f := range report.Findings {
					a.note("FINDING %s", f)
				}
			}
			if err != nil {
				return err
			}
			return a.print(backupLineOf(m, 0, began), func(w io.Writer) {
				fmt.Fprintf(w, "backup of %s in %s is good: %d files, %s, %s\n", shownMoment(m.Time), dir, len(m.Files), shownBytes(m.Bytes()), counted(report.Records, "record"))
			})
		}),
	}
}

// isFile reports whether path exists and is not a directory.
func isFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && !info.IsDir()
}

func (a *app) restoreCommand() *cobra.Command {
	var data string
	var newIdentity, replaceOriginal bool
	c := &cobra.Command{
		Use:   "restore FROM|-",
		Short: "Create a data directory from a backup",
		Long: `Copies a backup into a new data directory on this machine. FROM is a backup directory, or - for a
tar stream on standard input. The data directory must be empty or must not exist. The command needs
no broker. It verifies all checksums before it moves the files into place, and a broker refuses to
start on an unfinished restore.

Stop the original broker before you start the restored one, or both will deliver the same jobs.
Changes made after the backup are lost: messages sent since then are missing, and jobs done since
then are delivered again.

For a copy that runs beside the original, such as a test system, pass --new-identity. Otherwise the
original's clients cannot tell the two apart, and send to the copy if one of their addresses leads to
it. The copy still has the original's jobs, schedules and users.

If the backup knows of a standby or another site, a copy with the original's identity can stop
production. The command then needs either --new-identity or --replace-original. Both flags work
with every backup, so give a script the one that it means.`,
		Example: `  leasemq restore /backup/leasemq --data /var/lib/leasemq
  leasemq restore /backup/leasemq --config /etc/leasemq/leasemq.yaml --replace-original
  leasemq restore /backup/leasemq --data test-data --new-identity
  zstd -dc leasemq.tar.zst | leasemq restore - --data /var/lib/leasemq`,
		Args: onePath("a directory with a backup or - for standard input"),
		RunE: a.does(func(ctx context.Context, args []string) error {
			switch {
			case newIdentity:
				return a.restore(ctx, args[0], data, backup.NewIdentity)
			case replaceOriginal:
				return a.restore(ctx, args[0], data, backup.ReplaceOriginal)
			}
			return a.restore(ctx, args[0], data)
		}),
	}
	c.Flags().StringVar(&data, "data", "", "`DIR` to restore into")
	c.Flags().BoolVar(&newIdentity, "new-identity", false, "the copy runs beside the original, and clients treat it as another cluster")
	c.Flags().BoolVar(&replaceOriginal, "replace-original", false, "the copy takes the place of the original, and keeps its identity")
	c.MarkFlagsMutuallyExclusive("new-identity", "replace-original")
	a.dataFromConfig(c, &data)
	c.MarkFlagsOneRequired("data", "config")
	return c
}

func (a *app) restore(ctx context.Context, from, data string, options ...backup.RestoreOption) error {
	if data == "" {
		return usageError{errors.New("--data needs a value")}
	}
	if from != "-" && isFile(from) {
		return usageError{fmt.Errorf("%s is a file, and a stream is read from standard input: 'zstd -dc %[1]s | leasemq restore - --data %[2]s', "+
			"or if it is not compressed 'leasemq restore - --data %[2]s < %[1]s'", from, data)}
	}
	began := time.Now()
	var m *backup.Manifest
	var err error
	if from == "-" {
		if isTerminal(a.stdin) {
			return usageError{errors.New("there is no stream on standard input: 'leasemq backup -' makes one")}
		}
		m, err = backup.FromStream(ctx, a.stdin, data, a.copyProgress("restored"), options...)
	} else {
		m, err = backup.FromDirectory(ctx, from, data, a.copyProgress("restored"), options...)
	}
	if errors.Is(err, backup.ErrNotEmpty) {
		return usageError{err}
	}
	if errors.Is(err, backup.ErrKnowsSites) {
		command := "leasemq restore " + shellWord(from) + " --data " + shellWord(data)
		if from == "-" { // the stream must be sent again
			command = "zstd -dc FILE | " + command
		}
		return usageError{fmt.Errorf("nothing was restored: %w. "+
			"If the copy replaces the original, which is lost or stopped for good, run: %s --replace-original. "+
			"If it runs beside the original, as a test system does, run: %[2]s --new-identity",
			err, command)}
	}
	if err != nil {
		return fmt.Errorf("nothing was restored: %w", err)
	}
	if site := backup.ReadSite(ctx, data); site.HasMoved() && !slices.Contains(options, backup.NewIdentity) {
		a.note("leasemq: warning: the restored broker will refuse changes, as its original did: %s", escaped(site.WhyStopped()))
	}
	return a.print(backupLineOf(m, m.Bytes(), began), func(w io.Writer) {
		fmt.Fprintf(w, "restored the backup of %s to %s: %d files, %s\n", shownMoment(m.Time), data, len(m.Files), shownBytes(m.Bytes()))
		fmt.Fprintf(w, "to start: leasemq broker --data %s\n", data)
	})
}

// copyProgress returns a callback that prints the bytes processed every progressInterval. It returns nil if standard
// error is not a terminal.
func (a *app) copyProgress(what string) func(backup.Progress) {
	if !isTerminal(a.stderr) {
		return nil
	}
	told := time.Now()
	return func(p backup.Progress) {
		if time.Since(told) < progressInterval {
			return
		}
		told = time.Now()
		if p.AllBytes == 0 {
			a.note("%s %s", what, shownBytes(p.Bytes))
			return
		}
		a.note("%s %s of %s", what, shownBytes(p.Bytes), shownBytes(p.AllBytes))
	}
}

// shownBytes formats a size with a binary unit, as in "1.5 MiB".
func shownBytes(n int64) string {
	unit, value := 0, float64(n)
	for value >= 1024 && unit < len(sizeUnits)-1 {
		unit, value = unit+1, value/1024
	}
	if unit == 0 {
		return fmt.Sprintf("%d bytes", n)
	}
	return fmt.Sprintf("%.1f %ciB", value, sizeUnits[unit]-'a'+'A')
}
