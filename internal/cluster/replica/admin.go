package replica

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Transfer asks the leader to pass the lead to the member with a name, or to the best follower if name is "". It returns
// when the hand-over has begun, or with ErrNotLeader or the reason for a refusal. Passing it to the leader does nothing.
func (r *Replica) Transfer(ctx context.Context, name string) error {
	n := r.current.Load()
	if n == nil {
		return ErrNotLeader
	}
	return n.inLoop(ctx, func() error {
		x, isMember := n.members.named(name)
		switch {
		case n.lead == nil:
			return ErrNotLeader
		case name == n.opens.Name:
			return nil
		case name != "" && !isMember:
			return fmt.Errorf("node %q is not a member", name)
		case n.handOver(func(p *peerState) bool { return p.isNotSick() && (name == "" || p.name == name) }):
			return nil
		case name == "":
			return errors.New("no follower can take the lead")
		case n.peers[x.ID].reachable() && !n.peers[x.ID].isNotSick():
			return fmt.Errorf("node %q cannot take the lead: %s", name, n.peers[x.ID].report.Sickness)
		}
		return fmt.Errorf("node %q cannot take the lead: it is unreachable or still joining", name)
	})
}

// Remove removes a member from the cluster, and returns when that is committed. The error is ErrNotLeader, the reason
// for a refusal, or says that the outcome is unknown.
func (r *Replica) Remove(ctx context.Context, name string) error {
	n := r.current.Load()
	if n == nil {
		return ErrNotLeader
	}
	var id uint64
	if err := n.inLoop(ctx, func() (err error) { id, err = n.beginRemoval(name); return err }); err != nil {
		return err
	}
	for {
		members := r.dir.load().Members
		if _, stays := members.withID(id); !stays {
			return nil
		}
		if err := errors.Join(ctx.Err(), n.ctx.Err()); err != nil {
			return fmt.Errorf("the removal of node %q has begun, but is not known to be committed: %w", name, err)
		}
		sleep(ctx, 10*time.Millisecond)
	}
}

// IsRefusal reports whether an error of Transfer or Remove means that this node leads and has changed nothing.
func IsRefusal(err error) bool {
	return !errors.Is(err, ErrNotLeader) && !errors.Is(err, errClosing) &&
		!errors.Is(err, context.Canceled) && !errors.Is(err, context.DeadlineExceeded)
}

// IsRemoval reports whether an error of Run means that the cluster has removed this node.
func IsRemoval(err error) bool { return errors.Is(err, errRemoved) }
