package replica

import (
	"context"
	"errors"
	"fmt"
	"time"
)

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
