package client

import (
	"context"

	"github.com/leasemq/leasemq/protocol"
)

// Backup is what a running broker has fixed for a copy of its data. `leasemq backup` stores it as files.
type Backup struct {
	protocol.BeginBackupAnswer
	client *Client
}

// BeginBackup fixes what a backup has: everything that was answered before. The broker keeps old log for it until
// End or GiveUp, or until a minute has passed without a Read. older names an earlier backup, by its BeginBackupAnswer: then
// Continues says whether the log is the same. The zero value: there is none.
//
// Errors: ErrUnsupported from a broker that is older than this call.
func (c *Client) BeginBackup(ctx context.Context, older protocol.BeginBackupRequest) (*Backup, error) {
	b := &Backup{client: c}
	if err := c.admin(ctx, protocol.OpBeginBackup, nil, &older, &b.BeginBackupAnswer); err != nil {
		return nil, err
	}
	return b, nil
}

// Read reads a piece of a file: see protocol.ReadBackupRequest, whose Backup it fills in.
func (b *Backup) Read(ctx context.Context, r protocol.ReadBackupRequest) ([]byte, error) {
	r.Backup = b.Backup
	if err := r.Validate(); err != nil {
		return nil, refused(protocol.OpReadBackup, err)
	}
	var a protocol.ReadBackupAnswer
	if err := b.client.link.whole(ctx, protocol.OpReadBackup, &r, &a); err != nil {
		return nil, err
	}
	return a.Data, nil
}

// End tells the broker that all of the backup is stored. Its log of actions says so.
func (b *Backup) End(ctx context.Context) error {
	return b.client.admin(ctx, protocol.OpEndBackup, nil, &protocol.EndBackupRequest{Backup: b.Backup, Complete: true}, nil)
}

// GiveUp tells the broker that nothing more is read, and that the backup is incomplete.
func (b *Backup) GiveUp(ctx context.Context) error {
	return b.client.admin(ctx, protocol.OpEndBackup, nil, &protocol.EndBackupRequest{Backup: b.Backup}, nil)
}
