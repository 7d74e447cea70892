package client

import (
	"context"

	"github.com/leasemq/leasemq/protocol"
)

// Backup is a consistent view of a running broker's data. The command "leasemq backup" copies it to files.
type Backup struct {
	protocol.BeginBackupAnswer
	client *Client
}

// BeginBackup starts a backup that contains everything that the broker has confirmed so far. The broker keeps the
// required log until End or GiveUp, or until a minute passes without a Read.
//
// For an incremental backup, fill older from the BeginBackupAnswer of the earlier backup. Continues then reports
// whether the broker's log continues that backup. Otherwise, pass the zero value.
//
// Errors: ErrUnsupported if the broker is too old for this call.
func (c *Client) BeginBackup(ctx context.Context, older protocol.BeginBackupRequest) (*Backup, error) {
	b := &Backup{client: c}
	if err := c.admin(ctx, protocol.OpBeginBackup, nil, &older, &b.BeginBackupAnswer); err != nil {
		return nil, err
	}
	return b, nil
}

// Read reads part of a file, as described by protocol.ReadBackupRequest. It fills in r.Backup.
func (b *Backup) Read(ctx context.Context, r protocol.ReadBackupRequest) ([]byte, error) {
	r.Backup = b.Backup
	if err := r.Validate(); err != nil {
		return nil, refused(protocol.OpReadBackup, err)
	}
	var a protocol.ReadBackupAnswer
	if err := b.client.link.roundTripAliased(ctx, protocol.OpReadBackup, &r, &a); err != nil {
		return nil, err
	}
	return a.Data, nil
}

// End tells the broker that the backup is complete. The broker records that in its action log.
func (b *Backup) End(ctx context.Context) error {
	return b.client.admin(ctx, protocol.OpEndBackup, nil, &protocol.EndBackupRequest{Backup: b.Backup, Complete: true}, nil)
}

// GiveUp tells the broker that the backup is incomplete and will not be read further.
func (b *Backup) GiveUp(ctx context.Context) error {
	return b.client.admin(ctx, protocol.OpEndBackup, nil, &protocol.EndBackupRequest{Backup: b.Backup}, nil)
}
