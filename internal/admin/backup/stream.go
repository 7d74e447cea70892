package backup

import (
	"archive/tar"
	"cmp"
	"context"
	"io"

	"github.com/leasemq/leasemq/client"
)

// ToStream writes a backup of the broker to w as a tar stream. The last file is backup.json, so a restore can detect a
// truncated stream.
func ToStream(ctx context.Context, c *client.Client, w io.Writer, o Options) (*Report, error) {
	s, err := begin(ctx, c, nil, o)
	if err != nil {
		return nil, err
	}
	defer s.end()
	parts, m, out := s.parts(), s.manifest(), tar.NewWriter(w)
	s.done.AllFiles = len(parts)
	for i := range parts {
		s.done.AllBytes += parts[i].Bytes
	}
	add := func(name string, size int64) error {
		return out.WriteHeader(&tar.Header{Name: name, Typeflag: tar.TypeReg, Size: size, Mode: 0o600, ModTime: m.Time})
	}
	var lost []Damage
	for i := range parts {
		p := &parts[i]
		if err := add(p.Name, p.Bytes); err != nil {
			return nil, err
		}
		found, err := s.copyChecked(ctx, out, p)
		if err = cmp.Or(err, s.checker.refuseFatal(found)); err != nil {
			return nil, err
		}
		m.Files, lost = append(m.Files, p.File), append(lost, found...)
	}
	b := m.encode()
	if err := add(manifestName, int64(len(b))); err != nil {
		return nil, err
	}
	if _, err := out.Write(b); err != nil {
		return nil, err
	}
	if err := out.Close(); err != nil {
		return nil, err
	}
	s.complete = true
	return &Report{Manifest: m, Copied: s.done.Bytes, Lost: lost, Unchecked: s.checker.skipped}, nil
}
