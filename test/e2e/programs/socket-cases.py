"""Observes both ends of TCP connections, for tcp(7), ip(7) and socket(7).

Usage: socket-cases.py CLIENT_NAMESPACE SERVER_NAMESPACE ADDRESS FIRST_PORT CASE...
The cases run concurrently on consecutive ports. Prints one JSON object, with a text for each case.
It is Python because Node has neither setsockopt() nor MSG_OOB. Needs root, for setns(2).
"""
import ctypes, errno, fcntl, json, os, select, struct, subprocess, sys, time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from socket import *

CLIENT, SERVER, ADDRESS, FIRST_PORT, *CASES = sys.argv[1:]
FAMILY = AF_INET6 if ":" in ADDRESS else AF_INET
OUTAGE_SECONDS = int(os.environ.get("OUTAGE_SECONDS", 40))
SIOCATMARK, SIOCOUTQ, TCP_SAVE_SYN, TCP_SAVED_SYN = 0x8905, 0x5411, 27, 28
ABORT = (SOL_SOCKET, SO_LINGER, struct.pack("ii", 1, 0))
INLINE = (SOL_SOCKET, SO_OOBINLINE, 1)
REUSE = (SOL_SOCKET, SO_REUSEADDR, 1)
RESPONSE = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"
background = ThreadPoolExecutor(64).submit


def enter(namespace):
    with open(f"/run/netns/{namespace}") as file:
        assert ctypes.CDLL(None).setns(file.fileno(), 0) == 0


def limit(end, seconds=30):
    """Unlike settimeout(), this leaves the socket blocking."""
    for name in SO_RCVTIMEO, SO_SNDTIMEO:
        end.setsockopt(SOL_SOCKET, name, struct.pack("ll", seconds, 0))
    return end


def create(namespace, *options):
    enter(namespace)
    end = limit(socket(FAMILY))
    for option in options:
        end.setsockopt(*option)
    return end


def listen(port, *options, backlog=128):
    listener = create(SERVER, REUSE, *options)
    listener.bind(("", port))
    listener.listen(backlog)
    return listener


def connect(port, *options, source_port=0):
    client = create(CLIENT, *options)
    if source_port:
        client.bind(("", source_port))
    client.connect((ADDRESS, port))
    return client


def pair(port, *options):
    listener = listen(port, *options)
    return connect(port, *options), listener.accept()[0]


def outcome(call):
    try:
        return call()
    except OSError as error:
        return errno.errorcode[error.errno]


def read(end, count):
    data = b""
    while len(data) < count and (more := end.recv(count - len(data))):
        data += more
    return data


def drain(end):
    """Returns the number of bytes, and how the stream ended."""
    count = 0
    while isinstance(more := outcome(lambda: end.recv(65536)), bytes) and more:
        count += len(more)
    return f"{count} {more or 'EOF'}"


def wait(end, event, seconds=15):
    poller = select.poll()
    poller.register(end, event)
    return bool(poller.poll(seconds * 1000))


def ioctl(end, request):
    return struct.unpack("i", fcntl.ioctl(end, request, b"1234"))[0]


def until_acknowledged(end):
    deadline = time.monotonic() + 30
    while ioctl(end, SIOCOUTQ) and time.monotonic() < deadline:
        time.sleep(0.02)
    return ioctl(end, SIOCOUTQ) == 0


def both_ways(case, *options):
    return lambda port: " / ".join(
        dict.fromkeys([case(*pair(port, *options)), case(*reversed(pair(port, *options)))]))


def start_outage(port, seconds):
    """Drops the port's packets where they arrive, so that the sender gets no error.

    It stands for the network, not a firewall, so the agent's multicast probe passes."""
    for namespace in CLIENT, SERVER:
        enter(namespace)
        subprocess.run(["nft", "-f", "-"], check=True, text=True, input=f"""
          table inet outage{port} {{
            set ports {{ type inet_service; flags timeout; elements = {{ {port} timeout {seconds}s }}; }}
            chain first {{ type filter hook prerouting priority -400;
              meta pkttype != host accept; iif eth0 tcp dport @ports drop; iif eth0 tcp sport @ports drop; }}
          }}""")


# ---- opening

def refused_after_close(port):
    ends = pair(port)
    return outcome(lambda: connect(port) and "connected")


def socat_twice(port):
    """Galera's state transfer: the receiver listens twice, and the sender retries."""
    version, host = ("6", f"[{ADDRESS}]") if FAMILY == AF_INET6 else ("4", ADDRESS)
    counts = []
    for _ in range(2):
        enter(CLIENT)
        sender = subprocess.Popen(["socat", "-u", "OPEN:/dev/zero,readbytes=200000",
                                   f"TCP:{host}:{port},retry=300,interval=0.05"])
        time.sleep(0.3)
        enter(SERVER)
        receiver = ["timeout", "15", "socat", "-u", f"TCP{version}-LISTEN:{port},reuseaddr", "-"]
        counts.append(len(subprocess.run(receiver, stdout=subprocess.PIPE).stdout))
        assert sender.wait() == 0
    return counts


def accepts(port):
    listener = listen(port)
    for _ in range(100):
        connect(port).sendall(b"x")
    ends = {drain(listener.accept()[0]) for _ in range(100)}
    return ", ".join(ends) + (", and more" if wait(listener, select.POLLIN, 1) else "")


def full_backlog(port):
    listener = listen(port, backlog=1)
    clients = [background(lambda: (end := connect(port), end.sendall(b"x"), end.recv(1))[2]) for _ in range(6)]
    time.sleep(12)
    listener.listen(128)
    for _ in clients:
        server = listener.accept()[0]
        server.sendall(server.recv(1))
    return b"".join(client.result() for client in clients)


def defer_accept(port):
    listener = listen(port, (IPPROTO_TCP, TCP_DEFER_ACCEPT, 30))
    client = connect(port)
    is_early = wait(listener, select.POLLIN, 1)
    client.sendall(b"x")
    return "early" if is_early else listener.accept()[0].recv(1)


def fast_open(port):
    listener, client = listen(port, (IPPROTO_TCP, TCP_FASTOPEN, 8)), create(CLIENT)
    client.sendto(b"x", MSG_FASTOPEN, (ADDRESS, port))
    return listener.accept()[0].recv(1)


def addresses(port):
    client, server = pair(port)
    return client.getpeername() == server.getsockname() and client.getsockname()[0] == server.getpeername()[0]


def source_port(port):
    listener, client = listen(port), connect(port, source_port=port + 10000)
    return listener.accept()[1][1] == client.getsockname()[1]


def shared_source_port(port):
    """Runs twice. Linux also picks one source port for two destinations by itself."""
    listener, client = listen(port), connect(port, REUSE, source_port=25000 + port // 100)
    time.sleep(40)  # outlasts the other connect()
    client.sendall(b"x")
    return listener.accept()[0].recv(1)


def privileged_port(port):
    listener, ends = listen(port), []
    for source in 0, 700, 0, 1023, 1024:
        ends.append((connect(port, REUSE, source_port=source), *listener.accept()))
    return [peer[1] < 1024 for _, _, peer in ends]


def received_syn(port, option):
    listener, client = listen(port, (IPPROTO_TCP, TCP_SAVE_SYN, 1)), connect(port, option)
    return listener.accept()[0].getsockopt(IPPROTO_TCP, TCP_SAVED_SYN, 256)


def dscp(port):
    if FAMILY == AF_INET:
        return received_syn(port, (IPPROTO_IP, IP_TOS, 0x20))[1]
    return received_syn(port, (IPPROTO_IPV6, IPV6_TCLASS, 0x20))[0] << 4 & 0xF0


def ttl(port):
    if FAMILY == AF_INET:
        return received_syn(port, (IPPROTO_IP, IP_TTL, 255))[8]
    return received_syn(port, (IPPROTO_IPV6, IPV6_UNICAST_HOPS, 255))[7]


def max_segment(port):
    listener, client = listen(port), connect(port, (IPPROTO_TCP, TCP_MAXSEG, 600))
    return listener.accept()[0].getsockopt(IPPROTO_TCP, TCP_MAXSEG) <= 600


def small_segments(port):
    """Linux sizes the send buffer by the segments, and a stalled transfer fills it."""
    return all(end.getsockopt(IPPROTO_TCP, TCP_MAXSEG) < 8000 for end in pair(port))


def client_on_device(port):
    listener, client = listen(port), connect(port, (SOL_SOCKET, SO_BINDTODEVICE, b"eth0"))
    client.sendall(b"x")
    return listener.accept()[0].recv(1)


def listener_on_device(port):
    listener, client = listen(port, (SOL_SOCKET, SO_BINDTODEVICE, b"eth0")), connect(port)
    client.sendall(b"x")
    return listener.accept()[0].recv(1)


# ---- data

@both_ways
def urgent(sender, receiver):
    sender.setsockopt(IPPROTO_TCP, TCP_NODELAY, 1)
    seen = set()
    for _ in range(50):
        sender.send(b"ab"), sender.send(b"!", MSG_OOB), sender.send(b"cd")
        wait(receiver, select.POLLPRI)
        seen.add(f"{receiver.recv(1, MSG_OOB).decode()} {read(receiver, 4).decode()}")
    return ", ".join(seen)


def find_mark(sender, receiver):
    background(lambda: (sender.sendall(bytes(3_000_000)), sender.send(b"!", MSG_OOB), sender.send(b"cd")))
    time.sleep(1)
    count = 0
    while wait(receiver, select.POLLIN) and not ioctl(receiver, SIOCATMARK):
        assert (more := receiver.recv(65536))
        count += len(more)
    return f"{count} {read(receiver, 3).decode()}"


urgent_after_bulk = both_ways(find_mark, INLINE)


def urgent_first(port):
    listener, client = listen(port), connect(port)
    client.send(b"!", MSG_OOB), client.send(b"cd")
    server = listener.accept()[0]
    wait(server, select.POLLPRI)
    return server.recv(1, MSG_OOB) + read(server, 2)


def urgent_twice(port):
    client, server = pair(port, INLINE)
    client.send(b"1", MSG_OOB), client.send(b"2", MSG_OOB), client.send(b"cd")
    return read(server, 4)


def local_options(port):
    client, server = pair(port, (IPPROTO_TCP, TCP_CORK, 1), (SOL_SOCKET, SO_RCVLOWAT, 4),
                          (SOL_SOCKET, SO_RCVBUF, 4096), (IPPROTO_TCP, TCP_CONGESTION, b"reno"))
    client.send(b"ab", MSG_MORE), client.send(b"cd")
    return server.recv(9, MSG_PEEK) + server.recv(4, MSG_WAITALL)


def unacknowledged(port):
    listener, client = listen(port, (SOL_SOCKET, SO_RCVBUF, 2048)), connect(port)
    client.sendall(bytes(12_000))
    return not until_acknowledged(client)


# ---- closing

@both_ways
def half_close(first, second):
    first.shutdown(SHUT_WR)
    assert wait(second, select.POLLRDHUP)
    second.sendall(b"late"), second.close()
    return drain(first)


def half_close_at_once(port):
    listener, client = listen(port), connect(port)
    client.shutdown(SHUT_WR)
    listener.accept()[0].sendall(b"late")
    return drain(client)


@both_ways
def abort(first, second):
    first.setsockopt(*ABORT), first.sendall(b"error"), first.close()
    return drain(second)


@both_ways
def abort_after_acknowledgement(first, second):
    received = background(drain, second)
    first.sendall(bytes(3_000_000))
    until_acknowledged(first)
    first.setsockopt(*ABORT), first.close()
    return received.result()


@both_ways
def close_with_unread(first, second):
    second.sendall(b"x"), wait(first, select.POLLIN), first.close()
    return drain(second)


@both_ways
def write_after_close(first, second):
    first.close(), drain(second)
    for _ in range(300):
        if (result := outcome(lambda: second.send(b"x"))) != 1:
            return result
        time.sleep(0.05)


def reset_after_end(port):
    """A host also sends such a reset in reply to a keepalive probe, a minute after close()."""
    listener, client = listen(port, (SOL_SOCKET, SO_RCVBUF, 2048)), connect(port)
    server = listener.accept()[0]
    received = background(lambda: time.sleep(3) or drain(server))
    client.sendall(bytes(12_000)), client.shutdown(SHUT_WR)
    until_acknowledged(client)
    client.setsockopt(*ABORT), client.close()
    return received.result()


# ---- waiting

def reply_late(first, second):
    first.shutdown(SHUT_WR)
    time.sleep(70)
    second.sendall(b"late"), second.close()
    return drain(first)


def late_response(port):
    return reply_late(*pair(port))


def late_request(port):
    return reply_late(*reversed(pair(port)))


def connect_in_outage(port):
    listener = listen(port)
    start_outage(port, 12)
    connect(port).sendall(b"x")
    return drain(listener.accept()[0])


def post(port, split, between):
    request = b"POST / HTTP/1.1\r\nhost: app\r\ncontent-length: 4\r\n\r\nBODY"
    patience = 2 * OUTAGE_SECONDS + 30
    listener, client = limit(listen(port), patience), limit(connect(port), patience)
    client.sendall(request[:split])
    between(client)
    client.sendall(request[split:])
    server, received = listener.accept()[0], b""
    while not received.endswith(b"BODY") and (more := server.recv(4096)):
        received += more
    server.sendall(RESPONSE)
    return read(client, 12)


def outage_in_head(port):
    return post(port, 20, lambda _: start_outage(port, OUTAGE_SECONDS))


def outage_in_body(port):
    return post(port, -2, lambda _: start_outage(port, OUTAGE_SECONDS))


def pause_in_head(port):
    return post(port, 20, lambda _: time.sleep(OUTAGE_SECONDS))


def urgent_in_body(port):
    return post(port, -2, lambda client: client.send(b"!", MSG_OOB))


def run(case, port):
    time.sleep(0.7 * CASES[::-1].index(case))  # spreads the load; the longest cases are the last
    result = outcome(lambda: globals()[case.split(":")[0]](port))
    return result.decode() if isinstance(result, bytes) else str(result)


# Each case has a process, because a child that one case starts would hold the sockets of the others.
processes = ProcessPoolExecutor(len(CASES))
results = {case: processes.submit(run, case, int(FIRST_PORT) + i) for i, case in enumerate(CASES)}
print(json.dumps({case: result.result() for case, result in results.items()}))
