package slow

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"
)

// detour sends the loopback's packets out through the TUN device, and accepts them when they come back from it. The
// programs keep their usual addresses. Few kernels of virtual machines have netem, which would do the same.
const detour = `ip link set slow0 up mtu 65535 txqueuelen 10000
	echo 1 > /proc/sys/net/ipv4/conf/slow0/route_localnet
	echo 1 > /proc/sys/net/ipv4/conf/slow0/accept_local
	echo 0 > /proc/sys/net/ipv4/conf/slow0/rp_filter
	echo 0 > /proc/sys/net/ipv4/conf/all/rp_filter
	ip rule add priority 1 iif slow0 lookup local
	ip rule delete priority 0
	ip route add 127.0.0.0/8 dev slow0 src 127.0.0.1`

// maxPacketBytes has room for the MTU and the device's header.
const maxPacketBytes = 65535 + 64

// isolateNetwork moves the calling thread to a new network namespace.
func isolateNetwork() error {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return os.NewSyscallError("unshare", err)
	}
	return runScript("ip link set lo up")
}

// delayPackets delays each packet for 127.0.0.0/8 in the namespace that isolateNetwork has created.
func (m *Machine) delayPackets(delay time.Duration) error {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("/dev/net/tun: %w", err)
	}
	device := os.NewFile(uintptr(fd), "/dev/net/tun")
	if err := createTUN(fd); err != nil {
		return errors.Join(err, device.Close())
	}
	var spare [][]byte
	return delayLine[[]byte]{
		source: device,
		delay:  delay,
		receive: func() ([]byte, bool, error) {
			if len(spare) == 0 {
				spare = append(spare, make([]byte, maxPacketBytes))
			}
			packet := spare[len(spare)-1]
			spare = spare[:len(spare)-1]
			n, err := device.Read(packet)
			return packet[:n], true, err
		},
		release: func(packet []byte) error {
			_, err := device.Write(packet)
			spare = append(spare, packet[:maxPacketBytes])
			return err
		},
	}.start(m)
}

// createTUN creates a device that computes no checksums, as the loopback does not. A header on each packet tells the
// receiving side so.
func createTUN(fd int) error {
	request, err := unix.NewIfreq("slow0")
	if err != nil {
		return err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return os.NewSyscallError("TUNSETIFF", err)
	}
	if err := unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, unix.TUN_F_CSUM); err != nil {
		return os.NewSyscallError("TUNSETOFFLOAD", err)
	}
	return runScript(detour)
}

func runScript(script string) error {
	if output, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, bytes.TrimSpace(output))
	}
	return nil
}
