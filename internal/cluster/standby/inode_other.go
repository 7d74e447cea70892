//go:build !unix

package standby

func inodeOf(string) uint64 { return 0 }
