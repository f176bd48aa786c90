// libc's calls on the simulated kernel. They read and write the same structs as the real ones.
// There is no IPv6, netlink, inotify, timerfd or io_uring: the agent also runs without the last three.
import { readAddress, readPort, writeSockaddr } from "#agent/os/loop/address.ts";
import * as C from "#agent/os/sys/libc.ts";
import { SYSCALLS } from "#agent/os/sys/syscalls.ts";
import { RawSocket, UdpSocket, UnixSocket } from "#test/simulation/world/kernel/datagrams.ts";
import { E, Epoll, MemoryFile, OpenFile } from "#test/simulation/world/kernel/open-file.ts";
import { current } from "#test/simulation/world/kernel/process.ts";
import { type End, type Message, Socket } from "#test/simulation/world/kernel/socket.ts";
import { TcpSocket } from "#test/simulation/world/kernel/tcp.ts";
import { DiskFile, openSync } from "./fs.ts";

/** A pointer's upper bits select one of the process's mappings. */
export const MAPPING_BITS = 21;
/** The descriptor of the runtime's own epoll. */
export const RUNTIME_EPOLL = 0;

const MSG_PEEK = 2;
const MSG_MORE = 0x8000;
const EMSGSIZE = 90;
const SO_TYPE = 3;
const SOCK_SEQPACKET = 5;
const F_DUPFD_CLOEXEC = 1_030;
const [SIOCINQ, SIOCOUTQ] = [0x541b, 0x5411];
const [IP_PKTINFO, IP_ORIGDSTADDR, UDP_SEGMENT] = [8, 20, 103];
const [EVENT_BYTES, EVENT_DATA_AT] = process.arch === "x64" ? [12, 4] : [16, 8];

const mappingOf = (at: number) => current().process.mappings[(at >> MAPPING_BITS) - 1] as Buffer;
const offsetOf = (at: number): number => at & ((1 << MAPPING_BITS) - 1);
const view = (at: number, length: number) =>
  mappingOf(at).subarray(offsetOf(at), offsetOf(at) + length);
const read = (at: number): number => mappingOf(at).readInt32LE(offsetOf(at));
function write(at: number, ...words: readonly number[]): number {
  const mapping = mappingOf(at);
  for (let i = 0; i < words.length; i++)
    mapping.writeInt32LE((words[i] as number) | 0, offsetOf(at) + 4 * i);
  return 0;
}

function readEnd(at: number, length: number): End {
  const bytes = view(at, length);
  if (bytes[0] !== C.AF_UNIX) return { address: readAddress(bytes, 0), port: readPort(bytes, 0) };
  return { address: bytes.toString("utf8", 2).replace(/\0.*/s, ""), port: 0 };
}

function writeEnd(at: number, end: End | undefined): number {
  if (end === undefined) return -E.ENOTCONN;
  if (at === 0) return 0;
  if (end.address.startsWith("/")) {
    write(at, C.AF_UNIX);
    mappingOf(at).write(`${end.address}\0`, offsetOf(at) + 2);
  } else writeSockaddr(view(at, 28), 0, end.address, end.port);
  return 0;
}

/** A call whose first argument is a descriptor of that type. */
const on =
  <File, Arguments extends unknown[] = number[]>(
    type: abstract new (...none: never[]) => File,
    call: (file: File, ...rest: Arguments) => number,
  ) =>
  (fd: number, ...rest: Arguments): number => {
    const file = current().process.files[fd];
    return file instanceof type ? call(file, ...rest) : -E.EBADF;
  };

const open = (file: OpenFile | number): number =>
  typeof file === "number" ? file : current().process.open(file);

function newSocket(family: number, flags: number): Socket | number {
  const { machine, options } = current().process;
  const type = flags & 0xff;
  if (family !== C.AF_INET && family !== C.AF_UNIX) return -E.EAFNOSUPPORT;
  if (type === C.SOCK_STREAM) return new TcpSocket(machine, options.uid);
  if (family === C.AF_INET)
    return new (type === C.SOCK_RAW ? RawSocket : UdpSocket)(machine, options.uid);
  return Object.assign(new UnixSocket(machine, options.uid), {
    isSequenced: type === SOCK_SEQPACKET,
  });
}

function receive(
  socket: Socket,
  at: number,
  length: number,
  flags: number,
  then?: (message: Message) => void,
): number {
  const message = socket.receive(length, (flags & MSG_PEEK) !== 0);
  if (typeof message === "number") return message;
  mappingOf(at).set(message.bytes, offsetOf(at));
  then?.(message);
  for (const file of message.files ?? []) file.release();
  return message.bytes.length;
}

/** The offsets in struct msghdr. */
const MSG = { name: 0, nameBytes: 8, vectors: 16, vectorCount: 24, control: 32, controlBytes: 40 };

function recvmsg(socket: Socket, at: number, flags: number): number {
  const [vector, control] = [read(at + MSG.vectors), read(at + MSG.control)];
  return receive(socket, read(vector), read(vector + 8), flags, ({ from, to, files = [] }) => {
    writeEnd(read(at + MSG.name), from);
    if (files.length > 0)
      write(control, 16 + 4 * files.length, 0, C.SOL_SOCKET, C.SCM_RIGHTS, ...files.map(open));
    else if (socket.option(C.SOL_IP, IP_ORIGDSTADDR)) {
      write(control, 32, 0, C.SOL_IP, IP_ORIGDSTADDR);
      writeEnd(control + 16, to);
    } else write(control, 0);
    write(at + MSG.controlBytes, read(control));
  });
}

/** Reads only the first control message. The others carry the TOS and the TTL. */
function sendmsg(socket: Socket, at: number): number {
  const [name, vectors, control] = [
    read(at + MSG.name),
    read(at + MSG.vectors),
    read(at + MSG.control),
  ];
  const parts = Array.from({ length: read(at + MSG.vectorCount) }, (_, i) =>
    view(read(vectors + 16 * i), read(vectors + 16 * i + 8)),
  );
  const bytes = Buffer.concat(parts);
  const to = name === 0 ? undefined : readEnd(name, read(at + MSG.nameBytes));
  const type = control === 0 ? 0 : read(control + 12);
  if (type === IP_PKTINFO)
    return socket.send({
      bytes,
      to,
      from: { ...socket.local, address: view(control + 20, 4).join(".") },
    });
  if (type === UDP_SEGMENT) {
    const size = read(control + 16);
    for (let start = 0; start < bytes.length; start += size) {
      const sent = socket.send({ bytes: bytes.subarray(start, start + size), to });
      if (sent < 0 && start === 0) return sent;
    }
    return bytes.length;
  }
  const length = type === C.SCM_RIGHTS ? (read(control) - 16) / 4 : 0;
  const files = Array.from(
    { length },
    (_, i) => current().process.files[read(control + 16 + 4 * i)],
  );
  return files.every((file) => file !== undefined) ? socket.send({ bytes, to, files }) : -E.EBADF;
}

/** The values of tcp_states.h. */
function stateOf({ state, info }: TcpSocket): number {
  if (state === "syn_sent") return 2;
  if (state !== "open") return state === "listen" ? 10 : 7;
  if (!info.hasSentFin) return info.hasReceivedFin ? 8 : 1;
  if (info.hasReceivedFin) return 9;
  return info.acked === info.written ? 5 : 4;
}

/** struct tcp_info. */
function tcpInfo(socket: TcpSocket): Buffer {
  const { info, machine } = socket;
  const bytes = Buffer.alloc(208);
  bytes.set([stateOf(socket), 0, info.retransmits, info.probes]);
  const words = new Uint32Array(bytes.buffer, bytes.byteOffset, 52);
  words[6] = Math.ceil((info.sent - info.acked) / 1_448);
  words[13] = machine.scheduler.nowMs - info.lastDataMs;
  words[14] = machine.scheduler.nowMs - info.lastAckMs;
  words[17] = machine.network.delayMs * 3_000;
  words[25] = info.totalRetransmits;
  words[30] = info.acked + Number(info.isClient && info.segmentsIn > 0);
  words[32] = info.received;
  words[35] = info.segmentsIn;
  words[50] = Math.min(info.sent, info.written - Number(info.hasSentFin));
  return bytes;
}

function getsockopt(
  socket: Socket,
  level: number,
  name: number,
  at: number,
  lengthAt: number,
): number {
  const isTcp = socket instanceof TcpSocket;
  if (isTcp && level === C.SOL_IP && name === C.SO_ORIGINAL_DST)
    return writeEnd(at, socket.originalDestination);
  if (isTcp && level === C.SOL_TCP && name === C.TCP_INFO)
    return write(lengthAt, tcpInfo(socket).copy(view(at, read(lengthAt))));
  // A mark selects the loopback route.
  if (level === C.SOL_IP && name === C.IP_MTU)
    return write(at, socket.option(C.SOL_SOCKET, C.SO_MARK) ? 65_535 : 1_500);
  if (level === C.SOL_SOCKET && name === C.SO_ERROR) return write(at, socket.takeError());
  if (level === C.SOL_SOCKET && name === SO_TYPE)
    return write(at, isTcp ? C.SOCK_STREAM : C.SOCK_DGRAM);
  return write(at, socket.option(level, name) ?? 0);
}

/** Always reports the runtime's epoll too, so that the agent's loop yields after each iteration. */
function epollWait(epoll: Epoll, at: number, max: number, timeoutMs: number): number {
  const ready = epoll.take(max - 1);
  if (ready.length === 0 && timeoutMs > 0) current().waitAfterTask(epoll, timeoutMs);
  ready.push({ events: C.EPOLLIN, data: [RUNTIME_EPOLL, 0] });
  for (const [i, { events, data }] of ready.entries()) {
    write(at + i * EVENT_BYTES, events);
    write(at + i * EVENT_BYTES + EVENT_DATA_AT, ...data);
  }
  return ready.length;
}

const succeed = (): number => 0;
const unsupported = (): number => -E.ENOSYS;

/** Each returns the negated errno on failure. */
export const LIBC: Readonly<Record<string, (...args: never[]) => number>> = {
  socket: (family: number, type: number) => open(newSocket(family, type)),
  socketpair(family: number, type: number, _: number, at: number) {
    const [a, b] = [newSocket(family, type), newSocket(family, type)];
    if (!(a instanceof UnixSocket && b instanceof UnixSocket)) return unsupported();
    [a.peer, b.peer] = [b, a];
    return write(at, open(a), open(b));
  },
  bind: on(Socket, (socket, at: number, length: number) => socket.bind(readEnd(at, length))),
  listen: on(TcpSocket, (socket) => socket.listen()),
  connect: on(Socket, (socket, at: number, length: number) => {
    if (read(at) !== 0) return socket.connect(readEnd(at, length));
    if (socket instanceof TcpSocket) socket.reset();
    return 0;
  }),
  accept4: on(TcpSocket, (listener, at: number) => {
    const socket = listener.accept();
    if (typeof socket === "object") writeEnd(at, socket.remote);
    return open(socket);
  }),
  recv: on(Socket, receive),
  recvfrom: on(Socket, (socket, at: number, length: number, flags: number, name: number) =>
    receive(socket, at, length, flags, ({ from }) => writeEnd(name, from)),
  ),
  recvmsg: on(Socket, recvmsg),
  // The agent sets MSG_MORE only to test whether the link is wider than the path. Here it never is.
  send: on(Socket, (socket, at: number, length: number, flags: number) =>
    flags & MSG_MORE ? -EMSGSIZE : socket.send({ bytes: Buffer.from(view(at, length)) }),
  ),
  sendto: on(
    Socket,
    (socket, at: number, length: number, _: number, name: number, nameBytes: number) =>
      socket.send({ bytes: Buffer.from(view(at, length)), to: readEnd(name, nameBytes) }),
  ),
  sendmsg: on(Socket, sendmsg),
  shutdown: on(Socket, (socket, how: number) => socket.shutdown(how)),
  setsockopt: on(Socket, (socket, level: number, name: number, at: number) => {
    if (level === C.SOL_SOCKET && name === C.SO_DETACH_FILTER) return socket.detachFilter();
    socket.setOption(level, name, read(at));
    return 0;
  }),
  getsockopt: on(Socket, getsockopt),
  getsockname: on(Socket, (socket, at: number) => writeEnd(at, socket.local)),
  getpeername: on(Socket, (socket, at: number) =>
    writeEnd(
      at,
      socket instanceof TcpSocket && socket.state !== "open" ? undefined : socket.remote,
    ),
  ),
  ioctl: on(TcpSocket, ({ info }, request: number, at: number) =>
    write(at, { [SIOCINQ]: info.unread, [SIOCOUTQ]: info.written - info.acked }[request] ?? 0),
  ),
  poll(at: number) {
    const wanted = read(at + 4) & 0xffff;
    const all = current().process.files[read(at)]?.poll() ?? C.EPOLLOUT; // or a standard stream
    const events = all & (wanted | C.EPOLLERR | C.EPOLLHUP);
    write(at + 4, wanted | (events << 16));
    return Number(events !== 0);
  },
  close: (fd: number) => current().process.close(fd),
  fcntl: on(OpenFile, (file, command: number) => (command === F_DUPFD_CLOEXEC ? open(file) : 0)),
  dup3: on(OpenFile, (file, fd: number) => {
    current().process.close(fd);
    current().process.files[fd] = file.retain();
    return fd;
  }),
  lockf: on(OpenFile, (file, locks: number) => {
    const { pid } = current().process;
    if ((file.lockedBy ?? pid) !== pid) return locks ? -E.EAGAIN : 0;
    file.lockedBy = locks ? pid : undefined;
    return 0;
  }),
  epoll_create1: () => open(new Epoll()),
  epoll_ctl: on(Epoll, (epoll, operation: number, fd: number, at: number) => {
    const file = current().process.files[fd];
    if (file === undefined) return -E.EBADF;
    if (operation === C.EPOLL_CTL_DEL) return epoll.delete(fd);
    return epoll.add(fd, file, read(at), [read(at + EVENT_DATA_AT), read(at + EVENT_DATA_AT + 4)]);
  }),
  epoll_wait: on(Epoll, epollWait),
  clock_gettime(clock: number, at: number) {
    const { wallMs, uptimeMs } = current().machine;
    const ms = [wallMs, uptimeMs][clock] ?? 0; // no code uses CPU time
    return write(at, ms / 1_000, 0, (ms % 1_000) * 1e6, 0);
  },
  syscall: (number: number) =>
    number === SYSCALLS.memfd_create ? open(new MemoryFile()) : unsupported(),
  open: (path: Buffer, flags: number, mode: number) =>
    openSync(path.toString().slice(0, -1), flags, mode),
  pwrite: on(DiskFile, ({ node }, from: Uint8Array, length: number, at: number) => {
    // Only for files in /run, which is not on the disk.
    if (node.bytes.length < at + length) node.bytes = Buffer.concat([node.bytes], at + length);
    node.bytes.set(from.subarray(0, length), at);
    return length;
  }),
  write: on(MemoryFile, (file, bytes: Uint8Array, length: number) => {
    file.bytes = Buffer.concat([file.bytes, bytes.subarray(0, length)]);
    return length;
  }),
  pread: on(OpenFile, (file, to: Uint8Array, length: number, at: number) => {
    const { bytes } = file instanceof DiskFile ? file.node : (file as MemoryFile);
    return bytes.subarray(at, at + length).copy(to);
  }),
  lseek: on(MemoryFile, ({ bytes }) => bytes.length),
  getdtablesize: () => 1_048_576,
  prctl: succeed,
  setxattr: succeed,
  usleep: succeed,
  timerfd_create: unsupported,
  inotify_init1: unsupported,
  inotify_add_watch: unsupported,
};
