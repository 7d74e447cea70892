package main

import (
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/leasemq/leasemq/internal/testing/archives"
	"github.com/leasemq/leasemq/internal/testing/testdir"
)

func TestEveryArchiveIsWholeAfterBackupAndRestore(t *testing.T) {
	t.Parallel()
	archives.Each(t, archives.Single, func(t *testing.T, a archives.Archive, dirs []archives.Directory) {
		synctest.Test(t, func(t *testing.T) {
			a.SetClock()
			networks.set(t, new(network))
			if user, password := a.Login(); user != "" {
				actAs(t, user, password)
			}
			start := func(data string) *simulatedBroker { return newBroker(t, "--data", data, "--retention", "0") }
			data, copied, restored := testdir.New(t), testdir.New(t), filepath.Join(testdir.New(t), "data")
			dirs[0].Write(t, data)
			succeeds(t, "", "log", "verify", "--data", data)

			b := start(data)
			at(t, b, "", "backup", copied)
			b.crash()
			succeeds(t, "", "log", "verify", "--data", data)
			succeeds(t, "", "log", "verify", "--data", copied)
			succeeds(t, "", "restore", copied, "--data", restored, "--replace-original")
			succeeds(t, "", "log", "verify", "--data", restored)

			b = start(restored)
			a.WantWhole(t, dial(t, b))
			a.WantJobsToContinue(t, b.server.Dial)
			b.crash() // without a snapshot, so that all new records are read
			succeeds(t, "", "log", "verify", "--data", restored)
		})
	})
}

func TestLogVerifyAcceptsEveryArchivedNode(t *testing.T) {
	t.Parallel()
	archives.Each(t, archives.Clusters, func(t *testing.T, _ archives.Archive, dirs []archives.Directory) {
		for _, files := range dirs {
			data := testdir.New(t)
			files.Write(t, data)
			succeeds(t, "", "log", "verify", "--data", data)
		}
	})
}
