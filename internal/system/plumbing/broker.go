package plumbing

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// PrepareStop stops all deliveries for the time d, at most 49 days, so that consumers can finish their leased messages
// before the broker is stopped. Pops get no messages meanwhile, but all other requests work. Deliveries resume when d
// has passed, when the broker restarts, or when PrepareStop is called with 0.
func PrepareStop(ctx context.Context, c *client.Client, d time.Duration) error {
	ms := d.Milliseconds()
	if ms < 0 || ms > math.MaxUint32 || ms == 0 && d > 0 {
		return &client.StatusError{Op: client.Op(protocol.OpPrepareStop), Status: client.StatusInvalid,
			Message: fmt.Sprintf("invalid time %v: must be 1 ms to 49 days", d)}
	}
	return clienthook.Of(c).Call(ctx, protocol.OpPrepareStop, nil, &protocol.PrepareStopRequest{ForMs: uint32(ms)}, nil)
}

// Backup is a consistent view of a running broker's data. The command "leasemq backup" copies it to files.
type Backup struct {
	protocol.BeginBackupAnswer
	client *client.Client
}

// BeginBackup starts a backup that contains everything that the broker has confirmed so far. The broker keeps the
// required log until End or GiveUp, or until a minute passes without a Read.
//
// For an incremental backup, fill older from the BeginBackupAnswer of the earlier backup. Continues then reports
// whether the broker's log continues that backup. Otherwise, pass the zero value.
func BeginBackup(ctx context.Context, c *client.Client, older protocol.BeginBackupRequest) (*Backup, error) {
	b := &Backup{client: c}
	if err := clienthook.Of(c).Call(ctx, protocol.OpBeginBackup, nil, &older, &b.BeginBackupAnswer); err != nil {
		return nil, err
	}
	return b, nil
}

// Read reads part of a file, as described by protocol.ReadBackupRequest. It fills in r.Backup.
func (b *Backup) Read(ctx context.Context, r protocol.ReadBackupRequest) ([]byte, error) {
	r.Backup = b.Backup
	var a protocol.ReadBackupAnswer
	if err := clienthook.Of(b.client).Call(ctx, protocol.OpReadBackup, r.Validate(), &r, &a); err != nil {
		return nil, err
	}
	return a.Data, nil
}

// End tells the broker that the backup is complete. The broker records that in its action log.
func (b *Backup) End(ctx context.Context) error {
	return clienthook.Of(b.client).Call(ctx, protocol.OpEndBackup, nil, &protocol.EndBackupRequest{Backup: b.Backup, Complete: true}, nil)
}

// GiveUp tells the broker that the backup is incomplete and will not be read further.
func (b *Backup) GiveUp(ctx context.Context) error {
	return clienthook.Of(b.client).Call(ctx, protocol.OpEndBackup, nil, &protocol.EndBackupRequest{Backup: b.Backup}, nil)
}

// OwnRights returns the rights of the client's user. A broker without users allows everything.
func OwnRights(ctx context.Context, c *client.Client) ([]protocol.UserRight, error) {
	var answer protocol.ShowRightsAnswer
	err := clienthook.Of(c).Call(ctx, protocol.OpShowRights, nil, nil, &answer)
	return answer.Rights, err
}

// ShowShards returns the name of the broker's shard, and its list of shards.
func ShowShards(ctx context.Context, c *client.Client) (a protocol.ShowShardsAnswer, err error) {
	err = clienthook.Of(c).Call(ctx, protocol.OpShowShards, nil, nil, &a)
	return a, err
}

// SetShards stores the name of one shard and the list of all shards. Package shardlist changes all of them safely.
func SetShards(ctx context.Context, c *client.Client, r *protocol.SetShardsRequest) error {
	return clienthook.Of(c).Call(ctx, protocol.OpSetShards, r.Validate(), r, nil)
}
