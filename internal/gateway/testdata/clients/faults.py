"""A TCP proxy that disturbs the first reply that contains a marker. It can read only plaintext connections."""

import contextlib
import socket
import socketserver
import threading
import time

BREAK = b"break this reply"  # the reply is dropped, and the connection is closed after BREAK_S
STALL = b"stall this reply"  # the reply is held back for STALL_S, so that the client's receive times out
BREAK_S = 1.5
STALL_S = 17


class FaultyProxy(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, target: str) -> None:
        super().__init__(("127.0.0.1", 0), Relay)
        host, port = target.split(":")
        self.target, self.pending = (host, int(port)), {BREAK, STALL}
        self.address = f"127.0.0.1:{self.server_address[1]}"
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Relay(socketserver.BaseRequestHandler):
    server: FaultyProxy

    def handle(self) -> None:
        with contextlib.suppress(OSError), socket.create_connection(self.server.target) as gateway:
            threading.Thread(target=self.copy, args=(self.request, gateway, set()), daemon=True).start()
            self.copy(gateway, self.request, self.server.pending)

    def copy(self, source: socket.socket, sink: socket.socket, markers: set[bytes]) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if BREAK in markers and BREAK in data:
                    markers.remove(BREAK)
                    time.sleep(BREAK_S)
                    break
                if STALL in markers and STALL in data:
                    markers.remove(STALL)
                    time.sleep(STALL_S)
                sink.sendall(data)
        for end in source, sink:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
