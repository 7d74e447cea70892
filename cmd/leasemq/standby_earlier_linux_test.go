package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// copyOf returns the directory of a stopped standby that has all data of the broker at addr.
func copyOf(t *testing.T, addr string) (dir string) {
	t.Helper()
	config, dir, web := standbyConfig(t, addr)
	startStandby(t, config, web)()
	return dir
}

// failOver kills a broker, and starts one on its promoted standby. The old address stays free for the test.
func failOver(t *testing.T, old *bench.Child) *bench.Child {
	t.Helper()
	dir := copyOf(t, old.Addr)
	noError(t, old.Kill())
	succeeds(t, "", "standby", "promote", "--data", dir, "--yes")
	return startPromoted(t, dir)
}

// startPromoted returns when the broker's log has the addresses of its source.
func startPromoted(t *testing.T, dir string) *bench.Child {
	t.Helper()
	b := startBroker(t, dir, reservedAddr(t))
	awaitImport(t, dir)
	return b
}

func awaitImport(t *testing.T, dir string) {
	t.Helper()
	testwait.Until(t, "old-site.json is imported", func() bool {
		_, err := os.Stat(filepath.Join(dir, "old-site.json"))
		return os.IsNotExist(err)
	})
}

func awaitReplaced(t *testing.T, addr string) {
	t.Helper()
	saysEventually(t, exitOK, "replaced", "stats", "--addr", addr)
}

// restoreOf backs a broker up, and restores the backup to a new directory as the broker's replacement.
func restoreOf(t *testing.T, b *bench.Child) (dir string, restored result) {
	t.Helper()
	saved, dir := testdir.New(t), filepath.Join(testdir.New(t), "data")
	succeeds(t, "", "backup", saved, "--addr", b.Addr)
	return dir, succeeds(t, "", "restore", saved, "--data", dir, "--replace-original")
}

// A rehearsed take-over gives a staging copy a higher number than production has. With production's identity, the copy tells
// that number to the earlier site, from which production hears it.
func TestStagingCopyStopsProductionOnlyIfItWasRestoredAsItsReplacement(t *testing.T) {
	t.Parallel()
	earlier := startBroker(t, testdir.New(t), reservedAddr(t))
	production := failOver(t, earlier)
	awaitReplaced(t, startBroker(t, earlier.Dir, earlier.Addr).Addr)
	saved, dir := testdir.New(t), filepath.Join(testdir.New(t), "data")
	succeeds(t, "", "backup", saved, "--addr", production.Addr)
	restore := []string{"restore", saved, "--data", dir}

	command := "leasemq " + strings.Join(restore, " ")
	fails(t, exitUsage, command+" --replace-original", restore...)
	fails(t, exitUsage, command+" --new-identity", restore...)
	fails(t, exitUsage, "replace-original", append(restore, "--replace-original", "--new-identity")...)

	succeeds(t, "", append(restore, "--new-identity")...)
	staging := startBroker(t, dir, reservedAddr(t))
	rehearsed := failOver(t, staging)
	fails(t, exitError, "the broker knows "+staging.Addr+"\n", "broker", "forget-site", earlier.Addr, "--addr", rehearsed.Addr)
	commandLine(t, production, "send --topic orders new")

	dir, _ = restoreOf(t, production)
	failOver(t, startBroker(t, dir, reservedAddr(t)))
	awaitReplaced(t, production.Addr)
}

func TestRestoreAsksForItsPurposeOnceTheBrokerHasHadAStandby(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), reservedAddr(t))
	restore := func(flags ...string) (_ result, unreadBytes int) {
		stream := strings.NewReader(commandLine(t, b, "backup -").stdout)
		r := leasemq(t, stream, append([]string{"restore", "-", "--data", filepath.Join(testdir.New(t), "data")}, flags...)...)
		return r, stream.Len()
	}
	const bodyBytes = 100_000
	commandLine(t, b, "send --topic orders --compress none "+strings.Repeat("x", bodyBytes))
	if r, _ := restore(); r.code != exitOK {
		t.Errorf("without a standby: %+v", r)
	}
	copyOf(t, b.Addr)
	if r, _ := restore(); r.code != exitUsage || !strings.Contains(r.stderr, "| leasemq restore - --data") {
		t.Errorf("with a standby in the log: %+v", r)
	}
	noError(t, b.Stop(patience)) // this writes a snapshot
	b = startBroker(t, b.Dir, b.Addr)
	if r, unreadBytes := restore(); r.code != exitUsage || unreadBytes < bodyBytes {
		t.Errorf("with a standby in a snapshot, %d bytes were left unread: %+v", unreadBytes, r)
	}
	if r, _ := restore("--replace-original"); r.code != exitOK {
		t.Errorf("as a replacement: %+v", r)
	}
}

func TestSiteThatHasNeverServedDoesNotStopItsSource(t *testing.T) {
	t.Parallel()
	source, link := startBroker(t, testdir.New(t), reservedAddr(t)), reservedAddr(t)
	cut := openLink(t, link, source.Addr)
	config, dir, web := standbyConfig(t, link)
	startStandby(t, config, web)()
	fails(t, exitError, "the source serves at "+link, "standby", "promote", "--data", dir, "--yes", "--addr", reservedAddr(t))
	cut()
	succeeds(t, "", "standby", "promote", "--data", dir, "--yes")
	openLink(t, link, source.Addr)
	wantRefusedStart := func(says ...string) {
		t.Helper()
		_, err := tryBroker(t, bench.ChildOptions{Dir: dir})
		if err == nil {
			t.Fatal("the promoted broker has started")
		}
		wantAll(t, err.Error(), append(says, "leasemq standby promote --data "+dir)...)
	}
	wantRefusedStart("the source serves at " + link)
	commandLine(t, source, "send --topic orders later")
	noError(t, source.Kill())
	wantRefusedStart() // during a restart of the source

	source = startBroker(t, source.Dir, source.Addr)
	startStandby(t, config, web)()
	noError(t, source.Kill())
	succeeds(t, "", "standby", "promote", "--data", dir, "--yes")
	wantAll(t, commandLine(t, startBroker(t, dir, ""), "pop --topic orders --group g --until-empty").stdout, "later")
}

func TestLostSiteStopsAfterItsSuccessorWasRestored(t *testing.T) {
	t.Parallel()
	lost := startBroker(t, testdir.New(t), reservedAddr(t))
	successor := failOver(t, lost)
	dir, _ := restoreOf(t, successor)
	noError(t, successor.Kill())
	restored := startBroker(t, dir, "")
	awaitReplaced(t, startBroker(t, lost.Dir, lost.Addr).Addr)
	commandLine(t, restored, "send --topic orders new")
}

// The lost site returns in the middle of the move, and does not hold it up.
func TestLostSiteStopsAfterItsSuccessorHasMovedOn(t *testing.T) {
	t.Parallel()
	lost := startBroker(t, testdir.New(t), reservedAddr(t))
	second := failOver(t, lost)
	config, dir, web := standbyConfig(t, second.Addr)
	stop := startStandby(t, config, web)
	commandLine(t, second, "broker move")
	stop()
	startBroker(t, lost.Dir, lost.Addr)
	succeeds(t, "", "standby", "promote", "--data", dir, "--yes")
	third := startPromoted(t, dir)
	awaitReplaced(t, lost.Addr)

	commandLine(t, third, "broker forget-site "+lost.Addr)
	fails(t, exitError, "the broker knows "+second.Addr+"\n", "broker", "forget-site", lost.Addr, "--addr", third.Addr)
	wantAll(t, commandLine(t, third, "actions").stdout, "broker forget-site", lost.Addr)
}

func TestSiteThatWasGivenUpStopsWhenItBoots(t *testing.T) {
	t.Parallel()
	old := startBroker(t, testdir.New(t), reservedAddr(t))
	givenUp := failOver(t, old)
	noError(t, givenUp.Kill())
	old = startBroker(t, old.Dir, old.Addr)
	commandLine(t, old, "broker move --cancel --force")
	givenUp = startBroker(t, givenUp.Dir, "")
	awaitReplaced(t, givenUp.Addr)
	fails(t, exitError, old.Addr+" stopped it", "send", "--topic", "orders", "late", "--addr", givenUp.Addr, "--timeout", "1s")
	commandLine(t, old, "send --topic orders new")
}

func TestStoppedSiteSaysWhoStoppedItAndHowItServesAgain(t *testing.T) {
	t.Parallel()
	const command = "leasemq broker move --cancel --force"
	old := startBroker(t, testdir.New(t), reservedAddr(t))
	successor := failOver(t, old)
	old = startBroker(t, old.Dir, old.Addr)
	awaitReplaced(t, old.Addr)
	var whoAndWhen string
	testwait.Until(t, "the log names the stop", func() bool {
		whoAndWhen = regexp.MustCompile(`127\.0\.0\.1 stopped it at 20\S+Z`).FindString(old.LastLines())
		return whoAndWhen != ""
	})
	wantAll(t, old.LastLines(), command)
	wantAll(t, saysEventually(t, exitOK, "site stop", "actions", "--addr", old.Addr).stdout, "127.0.0.1", command)

	noError(t, successor.Kill(), old.Kill())
	old = startBroker(t, old.Dir, old.Addr)
	for _, says := range []string{whoAndWhen, command} {
		fails(t, exitError, says, "send", "--topic", "orders", "late", "--addr", old.Addr, "--timeout", "1s")
	}
	dir, restored := restoreOf(t, old)
	wantAll(t, restored.stderr, whoAndWhen, command)
	b := startBroker(t, dir, "")
	commandLine(t, b, strings.TrimPrefix(command, "leasemq "))
	commandLine(t, b, "send --topic orders new")
}

// After a move there and back, the backups have the address of the site that serves.
func TestRestoredCopyDoesNotStopTheSiteAtAnEarlierAddress(t *testing.T) {
	t.Parallel()
	first := startBroker(t, testdir.New(t), reservedAddr(t))
	second := failOver(t, first)
	staleDir, _ := restoreOf(t, second)
	dir := copyOf(t, second.Addr)
	noError(t, second.Kill())
	succeeds(t, "", "standby", "promote", "--data", dir, "--yes")
	production := startBroker(t, dir, first.Addr)
	awaitImport(t, dir)
	twinDir, _ := restoreOf(t, production)
	stale, twin := startBroker(t, staleDir, ""), startBroker(t, twinDir, "")
	awaitReplaced(t, stale.Addr)

	advice := "serves at " + production.Addr + ". For a test system"
	for _, b := range []*bench.Child{stale, twin} {
		fails(t, exitError, advice, "broker", "move", "--cancel", "--force", "--addr", b.Addr)
	}
	dir = copyOf(t, twin.Addr)
	noError(t, twin.Kill())
	fails(t, exitError, advice, "standby", "promote", "--data", dir, "--yes")
	commandLine(t, production, "send --topic orders new")
	commandLine(t, production, "broker move --cancel --force") // its own address does not count

	noError(t, production.Kill())
	commandLine(t, stale, "broker move --cancel --force")
	commandLine(t, stale, "send --topic orders new")
}

func TestBackupFromBeforeTheFirstStandbyDoesNotOutrankTheCurrentSite(t *testing.T) {
	t.Parallel()
	lost := startBroker(t, testdir.New(t), reservedAddr(t))
	dir, _ := restoreOf(t, lost)
	current := failOver(t, lost)
	noError(t, current.Kill(), backup.AwaitEpoch(t.Context(), time.Now()))
	restored := startBroker(t, dir, lost.Addr)
	copyOf(t, restored.Addr)
	current = startBroker(t, current.Dir, "")
	awaitReplaced(t, restored.Addr)
	commandLine(t, current, "send --topic orders new")
}
