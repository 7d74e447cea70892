package backup

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/mmaplog"
)

// ReadSite returns the facts of the site in a data directory that no engine has open. It reads the log since the newest
// snapshot. Damage is for the caller or the broker to report, so the result has only the facts that precede it.
func ReadSite(ctx context.Context, dir string) sites.Facts {
	var site codec.Site
	var others codec.OtherSites
	errPastSite := errors.New("the rows of the site have been read")
	readRow := func(kind codec.RowKind, row []byte) error {
		switch kind {
		case codec.RowSite:
			return site.Decode(row)
		case codec.RowOtherSites:
			return others.Decode(bytes.Clone(row))
		case codec.RowTopic:
			return errPastSite
		}
		return nil
	}
	store := snapshot.NewStore(mmaplog.OS, filepath.Join(dir, "snapshots"))
	newestFirst, _ := store.List() // a missing directory is like an empty one
	var replayFrom uint64
	for _, position := range newestFirst {
		if _, err := store.Read(position, readRow); err == nil || errors.Is(err, errPastSite) {
			replayFrom = position
			break
		}
	}
	if log, err := mmaplog.OpenReader(mmaplog.OS, dir); err == nil {
		defer log.Close()
		_, _ = log.Scan(replayFrom, func(r mmaplog.Record) error {
			switch r.Header.Type {
			case codec.TypeSite:
				return site.Decode(r.Payload)
			case codec.TypeOtherSites:
				return others.Decode(bytes.Clone(r.Payload))
			}
			return ctx.Err()
		})
	}
	f := sites.FromRecord(&site)
	f.ApplyOthers(&others)
	return f
}
