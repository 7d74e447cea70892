package netserver

import "testing"

func TestBusyConnectionsReuseTheirBuffers(t *testing.T) {
	var pool bufpool
	var buffers [busyConnections][]byte
	allocations := testing.AllocsPerRun(10, func() {
		for i := range buffers {
			buffers[i] = pool.get(passBytes)
		}
		for _, b := range buffers {
			pool.put(b)
		}
	})
	if allocations != 0 {
		t.Errorf("a pass over %d connections allocates %v times", len(buffers), allocations)
	}
}
