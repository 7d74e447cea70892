//go:build !unix

package fileowner

// Inherit does nothing on this platform.
func Inherit(path string) error { return nil }

// HiddenFrom reports false on this platform.
func HiddenFrom(dataDir, file string) (owner, group string, hidden bool) { return "", "", false }

// RefuseRoot returns nil on this platform.
func RefuseRoot(dataDir string) error { return nil }

// IsForeignVolume reports false on this platform.
func IsForeignVolume(dir string) bool { return false }
