package bench

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"
)

// dialContext returns the address of a listener, and a context that ends with errDialed when a client connects to it.
func dialContext(t *testing.T) (ctx context.Context, addr string) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	ctx, cancel := context.WithCancelCause(t.Context())
	go func() {
		conn, err := listener.Accept()
		listener.Close() // so that later connections fail at once
		if cancel(errDialed); err == nil {
			conn.Close()
		}
	}()
	return ctx, listener.Addr().String()
}

var errDialed = errors.New("dialed")

func TestSendDialsEitherAddr(t *testing.T) {
	for name, set := range map[string]func(o *SendOptions, addr string){
		"Addr":        func(o *SendOptions, addr string) { o.Addr = addr },
		"Target.Addr": func(o *SendOptions, addr string) { o.Target.Addr = addr },
	} {
		ctx, addr := dialContext(t)
		o := SendOptions{
			Target: Target{Addr: "not an address"},
			Topic:  "jobs", Queues: 1, Size: 64, Batch: 1, Producers: 1, Messages: 1,
		}
		set(&o, addr)
		if _, err := Send(ctx, o); context.Cause(ctx) != errDialed {
			t.Errorf("Send did not connect to %s: %v", name, err)
		}
	}
}

// noFlags is a command line without flags.
type noFlags struct{ FlagSet }

func (noFlags) All() map[string]string { return nil }

// wrapped is a workload that a program has written around one of this package.
type wrapped struct {
	Workload
	run func(*Run) error
}

func (w wrapped) Run(_ context.Context, run *Run) error { return w.run(run) }

func TestAWorkloadReadsAndWritesEitherAddr(t *testing.T) {
	for name, set := range map[string]func(addr *string, target *Target, to string){
		"Addr":        func(addr *string, _ *Target, to string) { *addr = to },
		"Target.Addr": func(_ *string, target *Target, to string) { target.Addr = to },
	} {
		const first = "not an address"
		var setup Setup
		set(&setup.Addr, &setup.Target, first)
		ctx, addr := dialContext(t)
		inner := &sendWorkload{}
		w := wrapped{inner, func(run *Run) error {
			if run.Addr != first || run.Target.Addr != first {
				t.Errorf("with Setup.%s, the run has the addresses %q and %q", name, run.Addr, run.Target.Addr)
			}
			set(&run.Addr, &run.Target, addr)
			run.Messages, run.Duration = 0, time.Second
			return inner.Run(ctx, run)
		}}
		flags := &Flags{FlagSet: noFlags{}, Settings: DefaultSettings()}
		if _, err := Execute(t.Context(), w, flags, setup); context.Cause(ctx) != errDialed {
			t.Errorf("the workload did not connect to Run.%s: %v", name, err)
		}
	}
}
