// Command fusedisk serves the disks of bench/powercut through FUSE, as the files 0, 1 and so on. It is a module of its
// own, so that leasemq does not depend on the FUSE library.
//
// Descriptor 3 is an open /dev/fuse, and descriptor 4 is a socket. The peer mounts the former and sends one byte. It
// then controls a disk.Array through net/rpc. The command exits when the socket closes.
package main

import (
	"context"
	"log"
	"net/rpc"
	"os"
	"strconv"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/leasemq/leasemq/bench/powercut/internal/disk"
)

// maxHold limits how long a request is held. A peer that is killed during a hold may have to unmount before its socket
// closes, and only the end of this process lets it do so.
const maxHold = time.Minute

func main() {
	control := os.NewFile(4, "control")
	if _, err := control.Read(make([]byte, 1)); err != nil {
		return // the peer could not mount, and reports why
	}
	array, root := disk.NewArray(), &fs.Inode{}
	options := &fs.Options{OnAdd: func(ctx context.Context) {
		for i := range disk.Count {
			root.AddChild(strconv.Itoa(i), root.NewPersistentInode(ctx, &image{array: array, disk: i}, fs.StableAttr{}), false)
		}
	}}
	options.DisableXAttrs = true
	if _, err := fs.Mount("/dev/fd/3", root, options); err != nil {
		log.Fatal("fusedisk: ", err)
	}
	if err := rpc.Register(array); err != nil {
		log.Fatal("fusedisk: ", err)
	}
	rpc.ServeConn(exitAtEOF{control})
}

// exitAtEOF ends the process when a read fails. The RPC server would wait for its unfinished calls instead.
type exitAtEOF struct{ *os.File }

func (f exitAtEOF) Read(p []byte) (int, error) {
	n, err := f.File.Read(p)
	if err != nil {
		os.Exit(0)
	}
	return n, nil
}

// image is the file of one disk.
type image struct {
	fs.Inode
	array *disk.Array
	disk  int
}

var _ interface {
	fs.NodeGetattrer
	fs.NodeOpener
	fs.NodeReader
	fs.NodeWriter
	fs.NodeFsyncer
} = (*image)(nil)

func (*image) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Mode, out.Size = 0o600, disk.Bytes
	return 0
}

// Open bypasses the page cache, so that the Array sees every request when the loop device makes it.
func (*image) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO, 0
}

func (i *image) Read(_ context.Context, _ fs.FileHandle, p []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	errno := i.array.Read(i.disk, p, off)
	return fuse.ReadResultData(p), errno
}

func (i *image) Write(_ context.Context, _ fs.FileHandle, p []byte, off int64) (uint32, syscall.Errno) {
	defer startWatchdog().Stop()
	return uint32(len(p)), i.array.Write(i.disk, p, off)
}

func (i *image) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno {
	defer startWatchdog().Stop()
	return i.array.Flush(i.disk)
}

func startWatchdog() *time.Timer {
	return time.AfterFunc(maxHold, func() { log.Fatal("fusedisk: a request was held for ", maxHold) })
}
