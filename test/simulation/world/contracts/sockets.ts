// The contracts of libc's sockets and of the netlink lookups. Loopback delivers within the call.
import { readAddress, readPort, writeSockaddr } from "#agent/os/loop/address.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import * as shared from "#agent/os/loop/shared-socket.ts";
import { localEnd, setOption } from "#agent/os/loop/socket.ts";
import { isLocalAddress } from "#agent/os/netlink/route.ts";
import * as lookup from "#agent/os/netlink/socket-owner.ts";
import { readMemoryFile } from "#agent/os/process/memory-file.ts";
import * as C from "#agent/os/sys/libc.ts";
import { FdPassing } from "#agent/os/tcp/fd-passing.ts";
import type { End } from "#test/simulation/world/kernel/socket.ts";
import { type Contract, runStep, type Script, SO_ATTACH_FILTER } from "./script.ts";

const loop = new Loop({ usesUring: false });
const { libc, scratch } = loop;
const { base, bytes, words } = loop.arena;
const [LENGTH_AT, DATA_AT] = [256, 512];
const EVENTS = ["EPOLLIN", "EPOLLOUT", "EPOLLERR", "EPOLLHUP", "EPOLLRDHUP"] as const;
const ALL_EVENTS = C.EPOLLIN | C.EPOLLOUT | C.EPOLLRDHUP;
/** No other test uses this address, so a closed port stays closed. */
export const HOST = "127.93.0.1";

const outcome = (result: number) => (result < 0 ? C.errnoName(loop.errno()) : result);
const namesOf = (events = 0) =>
  EVENTS.filter((name) => events & C[name])
    .join("|")
    .replaceAll("EPOLL", "");
const open = (type: number) => libc.socket(C.AF_INET, type | C.SOCK_FLAGS, 0);
const callWith = (call: "bind" | "connect", fd: number, { address, port }: End) =>
  outcome(libc[call](fd, base, writeSockaddr(bytes, 0, address, port)));
const send = (fd: number, count = 3) =>
  outcome(libc.send(fd, base + DATA_AT, count, C.MSG_NOSIGNAL));
const recv = (fd: number, count = 100, flags = 0) =>
  outcome(libc.recv(fd, base + DATA_AT, count, flags));
const isOurs = (owner?: { uid: number }) => owner && owner.uid === process.getuid?.();

function poll(fd: number, wanted = ALL_EVENTS): string {
  words.set([fd, wanted]);
  shared.moreLibc().poll(base, 1, 0);
  return namesOf((words[1] as number) >> 16);
}

function getOption(fd: number, level: number, name: number): number {
  words[LENGTH_AT >> 2] = 208;
  libc.getsockopt(fd, level, name, base, base + LENGTH_AT);
  return words[0] as number;
}
const takeError = (fd: number) => C.errnoName(getOption(fd, C.SOL_SOCKET, C.SO_ERROR));

function epollOf(fd: number, events: number): number {
  const epoll = libc.epoll_create1(0);
  words.set([events, fd, fd, fd]);
  libc.epoll_ctl(epoll, C.EPOLL_CTL_ADD, fd, base);
  return epoll;
}

/** Ignores the runtime's own epoll, which the simulation always reports, with the data 0. */
function takeEvents(epoll: number): string {
  return libc.epoll_wait(epoll, base, 8, 0) > 0 && words[2] !== 0 ? namesOf(words[0]) : "";
}

async function untilFailed(fd: number): Promise<void> {
  while (poll(fd, 0) === "") await new Promise((resolve) => setTimeout(resolve, 20));
}

function bound(type: number, address = HOST) {
  const fd = open(type);
  callWith("bind", fd, { address, port: 0 });
  return { fd, at: { address: HOST, port: localEnd(loop, fd).port } };
}

export function listen() {
  const listener = bound(C.SOCK_STREAM);
  libc.listen(listener.fd, 8);
  return listener;
}

export function dial(to: End): number {
  const fd = open(C.SOCK_STREAM);
  callWith("connect", fd, to);
  return fd;
}

function connectedPair(): [number, number] {
  const { fd, at } = listen();
  const pair: [number, number] = [dial(at), libc.accept4(fd, 0, 0, C.SOCK_FLAGS)];
  libc.close(fd);
  return pair;
}

interface Side {
  readonly fd: number;
  readonly ends: readonly [End, End];
  /** Edge-triggered and level-triggered. */
  readonly epolls: readonly number[];
  hasEnded: boolean;
  events: string;
}

function observe(side: Side, see: Script["see"]): void {
  const { fd, ends, hasEnded } = side;
  const state = getOption(fd, C.SOL_TCP, C.TCP_INFO) & 0xff;
  const counters = shared.readCounters(scratch, fd);
  const [events, edge, level] = [poll(fd), ...side.epolls.map(takeEvents)];
  see({ events, level, counters }, shared.unreadBytes(scratch, fd));
  // Linux delays the ACK of a FIN in any case. It changes these, and repeats the edge.
  if (!hasEnded) see({ state }, shared.bytesAtClose(scratch, fd), shared.unackedBytes(scratch, fd));
  const hasNewEvent = events.split("|").some((one) => !side.events.split("|").includes(one));
  if (!hasEnded || hasNewEvent) see({ edge });
  side.events = events;
  see(
    outcome(libc.getpeername(fd, base, base + LENGTH_AT)),
    isOurs(lookup.ownerOf(loop, ...ends)),
    counters && lookup.unreadBytesAt(loop, ...ends),
  );
}

export const tcp: Contract = ({ steps, see }) => {
  const pair = connectedPair();
  const sides = new Map<string, Side>(
    pair.map((fd, i) => {
      setOption(loop, fd, C.SOL_TCP, C.TCP_NODELAY, 1);
      const ends = [localEnd(loop, fd), localEnd(loop, pair[1 - i] as number)] as const;
      const epolls = [epollOf(fd, ALL_EVENTS | C.EPOLLET), epollOf(fd, C.EPOLLIN)];
      return [i === 0 ? "client" : "server", { fd, ends, epolls, hasEnded: false, events: "" }];
    }),
  );
  const epolls = [...sides.values()].flatMap((side) => side.epolls);
  for (const [who = "", action] of steps) {
    const own = sides.get(who);
    if (own === undefined) continue;
    const { fd } = own;
    own.hasEnded ||= action === "end" || action === "endBoth";
    const result = runStep<unknown>(action, {
      send: () => send(fd),
      recv: () => recv(fd),
      recvOne: () => recv(fd, 1),
      peek: () => recv(fd, 100, 2),
      error: () => takeError(fd),
      end: () => outcome(libc.shutdown(fd, C.SHUT_WR)),
      endBoth: () => outcome(libc.shutdown(fd, C.SHUT_RDWR)),
      linger: () => shared.setResetByDefault(scratch, fd, true),
      reset: () => [shared.resetShared(scratch, fd), sides.delete(who), libc.close(fd)],
      close: () => [sides.delete(who), libc.close(fd)],
    });
    see(who, action, result);
    // The simulation has no delayed ACKs.
    for (const { fd } of sides.values()) setOption(loop, fd, C.SOL_TCP, C.TCP_QUICKACK, 1);
    for (const [name, side] of sides) observe(side, (...values) => see(name, ...values));
  }
  for (const fd of [...epolls, ...sides.values().map(({ fd }) => fd)]) libc.close(fd);
};

/** Fills the buffers, whose sizes differ. Then the step says what the reader does. */
export const backpressure: Contract = async ({ steps, see }) => {
  const [writer, reader] = connectedPair();
  const epoll = epollOf(writer, ALL_EVENTS | C.EPOLLET);
  let left = 0;
  for (let sent: number | string = 0; typeof sent === "number"; sent = send(writer, 65_536))
    left += sent;
  see(outcome(-1), takeEvents(epoll), shared.unackedBytes(scratch, writer) > 0);
  await runStep<unknown>(steps[0]?.[0], {
    async read() {
      while (left > 0) {
        const count = recv(reader, 65_536);
        if (typeof count === "number") left -= count;
        else await new Promise((resolve) => setTimeout(resolve, 1));
      }
    },
    reset: () => shared.resetShared(scratch, reader),
    // Probes of a closed window count for the user timeout.
    async stall() {
      setOption(loop, writer, C.SOL_TCP, C.TCP_USER_TIMEOUT, 100);
      await untilFailed(writer);
    },
  });
  see(takeEvents(epoll), send(writer));
  for (const fd of [epoll, writer, reader]) libc.close(fd);
};

/** The peer drops every packet. The step has the phase, the user timeout, and a time that the connection outlasts. */
export const loss: Contract = async ({ steps, see }) => {
  const [phase, userMs, lifeMsMin] = steps[0] ?? [];
  const startMs = performance.now();
  const [fd, peer] = phase === "connect" ? [open(C.SOCK_STREAM), listen().fd] : connectedPair();
  words.set([1, 0, base + 16, 0, 6, 0]); // struct sock_fprog, with the program "ret #0"
  see(libc.setsockopt(fd, C.SOL_SOCKET, C.SO_DETACH_FILTER, base, 4));
  see(libc.setsockopt(peer, C.SOL_SOCKET, SO_ATTACH_FILTER, base, 16));
  setOption(loop, fd, C.SOL_TCP, C.TCP_USER_TIMEOUT, Number(userMs));
  for (const name of [C.TCP_KEEPIDLE, C.TCP_KEEPINTVL, C.TCP_KEEPCNT])
    setOption(loop, fd, C.SOL_TCP, name, 1);
  runStep<unknown>(phase, {
    connect: () => see(callWith("connect", fd, localEnd(loop, peer)), send(fd), recv(fd)),
    send: () => see(send(fd), shared.unackedBytes(scratch, fd), shared.readCounters(scratch, fd)),
    idle: () => setOption(loop, fd, C.SOL_SOCKET, C.SO_KEEPALIVE, 1),
  });
  await untilFailed(fd);
  getOption(fd, C.SOL_TCP, C.TCP_INFO);
  see(
    { state: bytes[0], hasRetransmitted: bytes[2] !== 0, probes: bytes[3] },
    shared.bytesAtClose(scratch, fd)?.acked,
  );
  see(performance.now() - startMs > Number(lifeMsMin), poll(fd), recv(fd), recv(fd), send(fd));
  for (const one of [fd, peer]) libc.close(one);
};

/** Each step binds a socket to the same port. Then a client tries that port. */
export const bind: Contract = ({ steps, see }) => {
  const isTcp = steps[0]?.[0] === "tcp";
  const at = { address: HOST, port: 0 };
  const fds = steps.slice(1).map(([address = "", option, listens]) => {
    const fd = open(isTcp ? C.SOCK_STREAM : C.SOCK_DGRAM);
    if (at.port === 0) {
      const free = bound(isTcp ? C.SOCK_STREAM : C.SOCK_DGRAM, "0.0.0.0");
      at.port = free.at.port;
      libc.close(free.fd);
    }
    if (option === "SO_REUSEADDR" || option === "SO_REUSEPORT")
      setOption(loop, fd, C.SOL_SOCKET, C[option], 1);
    const result = callWith("bind", fd, { ...at, address });
    see(result, isTcp && result === 0 && listens === "listen" && outcome(libc.listen(fd, 8)));
    if (address !== "0.0.0.0") see(isLocalAddress(loop, address));
    return fd;
  });
  const client = open(isTcp ? C.SOCK_STREAM : C.SOCK_DGRAM);
  see(callWith("connect", client, at), isTcp || send(client), poll(client), takeError(client));
  see(
    "receiver",
    fds.filter((fd) => poll(fd, C.EPOLLIN) === "IN").map((fd) => localEnd(loop, fd).address),
  );
  if (isTcp)
    see(
      isOurs(lookup.listenerAt(loop, at)),
      lookup.acceptQueueAt(loop, at),
      lookup.isBoundToDevice(loop, at),
      fds.length === 1 && lookup.hasUnaccepted(loop, at),
    );
  else see(lookup.listensEverywhere(loop, localEnd(loop, client), at));
  for (const fd of fds) libc.close(fd);
  see("closed", poll(client), recv(client), send(client), libc.close(client));
};

/** The sockets 0, 1 and 2 talk to each other. The last has the wildcard address. */
export const udp: Contract = ({ steps, see }) => {
  const sockets = [HOST, HOST, "0.0.0.0"].map((address) => bound(C.SOCK_DGRAM, address));
  const live = new Set(sockets);
  for (const [who, action, whom] of steps) {
    const [own, to] = [sockets[Number(who)], sockets[Number(whom)]?.at as End];
    if (own === undefined || !live.has(own)) continue;
    const { fd } = own;
    const result = runStep<unknown>(action, {
      connect: () => callWith("connect", fd, to),
      send: () => send(fd, 0),
      sendto: () =>
        outcome(
          libc.sendto(fd, base + DATA_AT, 9, 0, base, writeSockaddr(bytes, 0, to.address, to.port)),
        ),
      recvfrom() {
        words[LENGTH_AT >> 2] = 28;
        const count = libc.recvfrom(fd, base + DATA_AT, 5, 0, base, base + LENGTH_AT);
        return count < 0
          ? outcome(count)
          : [
              count,
              readAddress(bytes, 0),
              sockets.findIndex(({ at }) => at.port === readPort(bytes, 0)),
            ];
      },
      owner: () => isOurs(lookup.ownerOf(loop, own.at, to, true)),
      close: () => live.delete(own) && libc.close(fd),
    });
    see(
      who,
      action,
      whom,
      result,
      [...live].map((one) => poll(one.fd)),
    );
  }
  for (const { fd } of live) libc.close(fd);
};

/** Passes a file and the only descriptor of a TCP socket, whose peer sees when it closes. */
export const unix: Contract = ({ steps, see }) => {
  const passing = new FdPassing(scratch);
  let { reader, writer } = passing.openMailbox() ?? { reader: -1, writer: -1 };
  const peers: number[] = [];
  for (const [action] of steps) {
    const result = runStep<unknown>(action, {
      send() {
        const [peer, socket] = connectedPair();
        const fds = [passing.createFile("file", [Buffer.from([peers.push(peer)])]) ?? -1, socket];
        return [passing.sendDescriptors(writer, fds), fds.map((fd) => libc.close(fd))];
      },
      receive() {
        const message = passing.receiveDescriptors(reader);
        if (typeof message === "string") return message;
        const [file = -1, socket = -1] = message.fds;
        return [readMemoryFile(file, 0, 1)[0], send(socket), libc.close(file), libc.close(socket)];
      },
      discard: () => recv(reader),
      refuse: () => passing.refuseMore(reader),
      closeReader() {
        libc.close(reader);
        reader = -1;
      },
      closeWriter() {
        libc.close(writer);
        writer = -1;
      },
    });
    see(
      action,
      result,
      passing.hasReader(writer),
      reader >= 0 && poll(reader, C.EPOLLIN),
      peers.map((fd) => poll(fd)),
    );
  }
  for (const fd of [reader, writer, ...peers]) libc.close(fd);
};
