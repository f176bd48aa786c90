// Lists this host's listening TCP and UDP sockets. A cheap sock_diag poll detects changes, and
// ss(8) then provides the details.

import { unmapped } from "../../base/net/ip-text.ts";
import { err, ok, type Result } from "../../base/result.ts";
import type { Runner } from "../process/exec.ts";
import { describeFailure } from "../process/exec-error.ts";
import { mapArena } from "../sys/ffi.ts";
import { AF_INET, AF_INET6, MSG_DONTWAIT, openLibc, SOCK_FLAGS, SOCK_RAW } from "../sys/libc.ts";

export interface Listening {
  readonly isUdp: boolean;
  /** `*`: all addresses of both families; `0.0.0.0` or `::`: all of one. */
  readonly address: string;
  readonly port: number;
  /** The uid that created the socket. It is root if the server dropped privileges afterwards. */
  readonly uid: number;
  /** The cgroup path of the owning systemd unit. Undefined if this host does not report it. */
  readonly cgroup: string | undefined;
}

const AF_NETLINK = 16;
const NETLINK_SOCK_DIAG = 4;
const SOCK_DIAG_BY_FAMILY = 20;
/** An older request type (linux/inet_diag.h) that covers both address families at once. */
const TCPDIAG_GETSOCK = 18;
const NLMSG_DONE = 3;
const NLMSG_ERROR = 2;
const REQUEST_DUMP = 0x301;
const IPPROTO_UDP = 17;
/** State masks: listening TCP sockets (TCP_LISTEN) and unconnected UDP sockets (TCP_CLOSE). */
const TCP_STATES = 1 << 10;
const UDP_STATES = 1 << 7;

const HEADER_BYTES = 16;
/**
 * Offset of the state mask in struct inet_diag_req and inet_diag_req_v2, and the lengths of these
 * requests.
 */
const TCP_REQUEST = { statesAt: HEADER_BYTES + 52, bytes: HEADER_BYTES + 60 };
const UDP_REQUEST = { statesAt: HEADER_BYTES + 4, bytes: HEADER_BYTES + 56 };
/** Offsets in a response: struct inet_diag_msg after its header. */
const [PORT_AT, ADDRESS_AT, UID_AT, INODE_AT, MESSAGE_BYTES] = [20, 24, 80, 84, 88];
const MEMORY_BYTES = 65_536;
const RESPONSE_AT = 1_024;

interface Ports {
  readonly tcp: ReadonlySet<number>;
  readonly udp: ReadonlySet<number>;
}

/**
 * The kernel's list of listening sockets (sock_diag(7)). Reading /proc/net/tcp would also walk the
 * connection table, which takes milliseconds.
 */
export class ListeningSockets {
  readonly #libc = openLibc();
  readonly #arena = mapArena(MEMORY_BYTES);
  readonly #view = new DataView(this.#arena.buffer);
  /** Stays open until a response is cut short. */
  #fd = -1;

  /** A fingerprint that changes when a process starts or stops listening on one of these ports. */
  text({ tcp, udp }: Ports): string {
    const rows: string[] = [];
    if (tcp.size > 0) this.#list(TCPDIAG_GETSOCK, AF_INET, tcp, rows);
    if (udp.size > 0)
      for (const family of [AF_INET, AF_INET6]) this.#list(SOCK_DIAG_BY_FAMILY, family, udp, rows);
    return rows.sort().join();
  }

  #list(type: number, family: number, ports: ReadonlySet<number>, rows: string[]): void {
    const isTcp = type === TCPDIAG_GETSOCK;
    const { statesAt, bytes: length } = isTcp ? TCP_REQUEST : UDP_REQUEST;
    const view = this.#view;
    const { base, bytes } = this.#arena;
    bytes.fill(0, 0, length);
    view.setUint32(0, length, true);
    view.setUint16(4, type, true);
    view.setUint16(6, REQUEST_DUMP, true);
    view.setUint8(HEADER_BYTES, family);
    if (!isTcp) view.setUint8(HEADER_BYTES + 1, IPPROTO_UDP);
    view.setUint32(statesAt, isTcp ? TCP_STATES : UDP_STATES, true);
    if (this.#fd < 0)
      this.#fd = this.#libc.socket(AF_NETLINK, SOCK_RAW | SOCK_FLAGS, NETLINK_SOCK_DIAG);
    // The kernel produces the dump as it is read.
    let end = this.#libc.send(this.#fd, base, length, 0);
    for (let isOver = false; end > 0 && !isOver; ) {
      end = this.#libc.recv(this.#fd, base + RESPONSE_AT, MEMORY_BYTES - RESPONSE_AT, MSG_DONTWAIT);
      isOver = end > 0 && this.#read(RESPONSE_AT + end, ports, rows);
    }
    if (end > 0) return;
    this.#libc.close(this.#fd);
    this.#fd = -1;
  }

  /** Returns true after the last message. */
  #read(end: number, ports: ReadonlySet<number>, rows: string[]): boolean {
    const view = this.#view;
    for (let at = RESPONSE_AT; at + 16 <= end; ) {
      const length = view.getUint32(at, true);
      const type = view.getUint16(at + 4, true);
      if (type === NLMSG_DONE || type === NLMSG_ERROR || length < MESSAGE_BYTES) return true;
      const port = view.getUint16(at + PORT_AT);
      if (ports.has(port)) {
        const words = [0, 4, 8, 12].map((word) => view.getUint32(at + ADDRESS_AT + word));
        const address = words.some((word) => word !== 0) ? words.join(".") : "*";
        const uid = view.getUint32(at + UID_AT, true);
        rows.push(`${address} ${port} ${uid} ${view.getUint32(at + INODE_AT, true)}`);
      }
      at += (length + 3) & ~3;
    }
    return false;
  }
}

/** True if any socket in the fingerprint is bound to a specific address. */
export const isAnyBound = (text: string): boolean => /(^|,)[^*,]/.test(text);

export async function listListening(runner: Runner): Promise<Result<readonly Listening[], string>> {
  const argv = ["ss", "-Htulne"];
  const ran = await runner.run(argv);
  return ran.code === 0
    ? ok(ran.stdout.split("\n").flatMap(readLine))
    : err(describeFailure(argv, ran));
}

function readLine(line: string): readonly Listening[] {
  const [protocol = "", , , , local = ""] = line.trim().split(/\s+/);
  const [, address = "", port = ""] = /^(.+):(\d+)$/.exec(unmapped(local)) ?? [];
  if (address === "") return [];
  // Without cgroups v2, all sockets report the root cgroup.
  const [, cgroup] = / cgroup:(\/\S+)/.exec(line) ?? [];
  return [
    {
      isUdp: protocol === "udp",
      address: address.replace(/%.*/, "").replace(/[[\]]/g, ""),
      port: Number(port),
      uid: Number(/ uid:(\d+)/.exec(line)?.[1] ?? 0), // ss omits the uid for root
      cgroup,
    },
  ];
}
