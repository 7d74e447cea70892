package main

import (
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
		"work --topic t --group g --until-empty false ./job.sh":                  "--until-empty=false",
		"send --topic t --replace false --unique-key k hello":                    "--replace=false",
		"send hello --topic t --raw True":                                        "--raw=true",
		"send --wait true --topic t hello":                                       "--wait=true",
		"send --topic t --wait true -- hello":                                    "--wait=true",
		"work --topic t --group g --behind-proxy true --workers 2 ./job.sh":      "--behind-proxy=true",
		"schedule put n hello --topic t --every 1h --skip-if-open false":         "--skip-if-open=false",
		"schedule put --skip-if-open true n --topic t --every 1h":                "--skip-if-open=true",
		"topic create t --priorities true":                                       "--priorities=true",
		"group create g --ordered false":                                         "--ordered=false",
		"send --topic t --unique-key k --replace false second":                   "--replace=false",
		"send --topic t --unique-key k --replace true":                           "--replace=true",
		"work --topic t --group g --until-empty true":                            "--until-empty=true",
		"--tls false topic list":                                                 "--tls=false",
		"topic list --tls false":                                                 "--tls=false",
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
	for _, line := range []string{
		"send --topic t --unique-key k --replace no news",
		"send --topic t --unique-key k --replace -- true story",
		"send --topic t --unique-key k --replace=false true story",
		"send --topic t --key --raw true story",
		"work --topic t --group a --until-empty -- true",
		"work --topic t --group c --until-empty echo --persistent true x",
	} {
		r := leasemq(t, nil, append([]string{"--addr", b.Addr}, strings.Fields(line)...)...)
		if r.code != exitOK || strings.Contains(r.stderr, "is a switch") {
			t.Errorf("%s: exit code %d, %s", line, r.code, r.stderr)
		}
	}
}
