package main

import (
	"cmp"
	"errors"
	"fmt"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/bench/powercut/internal/disk"
)

var fileSystems = []string{"ext4", "xfs"}

// mkfsFlags keep the file systems from writing in the background, and from discarding blocks, which the disks cannot do.
var mkfsFlags = map[string][]string{
	"ext4": {"-q", "-b", "4096", "-E", "nodiscard,assume_storage_prezeroed=1"},
	"xfs":  {"-q", "-K"},
}

// machine is the hardware under test: the disks of fusedisk, their file systems, and the processes that use them.
type machine struct {
	dir        string
	array      *rpc.Client
	loops      [disk.Count]*os.File
	fileSystem string
	mounted    int // the disks below this number are mounted
	processes  []*process
}

// openMachine mounts fusedisk in dir, and attaches a loop device to each disk. It must run in the namespaces and with
// the descriptors that launch provides.
func openMachine(dir string) (*machine, error) {
	const fuseFD, controlFD = 3, 4
	if err := raiseLoopback(); err != nil {
		return nil, fmt.Errorf("loopback interface: %w", err)
	}
	images := filepath.Join(dir, "images")
	if err := os.Mkdir(images, 0o700); err != nil {
		return nil, err
	}
	if err := unix.Mount("fusedisk", images, "fuse", 0, fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0", fuseFD)); err != nil {
		return nil, unavailableError{"FUSE", fmt.Errorf("mount: %w", err)}
	}
	unix.Close(fuseFD) // so that requests fail if fusedisk ends
	unix.CloseOnExec(controlFD)
	control := os.NewFile(controlFD, "control")
	if _, err := control.Write([]byte{0}); err != nil {
		return nil, err
	}
	m := &machine{dir: dir, array: rpc.NewClient(control)}
	for i := range m.loops {
		image, err := unix.Open(filepath.Join(images, strconv.Itoa(i)), unix.O_RDWR|unix.O_CLOEXEC, 0)
		if err != nil {
			return nil, fmt.Errorf("disk %d of fusedisk: %w", i, err)
		}
		m.loops[i], err = attachLoop(image)
		unix.Close(image)
		if err != nil {
			return nil, unavailableError{"loop devices", err}
		}
		if err := os.Mkdir(m.path(i), 0o700); err != nil {
			return nil, err
		}
	}
	return m, nil
}

func raiseLoopback() error {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	request, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}
	request.SetUint16(unix.IFF_UP)
	return unix.IoctlIfreq(socket, unix.SIOCSIFFLAGS, request)
}

// attachLoop attaches a free loop device to a file. The kernel detaches it once it is neither open nor mounted.
func attachLoop(image int) (*os.File, error) {
	control, err := os.Open("/dev/loop-control")
	if err != nil {
		return nil, err
	}
	defer control.Close()
	for tries := 1; ; tries++ {
		n, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, err
		}
		loop, err := os.OpenFile(fmt.Sprint("/dev/loop", n), os.O_RDWR, 0)
		if err != nil {
			return nil, err
		}
		config := unix.LoopConfig{Fd: uint32(image), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}
		if err = unix.IoctlLoopConfigure(int(loop.Fd()), &config); err == nil {
			return loop, nil
		}
		loop.Close()
		if !errors.Is(err, unix.EBUSY) || tries == 10 { // EBUSY means that another program took the device first
			return nil, fmt.Errorf("%s: %w", loop.Name(), err)
		}
	}
}

// path returns the mount point of a disk, or a path below it.
func (m *machine) path(disk int, names ...string) string {
	return filepath.Join(m.dir, fmt.Sprint("disk", disk), filepath.Join(names...))
}

// call calls a method of disk.Array that has no result.
func (m *machine) call(method string, argument any) error {
	if err := m.array.Call("Array."+method, argument, nil); err != nil {
		return fmt.Errorf("fusedisk: %s: %w", method, err)
	}
	return nil
}

func (m *machine) hold() error { return m.call("Hold", disk.None{}) }

// arm sets a trap, and returns a channel that is closed when the disks are held.
func (m *machine) arm(t disk.Trap) (<-chan struct{}, error) {
	held := make(chan struct{})
	err := m.call("Arm", t)
	go func() {
		defer close(held)
		_ = m.call("AwaitTrap", disk.None{}) // the next call fails too
	}()
	return held, err
}

// countRequests returns the number of writes and flushes that a disk receives while do runs.
func (m *machine) countRequests(disk int, do func() error) (int, error) {
	var before, after int
	err := cmp.Or(m.array.Call("Array.Requests", disk, &before), do(), m.array.Call("Array.Requests", disk, &after))
	return after - before, err
}

// format erases all disks, and mounts a new file system on each of the first n.
func (m *machine) format(fileSystem string, n int) error {
	if err := cmp.Or(m.powerOff(0), m.call("PowerOn", true)); err != nil {
		return err
	}
	m.fileSystem = fileSystem
	for _, loop := range m.loops[:n] {
		if out, err := exec.Command("mkfs."+fileSystem, append(mkfsFlags[fileSystem], loop.Name())...).CombinedOutput(); err != nil {
			return fmt.Errorf("mkfs.%s: %w\n%s", fileSystem, err, out)
		}
	}
	return m.mount(n)
}

func (m *machine) mount(n int) error {
	for ; m.mounted < n; m.mounted++ {
		err := unix.Mount(m.loops[m.mounted].Name(), m.path(m.mounted), m.fileSystem, 0, "")
		if errors.Is(err, unix.ENODEV) {
			return unavailableError{"a kernel with " + m.fileSystem, err}
		} else if err != nil {
			return fmt.Errorf("cannot mount %s on disk %d; see the kernel log: %w", m.fileSystem, m.mounted, err)
		}
	}
	return nil
}

// powerOff cuts the power. It ends all processes and unmounts the disks. The seed selects the writes that survive.
func (m *machine) powerOff(seed uint64) error {
	err := m.hold()
	// The kills must precede Cut, after which flushes lie. But a process cannot end while its request is held.
	for _, p := range m.processes {
		p.signal(unix.SIGKILL)
	}
	err = cmp.Or(err, m.call("Cut", seed))
	for _, p := range m.processes {
		<-p.done
	}
	m.processes = nil
	for ; m.mounted > 0; m.mounted-- {
		i := m.mounted - 1
		// BLKFLSBUF empties the page cache of the device, which may hold discarded writes.
		if e := cmp.Or(unix.Unmount(m.path(i), 0), unix.IoctlSetInt(int(m.loops[i].Fd()), unix.BLKFLSBUF, 0)); e != nil {
			return cmp.Or(err, fmt.Errorf("cannot unmount disk %d: %w", i, e))
		}
	}
	return err
}

// powerCycle cuts the power, restores it, and mounts the disks again.
func (m *machine) powerCycle(seed uint64) error {
	n := m.mounted
	if err := m.powerOff(seed); err != nil {
		return err
	}
	if err := m.call("PowerOn", false); err != nil {
		return err
	}
	return m.mount(n)
}

// watch returns a channel that is closed at the first inotify event in dir that matches mask. The caller must call stop.
func watch(dir string, mask uint32) (happened <-chan struct{}, stop func() error, err error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, nil, fmt.Errorf("inotify: %w", err)
	}
	events := os.NewFile(uintptr(fd), "inotify")
	if _, err := unix.InotifyAddWatch(fd, dir, mask); err != nil {
		events.Close()
		return nil, nil, fmt.Errorf("cannot watch %s: %w", dir, err)
	}
	c := make(chan struct{})
	go func() {
		if _, err := events.Read(make([]byte, 4096)); err == nil {
			close(c)
		}
	}()
	return c, events.Close, nil
}

// syncFileSystem makes everything durable on the file system that contains path.
func syncFileSystem(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return unix.Syncfs(int(f.Fd()))
}
