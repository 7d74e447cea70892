// Command powercut cuts the power under real brokers on real file systems, and checks that nothing confirmed is lost.
//
//	go run ./bench/powercut --cuts 1000
//
// Each file system lies on a loop device. The device's file is served through FUSE by the command fusedisk, which keeps
// writes in a volatile cache until they are flushed. To cut the power, powercut holds all requests, kills the brokers,
// keeps a random subset of the cache, unmounts while further writes are discarded, and mounts again.
//
// A run consists of series. Each series has new file systems and one scenario:
//
//   - broker: one broker under load, judged by a drill.Ledger, by its log and by "leasemq log verify".
//   - cluster: the same with three nodes, which lose power at the same time.
//   - commands: the commands that write. What a command has done must survive a cut at its exit.
//   - sectors: a block is unreadable until it is written again. A cluster must repair it, and a single broker must still
//     be backed up and become a cluster.
//
// A violation ends its series. The command then keeps the brokers' logs and a copy of their files, and exits with 1
// after the last series. The seed repeats the choices of a run, but not its timing.
//
// The command needs Linux, root, FUSE and loop devices. If one is missing, it prints a line that begins with SKIPPED
// and exits with 0. Its mounts and ports are in private namespaces, so the kernel releases them and the loop devices
// however the command ends.
package main
