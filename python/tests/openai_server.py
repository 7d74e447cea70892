"""A server on the loopback interface that answers like OpenAI's API for chat completions."""

import json
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

WORDS = ["It is ", "Paris."]


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.calls += 1
        fails = self.server.calls <= self.server.failures
        head = {"id": "chatcmpl-1", "created": 1, "model": request["model"]}
        if request.get("stream"):
            deltas = [{"role": "assistant"}, *({"content": word} for word in WORDS)]
            choices = [[{"index": 0, "delta": delta}] for delta in deltas]
            choices += [[{"index": 0, "delta": {}, "finish_reason": "stop"}], []]
            chunks = [json.dumps(head | {"object": "chat.completion.chunk", "choices": c}) for c in choices]
            events = [f"data: {chunk}\n\n".encode() for chunk in [*chunks, "[DONE]"]]
            self.answer(200, "text/event-stream", events, len(events) if not fails else 2)
        else:
            text = '{"name": "Paris"}' if "response_format" in request else "".join(WORDS)
            choice = {"index": 0, "finish_reason": "stop", "message": {"role": "assistant", "content": text}}
            body = json.dumps(head | {"object": "chat.completion", "choices": [choice]}).encode()
            self.answer(self.server.status if fails else 200, "application/json", [body], 1)

    def answer(self, status, content_type, parts, num_written):
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(sum(map(len, parts))))
        self.end_headers()
        self.wfile.write(b"".join(parts[:num_written]))

    def log_message(self, *_):
        pass


@contextmanager
def serve():
    """Yields the server. Its first ``failures`` calls get the ``status``, or a stream that breaks off."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.calls, server.failures, server.status = 0, 0, 500
        server.url = f"http://127.0.0.1:{server.server_port}/v1"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
