"""Sends a message, takes it under a lease, prints it and acks it. Needs a broker, and nothing but Python 3."""
import os, socket, struct, sys

host, port = (sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:7650").rsplit(":", 1)
connection = socket.create_connection((host, int(port)))
stream = connection.makefile("rb")
HELLO, REGISTER, UNREGISTER, SEND, POP, ACK = 1, 2, 4, 5, 6, 7  # opcodes
ANSWER, CREATE = 1, 4  # flags

def call(opcode, body, flags=0):
    """Sends a request and returns the body of its answer."""
    connection.sendall(struct.pack("<2sBBHHQII", b"LQ", 1, opcode, flags, 0, 1, len(body), 0) + body)
    while True:
        _, _, _, flags, status, _, length, _ = struct.unpack("<2sBBHHQII", stream.read(24))
        answer = stream.read(length)
        if status > 1:  # neither OK nor EMPTY: the body says why
            sys.exit(f"status {status}: {answer[11:].decode()}")
        if flags & ANSWER:  # other frames are pushes
            return answer

def call_for_one(opcode, body, flags=0):
    """The same for a batch of one entry, which has a status of its own."""
    status = struct.unpack_from("<IH", call(opcode, body, flags))[1]
    if status:
        sys.exit(f"opcode {opcode}: the entry's status is {status}")

def short(text):
    return bytes([len(text)]) + text

call(HELLO, struct.pack("<BBQH", 1, 1, 0, 0) + short(b"hello.py"))
text = b"hello, world"
message = struct.pack("<BBBBBBHII", 0, 0, 0, 0, 0, 0, 0, len(text), len(text)) + text
batch = struct.pack("<iQQ", -1, 0, 0) + short(b"greetings") + struct.pack("<II", 1, len(message)) + message
call_for_one(SEND, batch, CREATE)

names = short(b"readers") + short(os.urandom(8).hex().encode()) + short(b"hello.py")  # group, consumer id, client info
session = call(REGISTER, os.urandom(16) + struct.pack("<QI", 0, 0) + names + struct.pack("<I", 0), CREATE)[:8]
pop = struct.pack("<QQQIIIHBBB", 0, 0, 0, 0, 0, 5000, 1, 0, 0, 0) + short(b"greetings") + struct.pack("<I", 0)
answer = call(POP, session + pop)
if struct.unpack_from("<I", answer, 16)[0] == 1:  # one message: its row is at 20, its record at 140
    receipt, record = answer[56:136], answer[140:140 + struct.unpack_from("<I", answer, 24)[0]]
    if record[104]:  # the field "compression"
        sys.exit("the body is compressed, and this client cannot decompress it")
    print(record[-struct.unpack_from("<I", record, 112)[0]:].decode())
    call_for_one(ACK, session + struct.pack("<IB", 1, 0) + short(receipt))
call(UNREGISTER, session)
