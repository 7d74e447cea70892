package outboxrelay

import (
	"bufio"
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testdb"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

var kills = flag.Int("kills", 100, "kills in TestLedger, with 200 transactions each")

// writerEnv makes the test binary a writer of TestLedger, for the database at this URL.
const writerEnv = "LEASEMQ_TEST_WRITER"

func TestMain(m *testing.M) {
	if url := os.Getenv(writerEnv); url != "" {
		write(url)
		return
	}
	os.Exit(m.Run())
}

func build(t testing.TB) (program string) {
	program = filepath.Join(t.TempDir(), "leasemq")
	if out, err := exec.Command("go", "build", "-o", program, "../../cmd/leasemq").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return program
}

// deployment is a shop whose broker and relays are processes.
type deployment struct {
	*shop
	program string
	addr    string
	options []bench.ChildOptions
	nodes   []*bench.Child
	logs    logtest.Buffer // of all relays
}

// deploy starts one broker or a cluster.
func deploy(t testing.TB, server *testdb.Server, program string, nodes int) *deployment {
	d := &deployment{shop: newShop(t, server), program: program, nodes: make([]*bench.Child, nodes)}
	secret := filepath.Join(t.TempDir(), "secret")
	must(t, os.WriteFile(secret, []byte("0123456789abcdef"), 0o600))
	var addrs, members []string
	for i := range nodes {
		addrs, members = append(addrs, testdb.FreeAddr(t)), append(members, fmt.Sprintf("n%d=%s", i, testdb.FreeAddr(t)))
	}
	for i := range nodes {
		o := bench.ChildOptions{Program: program, Dir: t.TempDir(), Listen: addrs[i]}
		if nodes > 1 {
			o.Args = []string{"--io", "staged", "--node", fmt.Sprint("n", i), "--cluster", strings.Join(members, ","), "--cluster-secret-file", secret}
		}
		d.options = append(d.options, o)
		d.startNode(i)
	}
	d.addr = strings.Join(addrs, ",")
	testwait.NoError(t, func() (err error) {
		d.client, err = client.Dial(t.Context(), d.addr, client.Options{Logger: slog.New(slog.DiscardHandler)})
		return err
	})
	t.Cleanup(func() {
		d.client.Close()
		if log := d.logs.String(); t.Failed() || strings.Contains(log, testdb.Password) {
			t.Errorf("the relays' log, which must not have the password:\n%s", log)
		}
	})
	return d
}

func (d *deployment) startNode(i int) {
	node, err := bench.StartChild(d.t.Context(), d.options[i])
	must(d.t, err)
	d.nodes[i] = node
	d.t.Cleanup(func() { node.Kill() })
}

func (d *deployment) restartLeader() {
	var leader int
	testwait.Until(d.t, "a leader", func() bool {
		var members []admin.Member
		if status, err := admin.Cluster(d.t.Context(), d.client); err == nil {
			members = status.Members
		}
		leader = slices.IndexFunc(members, func(m admin.Member) bool { return m.Role == protocol.RoleLeader })
		return leader >= 0
	})
	must(d.t, d.nodes[leader].Kill())
	d.startNode(leader)
}

func (d *deployment) startRelayProcess(flags ...string) *exec.Cmd {
	c := exec.Command(d.program, append([]string{"outbox", "relay", "--addr", d.addr}, flags...)...)
	c.Env, c.Stderr = []string{"LEASEMQ_DATABASE_URL=" + d.url}, &d.logs
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(d.t, c.Start())
	d.t.Cleanup(func() { kill(c) })
	return c
}

func kill(c *exec.Cmd) {
	c.Process.Kill()
	c.Wait()
}

func (d *deployment) awaitLog(text string, count int) {
	testwait.Until(d.t, "the log line "+text, func() bool { return strings.Count(d.logs.String(), text) >= count })
}

const orderKeys = 100

// write runs a transaction for each line of the input, and answers whether it has ended as the line asked. The table
// ledger records the jobs of the committed transactions, even if the writer is killed before it learns of the commit.
func write(url string) {
	db, err := sql.Open(testdb.Source(url))
	dialect, _ := dialectOf(url)
	transact := func(id, key int, commit bool) error {
		tx, err := db.Begin()
		if err != nil {
			return err
		}
		defer tx.Rollback()
		var turn int
		if _, err = tx.Exec(fmt.Sprintf("UPDATE stock SET turn = turn + 1 WHERE item = %d", key)); err == nil {
			err = tx.QueryRow(fmt.Sprintf("SELECT turn FROM stock WHERE item = %d", key)).Scan(&turn)
		}
		body := fmt.Sprint(key, turn, id)
		if err == nil {
			_, err = dialect.Add(context.Background(), tx, &client.Message{Topic: "t", OrderKey: fmt.Sprint(key), Body: []byte(body)})
		}
		if err == nil {
			_, err = tx.Exec(fmt.Sprintf("INSERT INTO ledger VALUES (%d, '%s')", id, body))
		}
		if err != nil || !commit {
			return errors.Join(err, tx.Rollback())
		}
		return tx.Commit()
	}
	for input := bufio.NewReader(os.Stdin); err == nil; {
		var id, key int
		var commit bool
		if _, err = fmt.Fscanln(input, &id, &key, &commit); err == nil {
			fmt.Println(transact(id, key, commit) == nil)
		}
	}
}

type transaction struct {
	key    int
	commit bool
}

// writer passes transactions to a process, which it replaces when it is killed.
type writer struct {
	process atomic.Pointer[os.Process]
}

func (w *writer) run(t *testing.T, url string, work <-chan transaction, ids *atomic.Int64, done *sync.WaitGroup) {
	next, open := <-work
	for open {
		c := exec.Command(os.Args[0])
		c.Env = append(os.Environ(), writerEnv+"="+url)
		input, _ := c.StdinPipe()
		pipe, _ := c.StdoutPipe()
		if err := c.Start(); err != nil {
			t.Error(err)
			return
		}
		w.process.Store(c.Process)
		for output := bufio.NewReader(pipe); open && t.Context().Err() == nil; {
			var ended bool
			fmt.Fprintln(input, ids.Add(1), next.key, next.commit)
			if _, err := fmt.Fscanln(output, &ended); err != nil {
				break
			} else if !ended {
				time.Sleep(50 * time.Millisecond) // the database is down
				continue
			}
			done.Done()
			next, open = <-work
		}
		kill(c)
		open = open && t.Context().Err() == nil
	}
}

// TestLedger kills writers, relays, the broker's leader and the database while transactions run. Afterwards the broker
// must have exactly the jobs that the table ledger has, and in the order of their keys.
func TestLedger(t *testing.T) {
	testsize.NeedLong(t, "it kills processes for minutes")
	program := build(t)
	testdb.Each(t, func(t *testing.T, server *testdb.Server) {
		random, d := testsize.Rand(t), deploy(t, server, program, 3)
		testwait.NoError(t, func() error { // on a busy machine, the run can outlast the default
			return d.client.CreateTopicWith(t.Context(), "t", client.TopicOptions{Queues: 8, UniqueKeyFor: time.Hour})
		})
		d.exec("CREATE TABLE ledger (id integer PRIMARY KEY, body varchar(50))")
		d.exec("CREATE TABLE stock (item integer PRIMARY KEY, turn integer)")
		for key := range orderKeys {
			d.exec(fmt.Sprintf("INSERT INTO stock VALUES (%d, 0)", key))
		}
		start := func() *exec.Cmd { return d.startRelayProcess("--takeover-after", "1s") }
		relays := []*exec.Cmd{start(), start()}
		d.awaitLog("standing by", 1)

		const perKill = 200
		var writers [8]writer
		var ids atomic.Int64
		var done sync.WaitGroup
		work := make(chan transaction, perKill)
		defer close(work)
		for i := range writers {
			go writers[i].run(t, d.url, work, &ids, &done)
		}
		victims := map[string]int{}
		for round := range *kills {
			done.Add(perKill)
			for i := range perKill {
				work <- transaction{key: random.IntN(orderKeys), commit: i%5 != 0}
			}
			time.Sleep(time.Duration(random.IntN(150)) * time.Millisecond) // varies the moment of the kill
			switch choice := random.IntN(10); {
			case choice < 3:
				victims["writer"]++
				process := &writers[random.IntN(len(writers))].process
				testwait.Until(t, "a writer", func() bool { return process.Load() != nil })
				process.Load().Kill()
			case choice < 8:
				victims["relay"]++
				i := d.awaitBusyRelay(relays)
				kill(relays[i])
				relays[i] = start()
			default:
				victims["leader"]++
				d.restartLeader()
			}
			if round%20 == 5 {
				victims["database"]++
				server.Restart()
				d.db.SetMaxIdleConns(0)
			}
			done.Wait()
		}
		d.awaitWaiting()

		got, want := d.bodies("t"), d.column("SELECT body FROM ledger")
		turns := map[int]int{}
		for _, body := range got {
			var key, turn int
			fmt.Sscan(body, &key, &turn)
			if turns[key]++; turn != turns[key] {
				t.Fatalf("job %d of the key %d is %q", turns[key], key, body)
			}
		}
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) || len(want) < *kills*perKill*4/5 {
			t.Errorf("the broker's %d jobs differ from the %d committed ones", len(got), len(want))
		}
		t.Logf("%d transactions ended as planned, %d committed, %d jobs of %d keys; kills: %v; repeated batches: %d",
			*kills*perKill, len(want), len(got), len(turns), victims, strings.Count(d.logs.String(), "sent before"))
	})
}

// awaitBusyRelay returns the index of the active relay, if possible while it has sent rows and not yet deleted them.
func (d *deployment) awaitBusyRelay(relays []*exec.Cmd) (active int) {
	testwait.Until(d.t, "an active relay", func() bool {
		var owner string
		d.db.QueryRow("SELECT owner FROM leasemq_outbox_relay").Scan(&owner)
		active = slices.IndexFunc(relays, func(c *exec.Cmd) bool { return strings.Contains(owner, fmt.Sprintf("/%d/", c.Process.Pid)) })
		return active >= 0
	})
	sent := func() (n uint64) {
		if topics, _ := d.client.ListTopics(d.t.Context()); len(topics) > 0 {
			n = topics[0].Sent
		}
		return n
	}
	for before, began := sent(), time.Now(); sent() == before && time.Since(began) < 300*time.Millisecond; {
	}
	return active
}

// TestFrozenRelay freezes a relay with default settings in the middle of a batch. Meanwhile a transaction stays open.
func TestFrozenRelay(t *testing.T) {
	testsize.NeedLong(t, "it keeps a transaction open for a minute")
	program := build(t)
	testdb.Each(t, func(t *testing.T, server *testdb.Server) {
		d := deploy(t, server, program, 1)
		must(t, d.client.CreateTopicWith(t.Context(), "t", client.TopicOptions{Queues: 1}))
		frozen := d.startRelayProcess()
		d.awaitLog("this relay is active", 1)
		standby := d.startRelayProcess()
		d.awaitLog("standing by", 1)
		slow, began := d.begin(), time.Now()
		d.add(slow, "t", "", "slow")

		var want []string
		tx := d.begin()
		for i := range 20_000 {
			want = append(want, fmt.Sprint(i))
			d.add(tx, "t", "k", want[i])
		}
		must(t, tx.Commit())
		testwait.Until(t, "the first job", func() bool { return d.countSent() > 0 })
		must(t, frozen.Process.Signal(syscall.SIGSTOP))
		frozenAt, stored, left := time.Now(), len(d.stored("t")), len(d.column("SELECT id FROM leasemq_outbox"))
		d.awaitLog("this relay is active", 2)
		t.Logf("frozen with %d jobs stored and %d rows left; replaced after %v", stored, left, time.Since(frozenAt))
		d.awaitWaiting()
		d.expectBodies("t", want...)
		must(t, admin.DeleteTopic(t.Context(), d.client, "t")) // the broker forgets the keys, as it would during a long freeze
		must(t, d.client.CreateTopicWith(t.Context(), "t", client.TopicOptions{Queues: 1}))
		must(t, frozen.Process.Signal(syscall.SIGCONT))
		d.awaitLog("standing by", 2)
		must(t, standby.Process.Signal(syscall.SIGTERM))
		must(t, standby.Wait())
		d.awaitLog("this relay is active", 3)

		want = []string{"after the pause that follows the abandoned batch"}
		d.add(d.db, "t", "k", want[0])
		d.awaitWaiting()

		var longest time.Duration
		for ; time.Since(began) < time.Minute || len(want) < 10; time.Sleep(time.Second) {
			want = append(want, fmt.Sprint(len(want)))
			d.add(d.db, "t", "k", want[len(want)-1])
			committed := time.Now()
			d.awaitWaiting()
			longest = max(longest, time.Since(committed))
		}
		t.Logf("while a transaction was open for a minute, the slowest other row took %v", longest)
		must(t, slow.Commit())
		d.awaitWaiting()
		d.expectBodies("t", append(want, "slow")...)
	})
}
