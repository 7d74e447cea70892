//go:build !unix

package fileowner

// Inherit does nothing on this platform.
func Inherit(path string) error { return nil }
