package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

func TestValueAfterASwitchIsRefusedWithItsSpelling(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	for line, spelling := range map[string]string{
		"work --topic t --group g --until-empty --behind-proxy true -- ./job.sh": "--behind-proxy=true",
		"work --until-empty yes --topic t --group g -- ./job.sh":                 "--until-empty=true",
		"work --topic t --group g --until-empty false ./job.sh":                  "--until-empty=false",
		"send --topic t --replace false --unique-key k hello":                    "--replace=false",
		"send hello --topic t --raw True":                                        "--raw=true",
		"send --wait true --topic t hello":                                       "--wait=true",
		"send --topic t --wait true -- hello":                                    "--wait=true",
		"work --topic t --group g --behind-proxy true --workers 2 ./job.sh":      "--behind-proxy=true",
		"schedule put n hello --topic t --every 1h --skip-if-open false":         "--skip-if-open=false",
		"schedule put --skip-if-open true n --topic t --every 1h":                "--skip-if-open=true",
		"topic create t --priorities true":                                       "--priorities=true",
		"group create g --ordered no":                                            "--ordered=false",
	} {
		words := strings.Fields(line)
		r := leasemq(t, nil, append([]string{"--addr", b.Addr}, words...)...)
		if r.code != exitUsage || !strings.Contains(r.stderr, "write "+spelling) {
			t.Errorf("%s: exit code %d, %s", line, r.code, r.stderr)
		}
	}
	if topics := at(t, b, "", "topic", "list", "-o", "json").stdout; strings.Contains(topics, `"t"`) {
		t.Errorf("a refused command has created a topic: %s", topics)
	}
}

func TestArgumentThatLooksLikeTheValueOfASwitchStillWorks(t *testing.T) {
	t.Parallel()
	testsize.NeedPrograms(t, "true", "echo")
	b := startBroker(t, testdir.New(t), "")
	for _, x := range []struct {
		line  string
		warns bool
	}{
		{"send --topic t --unique-key k --replace true", true},
		{"send --topic t --unique-key k --replace no news", true},
		{"send --topic t --unique-key k --replace true story", true},
		{"send --topic t --unique-key k --replace false alarm", true},
		{"send --topic t --raw false alarm", true},
		{"schedule put n --topic t --every 1h --skip-if-open false alarm", true},
		{"send --topic t --unique-key k --replace -- true story", false},
		{"send --topic t --unique-key k --replace=false true story", false},
		{"send --topic t --key --raw true story", false},
		{"work --topic t --group a --until-empty -- true", false},
		{"work --topic t --group b --until-empty true", true},
		{"work --topic t --group d --until-empty true --workers 2", true},
		{"work --topic t --group c --until-empty echo --persistent true x", false},
	} {
		r := leasemq(t, nil, append([]string{"--addr", b.Addr}, strings.Fields(x.line)...)...)
		if r.code != exitOK || strings.Contains(r.stderr, "is a switch") != x.warns {
			t.Errorf("%s: exit code %d, %s", x.line, r.code, r.stderr)
		}
	}
}

func TestProgramThatIsNamedLikeTheValueOfASwitchStillRuns(t *testing.T) {
	testsize.NeedPrograms(t, "sh")
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "on"), []byte("#!/bin/sh\necho ran on $1 >&2\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH"))
	b := startBroker(t, testdir.New(t), "")
	at(t, b, "", "send", "--topic", "t", "job")
	r := leasemq(t, nil, "--addr", b.Addr, "work", "--topic", "t", "--group", "g", "--until-empty", "on", "gpu1")
	if r.code != exitOK || !strings.Contains(r.stderr, "ran on gpu1") {
		t.Errorf("exit code %d, %s", r.code, r.stderr)
	}
}
