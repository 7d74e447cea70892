package browsertest

import (
	"cmp"
	"fmt"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

func freeAddr() string {
	s := httptest.NewServer(nil)
	s.Close()
	return s.Listener.Addr().String()
}

// The page stays open on a follower of a real cluster, while the leader is killed and then the follower is frozen.
func TestPageOutlastsARealLeader(t *testing.T) {
	testsize.NeedLong(t, "it builds the program and runs three nodes")
	dir := t.TempDir()
	program, secret := cmp.Or(os.Getenv("LEASEMQ_BINARY"), filepath.Join(dir, "leasemq")), filepath.Join(dir, "secret")
	if os.Getenv("LEASEMQ_BINARY") == "" {
		if out, err := exec.Command("go", "build", "-C", "../../../..", "-o", program, "./cmd/leasemq").CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	if err := os.WriteFile(secret, []byte(strings.Repeat("5e", 32)), 0o600); err != nil {
		t.Fatal(err)
	}
	peers := fmt.Sprintf("a=%s,b=%s,c=%s", freeAddr(), freeAddr(), freeAddr())
	nodes, web, addrs := map[string]*exec.Cmd{}, map[string]string{}, []string{}
	for _, name := range []string{"a", "b", "c"} {
		addr := freeAddr()
		web[name], addrs = freeAddr(), append(addrs, addr)
		node := exec.CommandContext(t.Context(), program, "broker", "--node", name, "--data", filepath.Join(dir, name), "--listen", addr,
			"--http", web[name], "--cluster", peers, "--cluster-secret-file", secret)
		if err := node.Start(); err != nil {
			t.Fatal(err)
		}
		nodes[name] = node
		t.Cleanup(func() { _ = node.Wait() }) // the end of the test kills it
	}
	command := func(args ...string) (out []byte) {
		testwait.Until(t, strings.Join(args, " "), func() bool {
			var err error
			out, err = exec.Command(program, append(args, "--addr", strings.Join(addrs, ","))...).Output()
			return err == nil
		})
		return out
	}
	command("group", "create", "cards")
	members := command("cluster", "list")
	nameOf := func(role string) string {
		found := regexp.MustCompile(`(?m)^([abc]) .*` + role).FindSubmatch(members)
		if found == nil {
			t.Fatalf("there is no %s:\n%s", role, members)
		}
		return string(found[1])
	}
	signal := func(role string, s syscall.Signal) {
		if err := nodes[nameOf(role)].Process.Signal(s); err != nil {
			t.Fatal(err)
		}
	}
	b := openTab(t, "http://"+web[nameOf("follower")]+"/#/group?group=cards")
	b.shows("Group cards")

	signal("leader", syscall.SIGKILL)
	command("group", "pause", "cards")
	b.press("#actions", "Resume")
	b.shows("cards is resumed")

	signal("follower", syscall.SIGSTOP)
	b.shows("what you see may be old")
	signal("follower", syscall.SIGCONT)
	b.until(`!document.querySelector("main.old")`)
}
