package netserver

import "golang.org/x/sys/unix"

// raiseFileLimit raises the process's soft limit on open files to the hard limit, and returns the resulting limit. The
// Go runtime does this at startup too, but the limit may have been changed since.
func raiseFileLimit() uint64 {
	var l unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &l); err != nil {
		return 2 * reservedFiles
	}
	if l.Cur < l.Max {
		raised := l
		raised.Cur = l.Max
		// Some systems report a maximum that they do not grant. The old limit then stays.
		if unix.Setrlimit(unix.RLIMIT_NOFILE, &raised) == nil {
			return uint64(raised.Cur)
		}
	}
	return uint64(l.Cur)
}

// connectionCap returns the default for Options.MaxConnections, given the limit on open files. If that limit is less
// than twice reservedFiles, connections get half of it.
func connectionCap(fileLimit uint64) int {
	n := fileLimit / 2
	if fileLimit >= 2*reservedFiles {
		n = fileLimit - reservedFiles
	}
	return int(max(1, min(n, DefaultMaxConnections)))
}
