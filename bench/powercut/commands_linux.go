package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/leasemq/leasemq/bench/powercut/internal/disk"
)

// A request is a command that changes a running broker. The query must show its effect after a cut, and not before the
// command. The effect is that the output matches a pattern or, if the pattern begins with "!", that it does not.
type request struct{ command, query, effect string }

// The words of a command are separated by spaces, and "_" stands for a space within a word.
var requests = []request{
	{"topic create orders", "export", "orders"},
	{"topic update orders --queues 17", "export", "queues: 17"},
	{"group create billing --topic orders", "export", "billing"},
	{"group update billing --max-failures 1", "export", `max-failures: 1\n`},
	{"group key billing acme --running 3", "group keys billing", "acme"},
	{"group pause billing", "group list", "PAUSED"},
	{"group resume billing", "group list", "!PAUSED"},
	{"apply manifest.yaml", "export", "applied"},
	{"send --topic orders --tag paid first", "peek --topic orders", "first"},
	{"group filter billing --topic orders --tag paid", "export", `tags: \[paid`},
	{"work --topic orders --group billing --tag paid --until-empty -- /bin/false", "dlq list --group billing", "exit status"},
	{"dlq retry --group billing --everything", "dlq list --group billing", "!exit status"},
	{"pop --topic orders --group billing --tag paid", "group list", noOpenJob},
	{"group reset billing --to earliest --yes", "group list", "!" + noOpenJob},
	{"message cancel --group billing --tag paid --yes", "group list", noOpenJob},
	{"send --topic orders --tag later --delay 1h second", "delay list --topic orders", "1 of 1 delayed"},
	{"delay recall --topic orders --tag later --yes", "delay list --topic orders", "!1 of 1 delayed"},
	{"topic purge orders --yes", "peek --topic orders", "!first"},
	{"schedule put nightly --topic orders --every 24h third", "export", "nightly"},
	{"schedule run nightly", "peek --topic orders", "third"},
	{"schedule pause nightly", "schedule list", "paused"},
	{"schedule delete nightly", "schedule list", "!nightly"},
	{"group delete billing --yes", "export", "!billing"},
	{"topic delete orders --yes", "export", "!orders"},
	{"user add admin --password-file old --yes", "export", "admin"},
	{"user add alice --password-file old --allow look_*", "export", "alice"},
	{"user update alice --allow send_topic:mail", "export", "mail"},
	{"user delete alice", "export", "!alice"},
	{"user passwd --password-file new", "topic list", "password"},
}

// noOpenJob matches a row of "group list" without leased, retrying, ready or open jobs.
const noOpenJob = `billing +\d+( +0){4}`

// inputs are the files that the requests read.
var inputs = map[string]string{
	"manifest.yaml": "topics:\n  applied: {}\n",
	"old":           "the old password",
	"new":           "the new password",
	"messages":      randomLines(1000),
}

// randomLines returns n lines of about 400 bytes that do not compress, so that they fill several segments.
func randomLines(n int) string {
	var lines strings.Builder
	for range n {
		for range 15 {
			lines.WriteString(rand.Text())
		}
		lines.WriteByte('\n')
	}
	return lines.String()
}

func words(command string) []string {
	args := strings.Fields(command)
	for i := range args {
		args[i] = strings.ReplaceAll(args[i], "_", " ")
	}
	return args
}

// runCommands cuts the power at the exit of each command that writes. The broker uses disk 0. Commands write their files
// to disk 1, where no flush of the broker can make them durable.
func (s *series) runCommands(ctx context.Context, fileSystem string) (summary string, err error) {
	err = cmp.Or(s.configure(1, "--segment-size", "64KiB"), s.format(fileSystem, 2))
	for name, content := range inputs {
		err = cmp.Or(err, os.WriteFile(filepath.Join(s.dir, name), []byte(content), 0o600))
	}
	s.env = append(s.env, "LEASEMQ_USER=admin", "LEASEMQ_PASSWORD_FILE=old")
	for _, check := range []func(context.Context) error{
		s.checkFirstStart, s.checkBackup, s.checkRestore, s.checkRepair, s.checkCert, s.checkRequests,
	} {
		if err == nil {
			err = check(ctx)
		}
	}
	return "every command's work survived", err
}

// holdBeforeExit holds the disks when the trap springs, or else when the process has ended with success.
func (s *series) holdBeforeExit(ctx context.Context, p *process, trap disk.Trap) (finished bool, err error) {
	held, err := s.arm(trap)
	if err != nil {
		return false, err
	}
	err = await(ctx, p.String(), held, p)
	select {
	case <-p.done:
		if p.exitCode() == 0 {
			return true, s.hold()
		}
	default:
	}
	return false, err
}

// cutWithin cuts the power at one of the first n requests that a command makes of a disk, or at the command's exit.
func (s *series) cutWithin(ctx context.Context, target, n int, args ...string) error {
	p, err := s.start(s.log, s.env, args...)
	if err != nil {
		return err
	}
	if _, err := s.holdBeforeExit(ctx, p, disk.Trap{Disk: target, Skip: s.random.IntN(n)}); err != nil {
		return err
	}
	return s.cut("in-command")
}

// cutAtExit runs a command and cuts the power. The files on the target disk must be as the command left them,
// except for index files that the command has not written.
func (s *series) cutAtExit(ctx context.Context, target int, args ...string) error {
	initial, err := describeFiles(s.path(target))
	if err != nil {
		return err
	}
	if _, err := s.leasemq(ctx, args...); err != nil {
		return err
	}
	before, err := describeFiles(s.path(target))
	if err = cmp.Or(err, s.cut("command-exit")); err != nil {
		return err
	}
	after, err := describeFiles(s.path(target))
	if err != nil {
		return err
	}
	names := maps.Clone(before)
	maps.Copy(names, after)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		// A leader that hands over at shutdown does not flush its index, which the next start repairs from the log.
		if strings.HasSuffix(name, ".cq") && initial[name] == before[name] && initial[name] != "" {
			continue
		}
		if before[name] != after[name] {
			err = errors.Join(err, fmt.Errorf("%s was %s, and is %s", name, cmp.Or(before[name], "absent"), cmp.Or(after[name], "absent")))
		}
	}
	if err != nil {
		return fmt.Errorf("a cut after leasemq %s changed files:\n%w", strings.Join(args, " "), err)
	}
	return nil
}

// describeFiles returns the mode, owner and contents of everything below root, except lock files.
func describeFiles(root string) (map[string]string, error) {
	files := map[string]string{}
	return files, filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
		if err != nil || info.Name() == "LOCK" {
			return err
		}
		owner := info.Sys().(*syscall.Stat_t)
		text := fmt.Sprintf("%v %d:%d", info.Mode(), owner.Uid, owner.Gid)
		if info.Mode().IsRegular() {
			var content []byte
			content, err = os.ReadFile(path)
			text += fmt.Sprintf(" with %d bytes and hash %.4x", len(content), sha256.Sum256(content))
		}
		files[strings.TrimPrefix(path, root+"/")] = text
		return err
	})
}

// checkFirstStart interrupts the broker's first start, which creates the data directory.
func (s *series) checkFirstStart(ctx context.Context) error {
	held, err := s.arm(disk.Trap{Skip: s.random.IntN(maxSkip)})
	if err = cmp.Or(err, s.startNodes()); err != nil {
		return err
	}
	return cmp.Or(await(ctx, "a write", held, s.nodes...), s.cut("in-command"))
}

// checkBackup interrupts a full and an incremental backup, and then lets each finish.
func (s *series) checkBackup(ctx context.Context) error {
	for _, incremental := range []bool{false, true} {
		if err := s.boot(ctx); err != nil {
			return err
		}
		if _, err := s.leasemq(ctx, "send", "--topic", "bulk", "--file", "messages"); err != nil {
			return err
		}
		if err := s.cutWithin(ctx, 1, 2*maxSkip, "backup", s.backupDir()); err != nil {
			return err
		}
		if incremental { // the previous backup stays valid
			if _, err := s.leasemq(ctx, "backup", "verify", s.backupDir()); err != nil {
				return err
			}
		}
		if err := s.boot(ctx); err != nil {
			return err
		}
		if err := s.cutAtExit(ctx, 1, "backup", s.backupDir()); err != nil {
			return err
		}
	}
	return nil
}

func (s *series) backupDir() string   { return s.path(1, "backups", "nightly") }
func (s *series) restoredDir() string { return s.path(1, "restored", "data") }

// checkRestore restores the backup into a new directory, and then into one that belongs to another user. It interrupts
// the second restore, and repeats it if it was unfinished.
func (s *series) checkRestore(ctx context.Context) error {
	if err := s.cutAtExit(ctx, 1, "restore", s.backupDir(), "--data", s.restoredDir()); err != nil {
		return err
	}
	dir := s.path(1, "owned")
	if err := makeOwnedDir(dir); err != nil {
		return err
	}
	restore := []string{"restore", s.backupDir(), "--data", dir}
	if err := s.cutWithin(ctx, 1, 4*maxSkip, restore...); err != nil {
		return err
	}
	if !exists(dir, "receipt.key") { // a restore moves the key into place last
		if exists(dir, "log") && !exists(dir, "restoring") {
			return errors.New("a broker would start on an unfinished restore")
		}
		if err := s.cutAtExit(ctx, 1, restore...); err != nil {
			return err
		}
	}
	return s.verifyDir(ctx, dir)
}

func exists(dir, name string) bool {
	_, err := os.Stat(filepath.Join(dir, name))
	return err == nil
}

// makeOwnedDir durably creates a directory whose user and group are not root's.
func makeOwnedDir(dir string) error {
	return cmp.Or(os.Mkdir(dir, 0o750), os.Chown(dir, 1, 1), syncFileSystem(dir))
}

// checkRepair damages the restored log in the middle, interrupts its repair, and then lets the repair finish.
func (s *series) checkRepair(ctx context.Context) error {
	dir := s.restoredDir()
	f, err := os.OpenFile(filepath.Join(dir, "log", fmt.Sprintf("%020d.log", 64<<10)), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte("damage"), 1000)
	if err = cmp.Or(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	repair := []string{"log", "repair", "--data", dir, "--yes"}
	if err := cmp.Or(s.cutWithin(ctx, 1, maxSkip, repair...), s.cutAtExit(ctx, 1, repair...)); err != nil {
		return err
	}
	return s.verifyDir(ctx, dir)
}

// checkCert writes certificates to a new directory, and to one whose group gets access to the broker's key.
func (s *series) checkCert(ctx context.Context) error {
	shared := s.path(1, "shared")
	if err := makeOwnedDir(shared); err != nil {
		return err
	}
	return cmp.Or(s.cutAtExit(ctx, 1, "cert", "dev", s.path(1, "new", "tls")), s.cutAtExit(ctx, 1, "cert", "dev", shared))
}

func (s *series) checkRequests(ctx context.Context) error {
	err := s.boot(ctx)
	for _, r := range requests {
		if err == nil {
			err = s.checkRequest(ctx, r)
		}
	}
	return err
}

// checkRequest needs running brokers, and leaves them running.
func (s *series) checkRequest(ctx context.Context, r request) error {
	if output, shown := s.showsEffect(ctx, r); shown {
		return fmt.Errorf("leasemq %s shows %q even before leasemq %s:\n%s", r.query, r.effect, r.command, output)
	}
	if _, err := s.leasemq(ctx, words(r.command)...); err != nil {
		return err
	}
	if err := s.cut("command-exit"); err != nil {
		return err
	}
	if err := s.boot(ctx); err != nil {
		return err
	}
	if output, shown := s.showsEffect(ctx, r); !shown {
		return fmt.Errorf("a cut undid leasemq %s: leasemq %s does not show %q:\n%s", r.command, r.query, r.effect, output)
	}
	return nil
}

// checkClusterCommands removes a node from a stopped cluster of three, and then turns another into a single broker.
func (s *series) checkClusterCommands(ctx context.Context) error {
	all := s.addr()
	s.nodeArgs = s.nodeArgs[:2] // the removed node stays down
	if err := s.boot(ctx); err != nil {
		return err
	}
	if err := s.checkRequest(ctx, request{"cluster remove n2 --yes", "cluster list", "!(?m)^n2"}); err != nil {
		return err
	}
	if err := s.shutDown(ctx); err != nil {
		return err
	}
	if err := s.cutAtExit(ctx, 0, "cluster", "force", "--data", s.dataDir(0), "--addr", all, "--yes"); err != nil {
		return err
	}
	// The start must repair the index files that cutAtExit has not compared.
	s.nodeArgs = [][]string{s.nodeArgs[0][:slices.Index(s.nodeArgs[0], "--node")]}
	if err := s.boot(ctx); err != nil {
		return err
	}
	return cmp.Or(s.shutDown(ctx), s.verify(ctx))
}

func (s *series) showsEffect(ctx context.Context, r request) (output string, shown bool) {
	output, err := s.leasemq(ctx, words(r.query)...)
	pattern, absent := strings.CutPrefix(r.effect, "!")
	if err != nil && absent { // a query that fails does not prove an absence
		return err.Error(), false
	}
	return output, regexp.MustCompile(pattern).MatchString(output) != absent
}
