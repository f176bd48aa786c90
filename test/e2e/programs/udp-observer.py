"""Reports what a UDP program can observe (udp(7), ip(7), ipv6(7), socket(7)).

Usage: serve PORT | observe HOST PORT | closed HOST PORT | broadcast HOST PORT.
Also: serve-destination PORT | destination HOST PORT. Node has no API for ancillary data.
"""
import json
import select
import socket as s
import struct
import sys
import time

UDP_CORK, UDP_SEGMENT, IP_RECVTTL, SO_NO_CHECK, IP_PKTINFO = 1, 103, 12, 11, 8
# Level, the types for TOS and TTL, and the options that request them.
FIELDS = {
    s.AF_INET: (s.IPPROTO_IP, s.IP_TOS, s.IP_TTL, s.IP_RECVTOS, IP_RECVTTL),
    s.AF_INET6: (s.IPPROTO_IPV6, s.IPV6_TCLASS, s.IPV6_HOPLIMIT, s.IPV6_RECVTCLASS, s.IPV6_RECVHOPLIMIT),
}


def open_socket(host):
    sock = s.socket(s.AF_INET6 if ":" in host else s.AF_INET, s.SOCK_DGRAM)
    level, _, _, *options = FIELDS[sock.family]
    for option in options:
        sock.setsockopt(level, option, 1)
    if sock.family == s.AF_INET6:
        sock.setsockopt(level, s.IPV6_V6ONLY, 1)
    sock.settimeout(15)
    return sock


def send(sock, data, tos, ttl, *to):
    level, tos_type, ttl_type, *_ = FIELDS[sock.family]
    control = [(level, tos_type, struct.pack("i", tos)), (level, ttl_type, struct.pack("i", ttl))]
    sock.sendmsg([data], control, 0, *to)


def receive(sock):
    _, tos_type, ttl_type, *_ = FIELDS[sock.family]
    data, control, _, source = sock.recvmsg(65536, 256)
    values = {kind: value[0] for _, kind, value in control}
    return data, values[tos_type], values[ttl_type], source


def serve(port):
    """Replies with the length, TOS and TTL of each datagram. The reply has other values."""
    socks = [open_socket(host) for host in ("0.0.0.0", "::")]
    for sock in socks:
        sock.bind(("", port))
    print("listening", flush=True)
    while True:
        for sock in select.select(socks, [], [])[0]:
            data, tos, ttl, source = receive(sock)
            send(sock, f"{len(data)} {tos} {ttl}".encode(), tos ^ 255, 256 - ttl, source)
            if data == b"exit":
                return


def observe(sock):
    def replies(count):
        return sorted("%s, reply %d %d" % (data.decode(), tos, ttl) for data, tos, ttl, _ in (receive(sock) for _ in range(count)))

    seen = {}
    # The first burst waits for the session. Equal lengths would be batched.
    for name in ("first burst", "second burst"):
        marks = [(0xB8, 64), (0xB8, 64), (1, 64), (2, 255), (3, 1), (0x8A, 7), (0, 64)]
        for tos, ttl in marks:
            send(sock, b"x", tos, ttl)
        seen[name] = replies(len(marks))
    for size in (0, 1472, 20000):
        send(sock, bytes(size), 0x22, 9)
    seen["sizes"] = replies(3)
    sock.sendmsg([bytes(250)], [(s.IPPROTO_UDP, UDP_SEGMENT, struct.pack("H", 100))])
    seen["UDP_SEGMENT"] = replies(3)
    sock.setsockopt(s.IPPROTO_UDP, UDP_CORK, 1)
    sock.send(b"ab")
    sock.send(b"c")
    sock.setsockopt(s.IPPROTO_UDP, UDP_CORK, 0)
    seen["UDP_CORK"] = replies(1)
    sock.setsockopt(s.SOL_SOCKET, SO_NO_CHECK, 1)
    sock.send(b"x")
    seen["SO_NO_CHECK"] = replies(1)
    return seen


def closed(sock):
    """Makes the server exit if it runs, and returns the error of later datagrams."""
    try:
        for _ in range(100):
            sock.send(b"exit")
            time.sleep(0.1)
    except OSError as error:
        return error.strerror
    return "no error"


def serve_destination(port):
    """Replies twice with a datagram's IPv4 destination: from that address, and from the kernel's choice."""
    sock = s.socket(s.AF_INET, s.SOCK_DGRAM)
    sock.setsockopt(s.IPPROTO_IP, IP_PKTINFO, 1)
    sock.bind(("", port))
    print("listening", flush=True)
    while True:
        _, [(_, _, info)], _, source = sock.recvmsg(1, 256)
        for control in ([(s.IPPROTO_IP, IP_PKTINFO, bytes(4) + info[4:])], []):
            sock.sendmsg([info[8:]], control, 0, source)


def destination(sock):
    sock.send(b"x")
    return [s.inet_ntoa(sock.recv(4)) for _ in range(2)]


def broadcast(host, port):
    """Returns whether a server replies to a broadcast or multicast address."""
    sock = open_socket(host)
    sock.setsockopt(s.SOL_SOCKET, s.SO_BROADCAST, 1)
    sock.setsockopt(s.SOL_SOCKET, s.SO_BINDTODEVICE, b"eth0")
    sock.sendto(b"x", (host, port))
    return bool(select.select([sock], [], [], 1)[0])


if sys.argv[1] == "serve":
    serve(int(sys.argv[2]))
elif sys.argv[1] == "serve-destination":
    serve_destination(int(sys.argv[2]))
elif sys.argv[1] == "broadcast":
    print(json.dumps(broadcast(sys.argv[2], int(sys.argv[3]))))
else:
    client = open_socket(sys.argv[2])
    client.connect((sys.argv[2], int(sys.argv[3])))
    print(json.dumps({"observe": observe, "closed": closed, "destination": destination}[sys.argv[1]](client)))
