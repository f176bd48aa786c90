# Sends datagrams around the path MTU with each IP_MTU_DISCOVER setting, and prints those that arrive.
#   dont-fragment.py serve ADDRESS PORT
#   dont-fragment.py call ADDRESS PORT LENGTH...
#   dont-fragment.py first HOST PORT LENGTH...   (no shorter datagram precedes it)
import errno, socket, sys
from concurrent.futures import ThreadPoolExecutor

MODES = {"dont": 0, "want": 1, "do": 2, "probe": 3, "want-on-device": 1}
role, address, port, *lengths = sys.argv[1:]
end = (address, int(port))
family, option = (socket.AF_INET6, (41, 23)) if ":" in address else (socket.AF_INET, (0, 10))


def serve():
    s = socket.socket(family, socket.SOCK_DGRAM)
    s.bind(end)
    print("listens", flush=True)
    while True:
        request, client = s.recvfrom(9000)
        mode, length = map(int, request.split())
        s.setsockopt(*option, mode)
        try:
            s.sendto(bytes(length), client)
        except OSError:
            pass


def exchange(s, mode, up, down, tries):
    for _ in range(tries):
        try:
            s.send(f"{mode} {down}".ljust(up).encode())
            while len(s.recv(9000)) != down:
                pass
            return True
        except OSError:
            pass
    return False


def connect(name):
    s = socket.socket(family, socket.SOCK_DGRAM)
    s.setsockopt(*option, MODES[name])
    if name == "want-on-device":
        s.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
    s.settimeout(0.3)
    s.connect(end)
    # A sender confirms a base length before it probes (RFC 8899 5.2).
    for base in 1200, *[1300, 1301] * 2:
        assert exchange(s, MODES[name], base, base, 20), name
    return s


def call(s, case):
    name, direction, length = case
    up, down = (length, 9) if direction == "up" else (9, length)
    return exchange(s, MODES[name], up, down, 4)


def first(name, length):
    with socket.socket(family, socket.SOCK_DGRAM) as s:
        s.setsockopt(*option, MODES[name])
        s.settimeout(3)
        s.connect(end)
        try:
            s.send(b"1 9".ljust(length))
            s.recv(9)
            return "arrives"
        except OSError as e:
            return f"{errno.errorcode.get(e.errno)} {s.getsockopt(0, 14)}"  # IP_MTU


if role == "serve":
    serve()
if role == "first":
    for name in "do", "want":
        for length in sorted(map(int, lengths), reverse=True):
            print(name, length, first(name, length))
    sys.exit()
# A socket on a device has no route to an IPv6 virtual IP.
names = [name for name in MODES if family == socket.AF_INET or name != "want-on-device"]
cases = [(name, way, int(n)) for name in names for way in ("up", "down") for n in lengths]
# One at a time: the agent drops probes only after a round trip at whose end none of its reads waited.
sockets = [connect(name) for name, _, _ in cases]
with ThreadPoolExecutor(len(cases)) as pool:
    for case, arrives in zip(cases, pool.map(call, sockets, cases)):
        if arrives:
            print(*case)
