"""Holds both ends of connections with different TCP timeouts through an outage (twin-keepalive.test.ts).

Usage: keepalive-cases.py PATHS, a JSON list of {name, client, server, address, port, listen, protocol, isWebSocket}.
`client` and `server` name network namespaces. Prints `open`, and then one line for each end:
`PATH, CASE, END: timed out|ended|kept`. SIGUSR1 reports the start of the outage, and SIGUSR2 its end.
"""
import ctypes
import json
import os
import signal
import socket
import sys
import threading
import time

SHORT = {"keepalive": (2, 1, 3)}
PATIENT = {"keepalive": (2, 3, 100)}
# The options of the client and of the server. `writes`: seconds from the outage's start.
CASES = {
    "no keepalive": ({}, {}),
    "patient": (PATIENT, PATIENT),
    "short client": (SHORT, PATIENT),
    "short server": (PATIENT, SHORT),
    "client's user timeout with keepalive": ({**SHORT, "user_timeout": 4000, "writes": [0]}, PATIENT),
    "server's user timeout": (PATIENT, {"user_timeout": 3000, "writes": [0, 3, 6, 9, 12, 15, 18]}),
}
# An agent always acknowledges the data of an HTTP message.
TCP_ONLY = [case for case in CASES if "user timeout" in case]
REQUEST = b"POST / HTTP/1.1\r\nHost: %s\r\nTransfer-Encoding: chunked\r\n\r\n1\r\no\r\n"
RESPONSE = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\no\r\n"
UPGRADE = b"Connection: Upgrade\r\nUpgrade: websocket\r\n"
WEBSOCKET_REQUEST = b"GET / HTTP/1.1\r\nHost: %s\r\n" + UPGRADE + b"\r\n"
WEBSOCKET_RESPONSE = b"HTTP/1.1 101 Switching Protocols\r\n" + UPGRADE + b"\r\n"

began, ended = threading.Event(), threading.Event()


def socket_in(namespace):
    with open(f"/run/netns/{namespace}") as file:
        assert ctypes.CDLL(None).setns(file.fileno(), 0) == 0
    return socket.socket()


def read_until(end, text):
    received = b""
    while text not in received:
        part = end.recv(4096)
        if not part:
            raise ConnectionResetError()
        received += part


def write(end, delays):
    began.wait()
    start = time.monotonic()
    try:
        for delay in delays:
            time.sleep(max(0, start + delay - time.monotonic()))
            end.sendall(b"1\r\n.\r\n")
        ended.wait()
        if delays or end in senders:
            end.sendall(b"1\r\n!\r\n")
    except TimeoutError:
        timed_out.add(end)
    except OSError:
        pass


def hold(name, end, options):
    if "keepalive" in options:
        end.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        names = (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
        for option, value in zip(names, options["keepalive"]):
            end.setsockopt(socket.IPPROTO_TCP, option, value)
    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, options.get("user_timeout", 0))
    threading.Thread(target=write, args=(end, options.get("writes", []))).start()
    try:
        read_until(end, b"!")
        result = "kept"
    except TimeoutError:
        result = "timed out"
    except OSError:
        result = "timed out" if end in timed_out else "ended"
    os.write(1, f"{name}: {result}\n".encode())


senders, timed_out, ends = set(), set(), []
for path in json.loads(sys.argv[1]):
    listener = socket_in(path["server"])
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.bind(("", path["listen"]))
    listener.listen()
    for case, (client_options, server_options) in CASES.items():
        if path["protocol"] == "HTTP" and not path["isWebSocket"] and case in TCP_ONLY:
            continue
        client = socket_in(path["client"])
        client.connect((path["address"], path["port"]))
        request, response, last = (
            (WEBSOCKET_REQUEST, WEBSOCKET_RESPONSE, b"\r\n\r\n") if path["isWebSocket"] else (REQUEST, RESPONSE, b"\r\no\r\n")
        )
        client.sendall(request % f"{path['address']}:{path['port']}".encode())
        server, _ = listener.accept()
        read_until(server, last)
        server.sendall(response)
        read_until(client, last)
        # After a user timeout, only keepalive may show the other end that its peer is gone.
        if "user timeout" not in case:
            senders.update([client, server])
        ends.append((f"{path['name']}, {case}, client", client, client_options))
        ends.append((f"{path['name']}, {case}, server", server, server_options))
    listener.close()

signal.signal(signal.SIGUSR1, lambda *_: began.set())
signal.signal(signal.SIGUSR2, lambda *_: ended.set())
for arguments in ends:
    threading.Thread(target=hold, args=arguments).start()
time.sleep(0.5)  # for delayed acknowledgements
print("open", flush=True)
while True:
    time.sleep(0.05)
